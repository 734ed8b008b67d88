//! Group commit through the journal: what it saves, and what happens when its fsync stalls or fails.

use std::path::Path;

use tidemark_protocol::{
    ErrorCode, TopicPartition,
    messages::{Acks, ProduceRequest},
};
use tidemark_runtime::{
    disk::{Fault, FaultyDisk},
    health::Reason,
};
use tokio::time::Instant;

use super::harness::{Client, TestBroker, WAIT_MAX, batch, produce_request};

/// For tests that inject a fault into the fsync of a segment: every flush then reaches it.
pub(super) const WITHOUT_JOURNAL: &[(&str, &str)] = &[("journal_bytes", "0")];
const FIRST_FILE: &str = "journal/0000";
const PARTITIONS: u32 = 40;

/// A broker whose journal is in use, and the partitions of a topic that have all had their first flush.
async fn journaling(disk: &FaultyDisk, dir: &Path) -> (TestBroker, Client, Vec<TopicPartition>) {
    let broker = TestBroker::start_on(disk.clone(), dir, &[]).await;
    let mut client = broker.connect().await;
    let first = client.create_topic("orders", PARTITIONS).await;
    let all: Vec<_> =
        (0..PARTITIONS).map(|partition| TopicPartition { partition, ..first }).collect();
    for partition in &all {
        client.produce(*partition, batch(&["first"])).await.unwrap();
    }
    // The journal's first file is created when a log first asks for it.
    let deadline = Instant::now() + WAIT_MAX;
    while broker.metric("tidemark_journal_written_bytes_total") == 0.0 {
        assert!(Instant::now() < deadline, "the journal is not used");
        client.produce(first, batch(&["more"])).await.unwrap();
    }
    (broker, client, all)
}

async fn send(client: &mut Client, partition: TopicPartition) {
    let payload = batch(&["last"]);
    client.send(&produce_request(partition, Acks::All, &payload), payload).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_fsync_covers_many_partitions_and_nothing_is_visible_before_it() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let (broker, mut producer, all) = journaling(&disk, dir.path()).await;
    let (inner, fsyncs_before) = (broker.inner(), broker.metric("tidemark_fsync_seconds_count"));

    disk.set(Fault::SyncsWait(FIRST_FILE));
    for partition in &all[1..] {
        send(&mut producer, *partition).await;
    }
    disk.holds_up(1).await;
    for partition in &all[1..] {
        let view = inner.find_partition(*partition).unwrap();
        while view.reader.log_end_offset() < 2 {
            tokio::task::yield_now().await;
        }
    }
    let views = all[1..].iter().map(|partition| inner.find_partition(*partition).unwrap());
    // A few may have had their periodic segment sync meanwhile.
    let committed = views.filter(|view| view.high_watermark() == 2).count();
    assert!(committed < all.len() / 2, "{committed} partitions were committed before the fsync");

    disk.set(Fault::None);
    for _ in &all[1..] {
        let (response, _) = producer.receive::<ProduceRequest>().await;
        assert_eq!(response.unwrap().partitions.remove(0).unwrap().replicas_durable, 1);
    }
    let fsyncs = broker.metric("tidemark_fsync_seconds_count") - fsyncs_before;
    assert!(fsyncs < f64::from(PARTITIONS / 2), "{fsyncs} fsyncs for {PARTITIONS} partitions");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_commit_is_final_and_earlier_records_survive_it() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let (broker, mut client, all) = journaling(&disk, dir.path()).await;
    client.produce(all[1], batch(&["journaled"])).await.unwrap();

    disk.set(Fault::SyncsFail(FIRST_FILE));
    let lost = client.produce(all[2], batch(&["lost"])).await.unwrap_err();
    assert_eq!(lost.code, ErrorCode::StorageFailed, "{lost}");
    assert!(broker.health.state().reasons.contains_key(&Reason::DiskFailed));
    disk.set(Fault::None);
    let refused = client.produce(all[3], batch(&["refused"])).await.unwrap_err();
    assert_eq!((refused.code, disk.failures()), (ErrorCode::StorageFailed, 1));

    // The segments can still be synced, so the shutdown is clean.
    broker.stop().await;
    let broker = TestBroker::start(dir.path()).await;
    assert_eq!(broker.connect().await.read_all(all[1], 0).await, ["first", "journaled"]);
    broker.stop().await;
}
