//! On a full disk, produce requests fail with a retriable error, other requests still succeed, and
//! the broker recovers automatically.

use std::{
    fs,
    io::Write as _,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use tidemark_client::{
    Client, ClientConfig, ConsumerConfig, GroupConfig, GroupConsumer, Isolation, Position,
    ProducerRecord, TransactionalConfig,
};
use tidemark_protocol::{
    ErrorCode,
    messages::{DeleteTopicRequest, MetadataRequest},
};
use tidemark_tests::{
    http,
    process::{Broker, BrokerConfig},
    raw::{Raw, TIMEOUT_MS, batch},
};

/// How long the broker may take to notice that there is free space again. It checks every second.
const RECOVERY: Duration = Duration::from_secs(20);

fn start() -> Result<(Broker, tempfile::TempDir)> {
    let dir = tempfile::tempdir()?;
    let config =
        BrokerConfig::new(dir.path())?.mount("size=48m").flag("disk-reserve-bytes", "8MiB");
    Ok((config.start()?, dir))
}

/// Produces until a batch is refused, and returns the first offset that was not written.
fn fill(raw: &mut Raw, partition: tidemark_protocol::TopicPartition) -> Result<u64> {
    let value = vec![b'x'; 500_000];
    for offset in 0..200 {
        match raw.produce(partition, &batch(&[&value]))? {
            Ok(receipt) => assert_eq!(receipt.base_offset, offset),
            Err(failure) => {
                assert_eq!(failure.code, ErrorCode::DiskFull, "{failure}");
                assert!(failure.code.is_retriable());
                return Ok(offset);
            }
        }
    }
    anyhow::bail!("100 MB fit on a 48 MiB disk")
}

/// Retries a write until the broker accepts it again.
fn produce_again(raw: &mut Raw, partition: tidemark_protocol::TopicPartition) -> Result<u64> {
    let deadline = Instant::now() + RECOVERY;
    loop {
        match raw.produce(partition, &batch(&[b"again"]))? {
            Ok(receipt) => return Ok(receipt.base_offset),
            Err(failure) => assert_eq!(failure.code, ErrorCode::DiskFull, "{failure}"),
        }
        anyhow::ensure!(Instant::now() < deadline, "produce still fails after space was freed");
    }
}

#[test]
fn a_full_disk_allows_reads_and_administration_and_recovers_after_a_deletion() -> Result<()> {
    let (broker, _dir) = start()?;
    let mut raw = Raw::open(&broker)?;
    let filler = raw.create_topic("filler", 1, &[])?[0];
    let kept = raw.create_topic("kept", 1, &[])?[0];
    raw.produce(kept, &batch(&[b"first"]))??;
    let end = fill(&mut raw, filler)?;

    let (fetched, payload) = raw.fetch(filler, 0)??;
    assert_eq!(fetched.high_watermark, end, "all that was acknowledged, and no more");
    let first = tidemark_protocol::batch::batches(payload).next().context("a batch")??;
    first.verify_crc()?;
    assert_eq!(raw.call(&MetadataRequest::default(), &[])?.0?.topics.len(), 2);
    assert_eq!(http::get(broker.http_address(), "/health/live")?.status, 200);

    let delete = DeleteTopicRequest::new("filler".to_owned(), None, TIMEOUT_MS);
    raw.call(&delete, &[])?.0?;
    assert_eq!(produce_again(&mut raw, kept)?, 1);
    Ok(())
}

#[test]
fn a_disk_filled_by_another_program_recovers_when_space_is_freed() -> Result<()> {
    let (broker, _dir) = start()?;
    let mut raw = Raw::open(&broker)?;
    let partition = raw.create_topic("mine", 1, &[])?[0];
    raw.produce(partition, &batch(&[b"first"]))??;

    let hog = broker.data_dir().join("hog");
    let mut file = fs::File::create(&hog)?;
    // The disk is filled to the last byte, so the broker's next allocation gets ENOSPC instead of
    // only hitting the reserve.
    while file.write_all(&[1; 4096]).is_ok() {}
    let end = fill(&mut raw, partition)?;
    assert_eq!(raw.fetch(partition, 0)??.0.high_watermark, end.max(1));
    drop(file);
    fs::remove_file(&hog)?;
    assert_eq!(produce_again(&mut raw, partition)?, end.max(1));
    broker.stop()
}

#[test]
fn topics_can_be_deleted_when_not_a_byte_is_left() -> Result<()> {
    let (broker, _dir) = start()?;
    let mut raw = Raw::open(&broker)?;
    // These are more deletions than fit into the metadata log's allocated space.
    let names: Vec<_> = (0..150).map(|number| format!("topic-{number}")).collect();
    for name in &names {
        raw.create_topic(name, 1, &[])?;
    }
    let hog = broker.data_dir().join("hog");
    let mut file = fs::File::create(&hog)?;
    while file.write_all(&[1; 4096]).is_ok() {}
    while file.write_all(&[1]).is_ok() {}
    for name in names {
        let delete = DeleteTopicRequest::new(name, None, TIMEOUT_MS);
        raw.call(&delete, &[])?.0?;
    }
    // The file is truncated rather than removed, because a process that another test is starting
    // may still have it open.
    file.set_len(0)?;
    broker.stop()
}

/// Polls the members in turn until each has a partition, and returns the records that they got.
async fn share(members: &mut [&mut GroupConsumer]) -> Result<usize> {
    let (deadline, mut records) = (Instant::now() + RECOVERY, 0);
    while members.iter().any(|member| member.assignment().is_empty()) {
        ensure!(Instant::now() < deadline, "a member has no partition");
        for member in &mut *members {
            records += member.poll(Duration::from_millis(200)).await?.len();
        }
    }
    Ok(records)
}

/// Coordinators have to persist their decisions, and may use the disk reserve for that.
#[test]
fn groups_form_and_transactions_end_while_records_are_refused() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(dir.path())?;
    let broker = config.clone().start()?;
    let mut raw = Raw::open(&broker)?;
    let kept = raw.create_topic("kept", 2, &[])?;
    for partition in &kept {
        raw.produce(*partition, &batch(&[b"record"]))??;
    }
    raw.create_topic("paid", 1, &[])?;
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(async {
        let bootstrap = vec![broker.address()];
        let client = Client::connect(ClientConfig { bootstrap, ..ClientConfig::default() }).await?;
        let mut member = client.group_consumer(GroupConfig::new("old").topic("kept"));
        share(&mut [&mut member]).await?;
        let mut producer = client.transactional_producer(TransactionalConfig::new("till")).await?;
        producer.begin()?;
        producer.send(ProducerRecord::to("paid").value("cash")).await?.await?;

        broker.stop()?;
        let broker = config.flag("disk-reserve-bytes", "1000TiB").start()?;
        let refused = Raw::open(&broker)?.produce(kept[0], &batch(&[b"refused"]))?;
        ensure!(refused.is_err_and(|failure| failure.code == ErrorCode::DiskFull));
        producer.commit().await.context("the end of a transaction")?;
        let isolation = Isolation::ReadCommitted;
        let mut reader = client.consumer(ConsumerConfig { isolation, ..ConsumerConfig::default() });
        reader.assign_topic("paid", Position::Earliest).await?;
        ensure!(reader.poll(RECOVERY).await?.len() == 1, "the transaction is still open");
        let mut joining = client.group_consumer(GroupConfig::new("old").topic("kept"));
        share(&mut [&mut member, &mut joining]).await.context("a member that joins")?;
        let mut alone = client.group_consumer(GroupConfig::new("new").topic("kept"));
        let mut read = share(&mut [&mut alone]).await.context("a new group")?;
        let deadline = Instant::now() + RECOVERY;
        while read < 2 {
            ensure!(Instant::now() < deadline, "a new group has read {read} of 2 records");
            read += alone.poll(Duration::from_millis(200)).await?.len();
        }
        for member in [member, joining, alone] {
            member.close().await?;
        }
        producer.close().await;
        Ok(())
    })
}
