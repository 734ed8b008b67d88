//! Segment files change under a running broker, or under a response that waits for its consumer.

use std::{fs::File, num::NonZeroU64, os::unix::fs::FileExt as _, path::Path, time::Duration};

use bytes::Bytes;
use rustix::fs::Advice;
use tempfile::TempDir;
use tidemark_protocol::{
    ErrorCode, TopicPartition,
    messages::{FetchRequest, MetadataRequest, PartitionMove, ReassignPartitionsRequest},
};
use tidemark_runtime::disk::FaultyDisk;
use tidemark_storage::{Disk as _, DiskFile as _, RealDisk};
use tokio::{
    io::AsyncReadExt as _,
    net::{TcpSocket, TcpStream},
    time::{Instant, sleep},
};

use super::{
    fetch_request,
    harness::{Client, TestBroker, WAIT_MAX, batch, values},
};

const SEGMENT: &str = "topics/orders/0/00000000000000000000.log";
const VALUE_BYTES: usize = 256 << 10;
/// Three times what the buffers of a socket hold at most by default.
const LONG_BATCHES: u64 = 48;
/// The page cache evicts only whole folios.
const FOLIO_BYTES_MAX: u64 = 2 << 20;

/// Creates a directory beside the test executable. The temporary directory may be a tmpfs, which evicts nothing.
pub(super) fn on_disk() -> TempDir {
    tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap()
}

pub(super) fn value(offset: u64) -> String {
    offset.to_string() + &"x".repeat(VALUE_BYTES)
}

pub(super) async fn produce(client: &mut Client, partition: TopicPartition, batches: u64) {
    for offset in 0..batches {
        client.produce(partition, batch(&[&value(offset)])).await.unwrap();
    }
}

/// Changes the record at `offset`, in the page cache and on disk.
pub(super) fn corrupt(dir: &Path, offset: u64) -> File {
    let file = File::options().write(true).open(dir.join(SEGMENT)).unwrap();
    file.write_all_at(b"ROTTEN", corrupt_position(offset)).unwrap();
    file.sync_all().unwrap();
    file
}

/// Changes the record at `offset` only on disk, and evicts the file. The kernel ignores the advice for a page that
/// is busy or mapped. The record's page goes first, because a broker that misses other pages maps their neighbours.
async fn corrupt_and_evict(dir: &Path, offset: u64) {
    let (file, at) = (corrupt(dir, offset), corrupt_position(offset));
    let mapped = RealDisk::new().open(&dir.join(SEGMENT), file.metadata().unwrap().len()).unwrap();
    let evict = |from, bytes| rustix::fs::fadvise(&file, from, bytes, Advice::DontNeed).unwrap();
    let is_evicted = || {
        evict(at - at % FOLIO_BYTES_MAX, NonZeroU64::new(FOLIO_BYTES_MAX));
        !mapped.is_resident(at..at + 1)
    };
    until("the page is evicted", is_evicted).await;
    evict(0, None);
}

fn corrupt_position(offset: u64) -> u64 {
    (2 * offset + 1) * VALUE_BYTES as u64 / 2
}

