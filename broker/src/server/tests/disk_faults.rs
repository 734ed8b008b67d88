//! The broker's guarantees while its disk is slow or failing.

use std::time::Duration;

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, TopicPartition,
    messages::{
        Acks, CreateTopicRequest, DeleteRecordsPartition, DeleteRecordsRequest,
        DescribeTopicRequest, Durability, MetadataRequest, MetadataResponse, ProduceRequest,
    },
};
use tidemark_runtime::{
    disk::{Fault, FaultyDisk},
    health::Reason,
};

use super::{
    fetch_request,
    harness::{
        Client, Starting, TestBroker, WAIT_MAX, batch, create_request, produce_request, values,
    },
    journal::WITHOUT_JOURNAL,
};
use crate::server::ServerError;

/// Waits until the log of the topic's first partition ends at `offset`.
async fn appended(client: &mut Client, topic: &str, offset: u64) {
    let request = DescribeTopicRequest { name: topic.to_owned(), from_partition: None };
    loop {
        let (response, _) = client.call(&request, Bytes::new()).await;
        if response.unwrap().logs[0].log_end_offset == offset {
            return;
        }
        tokio::task::yield_now().await;
    }
}

async fn refusal(client: &mut Client, partition: TopicPartition) -> ErrorCode {
    client.produce(partition, batch(&["refused"])).await.unwrap_err().code
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_read_or_acknowledged_before_it_is_flushed() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let broker = TestBroker::start_on(disk.clone(), dir.path(), &[]).await;
    let (mut producer, mut reader) = (broker.connect().await, broker.connect().await);
    let topic = producer.create_topic("orders", 1).await;
    disk.set(Fault::SyncsWait("orders"));
    let payload = batch(&["x"]);
    producer.send(&produce_request(topic, Acks::All, &payload), payload).await;
    appended(&mut reader, "orders", 1).await;
    let (response, payload) = reader.call(&fetch_request(topic, 0, 0), Bytes::new()).await;
    let fetched = response.unwrap().partitions.remove(0).unwrap();
    assert_eq!((fetched.high_watermark, payload.len()), (0, 0));
    let silence = tokio::time::timeout(Duration::from_millis(50), producer.receive_frame()).await;
    assert!(silence.is_err(), "acknowledged before the flush");

    disk.set(Fault::None);
    let (response, payload) = reader.call(&fetch_request(topic, 0, 60_000), Bytes::new()).await;
    assert_eq!(response.unwrap().partitions[0].as_ref().unwrap().high_watermark, 1);
    assert_eq!(values(payload), ["x"]);
    let (response, _) = producer.receive::<ProduceRequest>().await;
    let receipt = response.unwrap().partitions.remove(0).unwrap();
    assert_eq!((receipt.durability, receipt.replicas_durable), (Durability::Disk, 1));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_flush_is_final_and_reads_continue() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let broker = TestBroker::start_on(disk.clone(), dir.path(), WITHOUT_JOURNAL).await;
    let mut client = broker.connect().await;
    let topic = client.create_topic("orders", 1).await;
    let other = client.create_topic("payments", 1).await;
    client.produce(topic, batch(&["kept"])).await.unwrap();

    disk.set(Fault::SyncsFail("orders"));
    // Two requests wait for the flush that fails.
    for value in ["a", "b"] {
        let payload = batch(&[value]);
        client.send(&produce_request(topic, Acks::All, &payload), payload).await;
    }
    for _ in 0..2 {
        let (response, _) = client.receive::<ProduceRequest>().await;
        let lost = response.unwrap().partitions.remove(0).unwrap_err();
        assert_eq!(lost.code, ErrorCode::StorageFailed, "{lost}");
    }
    assert!(broker.health.state().reasons.contains_key(&Reason::DiskFailed));
    assert!(!broker.health.is_ready());

    // The disk seems well again. The broker must not trust it.
    disk.set(Fault::None);
    assert_eq!(refusal(&mut client, topic).await, ErrorCode::StorageFailed);
    assert_eq!(refusal(&mut client, other).await, ErrorCode::StorageFailed);
    let partition = DeleteRecordsPartition { partition: topic, before_offset: None };
    let request = DeleteRecordsRequest {
        timeout_ms: 10_000,
        partitions: vec![partition],
        keeps_offloaded: false,
    };
    let (response, _) = client.call(&request, Bytes::new()).await;
    let refused = response.unwrap().partitions.remove(0).unwrap_err();
    assert_eq!(refused.code, ErrorCode::StorageFailed);
    assert_eq!(client.read_all(topic, 0).await, ["kept"]);
    assert_eq!(disk.failures(), 1, "a flush was tried again");

    let stopped = broker.outcome().await;
    assert!(matches!(stopped, Err(ServerError::Unclean(1))), "{stopped:?}");
    let broker = TestBroker::start(dir.path()).await;
    let mut client = broker.connect().await;
    let read = client.read_all(topic, 0).await;
    assert_eq!(read[0], "kept");
    let receipt = client.produce(topic, batch(&["later"])).await.unwrap();
    assert_eq!(receipt.base_offset, read.len() as u64);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_that_cannot_be_flushed_takes_the_broker_out_of_service() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let broker = TestBroker::start_on(disk.clone(), dir.path(), &[]).await;
    let mut client = broker.connect().await;
    let topic = client.create_topic("orders", 1).await;
    client.produce(topic, batch(&["kept"])).await.unwrap();
    disk.set(Fault::SyncsFail("metadata"));
    let refused = client.try_create_topic("payments").await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::StorageFailed, "{refused}");
    let reasons = broker.health.state().reasons;
    assert!(reasons.contains_key(&Reason::DiskFailed), "{reasons:?}");
    assert_eq!(refusal(&mut client, topic).await, ErrorCode::StorageFailed);
    assert_eq!(client.read_all(topic, 0).await, ["kept"]);
    broker.stop().await;
}