pub(super) async fn until(what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + WAIT_MAX;
    while !is_so() {
        assert!(Instant::now() < deadline, "waiting in vain until {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

pub(super) async fn fetch(
    client: &mut Client,
    partition: TopicPartition,
    offset: u64,
) -> Option<ErrorCode> {
    let (response, _) = client.call(&fetch_request(partition, offset, 0), Bytes::new()).await;
    response.unwrap().partitions.remove(0).err().map(|failure| failure.code)
}

/// A consumer that has asked for everything from `offset` on, and reads nothing of the response.
/// Returns when that has begun to arrive, with a second handle of the socket.
async fn stalled(
    broker: &TestBroker,
    partition: TopicPartition,
    offset: u64,
) -> (Client, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(256 << 10).unwrap();
    let stream = socket.connect(broker.address).await.unwrap().into_std().unwrap();
    let [stream, watched] =
        [stream.try_clone().unwrap(), stream].map(|it| TcpStream::from_std(it).unwrap());
    let mut client = Client::greet(stream).await.unwrap();
    client.send(&fetch_request(partition, offset, 0), Bytes::new()).await;
    watched.peek(&mut [0]).await.unwrap();
    (client, watched)
}

/// A new topic's only partition, and the index of the node that leads it.
pub(super) async fn led(
    nodes: &[TestBroker],
    settings: &[(&str, &str)],
) -> (TopicPartition, usize) {
    let mut client = nodes[0].connect().await;
    let partition = client.create_topic_with("orders", 1, settings).await;
    let (response, _) = client.call(&MetadataRequest::default(), Bytes::new()).await;
    (partition, response.unwrap().topics[0].partitions[0].leader.unwrap() as usize - 1)
}

pub(super) async fn reassign(client: &mut Client, partition: TopicPartition, nodes: &[usize]) {
    let replicas = Some(nodes.iter().map(|node| u32::try_from(node + 1).unwrap()).collect());
    let request = ReassignPartitionsRequest {
        moves: vec![PartitionMove { partition, replicas }],
        throttle_bytes_per_second: None,
        validate_only: false,
        timeout_ms: 10_000,
    };
    client.call(&request, Bytes::new()).await.0.unwrap().moves.remove(0).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_records_are_verified_after_eviction() {
    let dir = on_disk();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = broker.connect().await;
    let partition = client.create_topic("orders", 1).await;
    produce(&mut client, partition, 3).await;
    corrupt_and_evict(dir.path(), 1).await;

    assert_eq!(fetch(&mut client, partition, 1).await, Some(ErrorCode::CorruptData));
    assert!(broker.metric("tidemark_checksum_failures_total") > 0.0);
    assert_eq!(client.read_all(partition, 2).await, [value(2)]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn pages_evicted_under_a_stalled_response_are_verified() {
    let dir = on_disk();
    let broker = TestBroker::start(dir.path()).await;
    let mut producer = broker.connect().await;
    let partition = producer.create_topic("orders", 1).await;
    produce(&mut producer, partition, LONG_BATCHES).await;
    let victim = LONG_BATCHES * 2 / 3;
    let (_client, mut socket) = stalled(&broker, partition, 0).await;
    // The only worker runs this once it has stopped sending, so the socket has been full.
    #[expect(clippy::disallowed_methods, reason = "the task is not part of the broker")]
    tokio::spawn(async {}).await.unwrap();
    corrupt_and_evict(dir.path(), victim).await;

    let mut received = Vec::new();
    let ended = tokio::time::timeout(WAIT_MAX, socket.read_to_end(&mut received)).await;
    assert!(!String::from_utf8_lossy(&received).contains("ROTTEN"), "corrupt data was sent");
    ended.expect("the connection stays open").unwrap();
    let is_sent = String::from_utf8_lossy(&received).contains(&format!("{}xxx", victim - 6));
    assert!(is_sent, "intact batches are sent although they were evicted");
    assert_eq!(fetch(&mut producer, partition, victim).await, Some(ErrorCode::CorruptData));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_verifies_what_its_follower_refuses() {
    let disks = [(); 3].map(|()| (on_disk(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_710, &[]).await;
    let (partition, leader) = led(&nodes, &[("min_insync_replicas", "1")]).await;
    let follower = (leader + 1) % 3;
    let mut client = nodes[leader].connect().await;
    let replica = |node: usize| nodes[node].inner().partitions.get(partition);
    until("the follower has its replica", || replica(follower).is_some()).await;
    reassign(&mut client, partition, &[leader]).await;
    until("the follower has lost it", || replica(follower).is_none()).await;
    // The move ends in a new leader epoch, which fails the writes that are in progress.
    let index = nodes[follower].inner().image().metadata_index();
    nodes[leader].inner().assigned.clone().wait_for(|it| *it >= index).await.unwrap();
    produce(&mut client, partition, 3).await;
    // Nothing is evicted, so only the follower's rejection makes the leader verify the batch.
    corrupt(disks[leader].0.path(), 1);

    reassign(&mut client, partition, &[leader, follower]).await;
    let failures = |node: usize| nodes[node].metric("tidemark_checksum_failures_total");
    until("a broker counts the corruption", || failures(leader) + failures(follower) > 0.0).await;
    assert!(failures(follower) < 1.0, "the alert would name the healthy broker");
    assert_eq!(replica(leader).unwrap().reader.damaged_from(), Some(1));
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_repair_does_not_change_stalled_responses() {
    let disks = [(); 3].map(|()| (on_disk(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_720, &[("replica_lag_timeout", "3s")]).await;
    let (partition, leader) = led(&nodes, &[]).await;
    let mut client = nodes[leader].connect().await;
    produce(&mut client, partition, LONG_BATCHES).await;
    let (mut after, _) = stalled(&nodes[leader], partition, 2).await;
    let is_whole = |payload| values(payload).into_iter().eq((2..LONG_BATCHES).map(value));

    let reader = nodes[leader].inner().partitions.get(partition).unwrap().reader.clone();
    corrupt(disks[leader].0.path(), 1);
    reader.verify_again(1);
    assert_eq!(fetch(&mut client, partition, 1).await, Some(ErrorCode::CorruptData));
    let is_repaired = || reader.damaged_from().is_none() && reader.flushed_offset() == LONG_BATCHES;
    until("the replica is repaired", is_repaired).await;
    assert!(is_whole(after.receive::<FetchRequest>().await.1));
    for node in nodes {
        node.stop().await;
    }
}