/// Heartbeats continue while the broker cannot apply metadata.
#[tokio::test(flavor = "multi_thread")]
async fn a_broker_is_not_ready_while_it_cannot_apply_metadata() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let settings = [("replica_lag_timeout", "500ms")];
    let broker = TestBroker::start_on(disk.clone(), dir.path(), &settings).await;
    let mut client = broker.connect().await;
    disk.set(Fault::ListsWait("payments"));
    client.send(&create_request("payments"), Bytes::new()).await;
    broker.await_reason(Reason::Metadata).await;
    assert!(!broker.health.is_ready());
    disk.set(Fault::None);
    assert!(client.receive::<CreateTopicRequest>().await.0.is_ok());
    tokio::time::timeout(WAIT_MAX, broker.health.ready()).await.expect("ready again");
    broker.stop().await;
}

/// Partitions with other replicas move to other leaders.
#[tokio::test(flavor = "multi_thread")]
async fn an_only_replica_on_a_failed_disk_stays_readable() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_020, WITHOUT_JOURNAL).await;
    let mut client = nodes[0].connect().await;
    client.create_topic("shared", 3).await;
    let one = CreateTopicRequest { replication_factor: Some(1), ..create_request("alone") };
    let topic_id = client.call(&one, Bytes::new()).await.0.unwrap().id;
    let alone = TopicPartition { topic_id, partition: 0 };
    let metadata = async |client: &mut Client| {
        client.call(&MetadataRequest::default(), Bytes::new()).await.0.unwrap()
    };
    let leads = |metadata: &MetadataResponse, name: &str, id: u32| {
        let topic = metadata.topics.iter().find(|topic| topic.name == name).unwrap();
        topic.partitions.iter().any(|partition| partition.leader == Some(id))
    };
    let known = metadata(&mut client).await;
    let failing = (1..=3).find(|id| leads(&known, "alone", *id)).unwrap();
    let place = failing as usize - 1;
    let mut client = nodes[place].connect().await;
    client.produce(alone, batch(&["kept"])).await.unwrap();
    disks[place].1.set(Fault::SyncsFail("alone"));
    assert_eq!(refusal(&mut client, alone).await, ErrorCode::StorageFailed);
    let deadline = tokio::time::Instant::now() + WAIT_MAX;
    let told = loop {
        let known = metadata(&mut client).await;
        if known.brokers.iter().any(|broker| broker.id == failing && broker.read_only) {
            break known;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "the metadata does not show the failed disk: {known:?}"
        );
        // No event reports the change, so the test polls the metadata.
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert!(leads(&told, "alone", failing) && !leads(&told, "shared", failing), "{told:?}");
    assert!(nodes[place].metric("tidemark_offline_partitions") > 0.0, "it takes no records");
    assert_eq!(client.read_all(alone, 0).await, ["kept"]);
    for node in nodes {
        // The node with the failed disk may not stop cleanly.
        drop(node.outcome().await);
    }
}

/// The broker must fetch metadata from other controllers, or it would keep leading with stale metadata.
#[tokio::test(flavor = "multi_thread")]
async fn a_broker_whose_controller_cannot_store_metadata_leaves_its_partitions_to_others() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_000, &[]).await;
    let mut client = nodes[0].connect().await;
    client.create_topic("orders", 3).await;
    let leaders = async |client: &mut Client| {
        let (response, _) = client.call(&MetadataRequest::default(), Bytes::new()).await;
        let metadata = response.unwrap();
        let partitions = metadata.topics[0].partitions.iter();
        (metadata.controller_id, partitions.map(|partition| partition.leader).collect::<Vec<_>>())
    };
    let (active, _) = leaders(&mut client).await;
    let (failing, other) = if active == Some(1) { (2, 0) } else { (1, 1) };
    disks[failing as usize - 1].1.set(Fault::SyncsFail("metadata"));
    let mut client = nodes[other].connect().await;
    client.create_topic("payments", 1).await;
    nodes[failing as usize - 1].await_reason(Reason::DiskFailed).await;
    let deadline = tokio::time::Instant::now() + WAIT_MAX;
    for asked in [other, failing as usize - 1] {
        let mut client = nodes[asked].connect().await;
        loop {
            let (_, leaders) = leaders(&mut client).await;
            if leaders.iter().all(|leader| leader.is_some_and(|leader| leader != failing)) {
                break;
            }
            assert!(tokio::time::Instant::now() < deadline, "{failing} still leads: {leaders:?}");
            // No event reports the change, so the test polls the metadata.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    for node in nodes {
        // The node with the failed disk may not stop cleanly.
        drop(node.outcome().await);
    }
}

/// A busy disk may take a second to fsync metadata, which must not cause an election.
#[tokio::test(flavor = "multi_thread")]
async fn controllers_that_wait_for_their_disks_do_not_depose_each_other() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    // The timeouts are long enough for a machine that other tests keep busy.
    let settings = [("election_timeout", "1s"), ("broker_session_timeout", "30s")];
    let nodes = TestBroker::start_cluster(&disks, 9_010, &settings).await;
    let mut client = nodes[0].connect().await;
    client.create_topic("orders", 1).await;
    let terms =
        || nodes.iter().map(|node| node.metric("tidemark_quorum_term")).collect::<Vec<f64>>();
    let before = terms();
    let (response, _) = client.call(&MetadataRequest::default(), Bytes::new()).await;
    let active = response.unwrap().controller_id.unwrap();
    // The client uses another node, whose forwarded request is delayed just as long.
    let mut client = nodes[usize::from(active == 1)].connect().await;
    // First the leader's disk stalls, and then those of the followers.
    for leads in [true, false] {
        let slow = (1..).zip(&disks).filter(|(id, _)| (*id == active) == leads);
        let slow: Vec<_> = slow.map(|(_, (_, disk))| disk).collect();
        for disk in &slow {
            disk.set(Fault::SyncsWait("metadata"));
        }
        let name = if leads { "payments" } else { "returns" };
        client.send(&create_request(name), Bytes::new()).await;
        for disk in &slow {
            disk.holds_up(1).await;
        }
        // More than two election timeouts, after which another node would have stood for election.
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        for disk in &slow {
            disk.set(Fault::None);
        }
        client.receive::<CreateTopicRequest>().await.0.unwrap();
    }
    assert_eq!(terms(), before, "there was no election");
    for node in nodes {
        drop(node.outcome().await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_intact_only_in_the_page_cache_are_served_and_reported() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let broker = TestBroker::start_on(disk.clone(), dir.path(), &[]).await;
    let mut client = broker.connect().await;
    let orders = client.create_topic("orders", 1).await;
    client.produce(orders, batch(&["kept"])).await.unwrap();
    disk.set(Fault::StoredIsLost("orders"));
    let scrubbed = broker.inner().find_partition(orders).unwrap().reader.scrub(0, 1 << 20);
    assert_eq!(scrubbed.unwrap().only_in_memory, Some(0..1));

    let request = DescribeTopicRequest { name: "orders".to_owned(), from_partition: None };
    let trouble = client.call(&request, Bytes::new()).await.0.unwrap().logs.remove(0).trouble;
    assert!(
        trouble.is_some_and(|it| it.contains("offset 0") && it.contains("only in the page cache"))
    );
    assert_eq!(client.read_all(orders, 0).await, ["kept"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn awaited_flushes_overtake_background_flushes() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let settings = [("flush_interval", "10ms"), ("shard_threads", "1"), WITHOUT_JOURNAL[0]];
    let broker = TestBroker::start_on(disk.clone(), dir.path(), &settings).await;
    let mut client = broker.connect().await;
    let memory = [("durability", "memory")];
    let (slow, fast) = (
        client.create_topic_with("slow", 2, &memory).await,
        client.create_topic_with("fast", 1, &memory).await,
    );
    disk.set(Fault::SyncsWait("slow"));
    for partition in 0..2 {
        client.produce(TopicPartition { partition, ..slow }, batch(&["x"])).await.unwrap();
    }
    // Both threads for background flushes are held up, and this one waits behind them.
    disk.holds_up(2).await;
    client.produce(fast, batch(&["x"])).await.unwrap();
    // This gives the background flush time to be queued, which cannot be observed.
    tokio::time::sleep(Duration::from_millis(50)).await;
    let payload = batch(&["now"]);
    let mut request = produce_request(fast, Acks::All, &payload);
    request.durability = Durability::Disk;
    let answer = client.call(&request, payload);
    let (response, _) = tokio::time::timeout(Duration::from_secs(5), answer).await.expect("soon");
    assert_eq!(response.unwrap().partitions[0].as_ref().unwrap().durability, Durability::Disk);
    disk.set(Fault::None);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_interrupts_log_recovery() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let broker = TestBroker::start_on(disk.clone(), dir.path(), &[]).await;
    let mut client = broker.connect().await;
    let topic = client.create_topic("orders", 1).await;
    client.produce(topic, batch(&["kept"])).await.unwrap();
    broker.stop().await;

    disk.set(Fault::ListsWait("orders/0"));
    let starting = Starting::begin(disk.clone(), dir.path(), &[]);
    disk.holds_up(1).await;
    assert!(!starting.health.is_ready());
    starting.stop().await.unwrap();
    disk.set(Fault::None);

    let broker = TestBroker::start(dir.path()).await;
    let mut client = broker.connect().await;
    assert_eq!(client.read_all(topic, 0).await, ["kept"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_failed_to_open_is_retried_and_opened_once() {
    let dir = tempfile::tempdir().unwrap();
    let topic = TestBroker::write_one_record(dir.path()).await;

    let meta = dir.path().join("topics/orders/0/partition.meta");
    let whole = std::fs::read(&meta).unwrap();
    // A directory makes the open fail. The broker would just replace a corrupt file.
    std::fs::remove_file(&meta).unwrap();
    std::fs::create_dir(&meta).unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = broker.connect().await;
    assert_eq!(refusal(&mut client, topic).await, ErrorCode::NotReady);
    assert_eq!(broker.inner().damage().len(), 1);
    std::fs::remove_dir(&meta).unwrap();
    std::fs::write(&meta, whole).unwrap();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    while refused(&mut client, topic).await {
        assert!(tokio::time::Instant::now() < deadline, "it is not tried again");
        // The broker tries again every few seconds, and no event tells when.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(client.read_all(topic, 0).await, ["kept", "again"]);
    client.produce(topic, batch(&["later"])).await.unwrap();
    broker.stop().await;
}

async fn refused(client: &mut Client, partition: TopicPartition) -> bool {
    client.produce(partition, batch(&["again"])).await.is_err()
}
