//! Corrupt replicas of a running cluster repair each other.

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    api::Api,
    frame::{FrameKind, encode_head},
    messages::{PartitionMove, ReadReplicaRequest, ReadReplicaResponse, ReassignPartitionsRequest},
};
use tidemark_runtime::disk::{FaultyDisk, Reader};
use tidemark_storage::{ReadOutcome, Residency};

use super::{
    harness::{TestBroker, values},
    page_cache::{corrupt, led, on_disk, produce, reassign, until, value},
};

const BATCHES: u64 = 4;

fn reader(node: &TestBroker, partition: TopicPartition) -> Reader {
    node.inner().partitions.get(partition).unwrap().reader.clone()
}

/// Makes a replica detect its corrupt batch.
fn detect(reader: &Reader, offset: Offset) {
    reader.verify_again(offset);
    // A request of another replica may have found it first, and it may even be repaired.
    drop(reader.read(offset, BATCHES, 1, Residency::Any));
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_are_corrupt_in_different_places_repair_each_other() {
    let disks = [(); 3].map(|()| (on_disk(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_770, &[]).await;
    let (partition, leader) = led(&nodes, &[]).await;
    produce(&mut nodes[leader].connect().await, partition, BATCHES).await;
    let readers: Vec<_> = nodes.iter().map(|node| reader(node, partition)).collect();
    until("all have the records", || readers.iter().all(|it| it.flushed_offset() == BATCHES)).await;
    // Each of the first three batches is left intact on one replica only.
    let corrupt_on = |node: usize| (0..3).filter(move |offset| *offset != node as u64);
    for (node, (dir, _)) in disks.iter().enumerate() {
        corrupt_on(node).for_each(|offset| drop(corrupt(dir.path(), offset)));
    }
    for (node, reader) in readers.iter().enumerate() {
        corrupt_on(node).for_each(|offset| detect(reader, offset));
    }

    let is_repaired = |node: &TestBroker| node.metric("tidemark_segments_repaired_total") > 0.0;
    until("all are repaired", || nodes.iter().all(is_repaired)).await;
    for reader in &readers {
        assert_eq!(reader.damaged_from(), None);
        for offset in 0..BATCHES {
            let read = reader.read(offset, BATCHES, 1, Residency::Any).unwrap();
            let ReadOutcome::Batches { bytes, .. } = read else { panic!("this read may block") };
            assert!(values(bytes) == [value(offset)], "offset {offset} differs");
        }
    }
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_nodes_may_read_a_replica() {
    let dir = on_disk();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = broker.connect().await;
    let partition = client.create_topic("orders", 1).await;
    produce(&mut client, partition, 1).await;
    let request = ReadReplicaRequest::new(partition, 0..1, false);
    let head = encode_head(FrameKind::Request, Api::ReadReplica.number(), 9, &request, 0);
    client.send_frame(head, Bytes::new()).await;
    let frame = client.receive_frame().await;
    let response: Result<ReadReplicaResponse, Failure> = frame.message().unwrap();
    assert_eq!(response.unwrap_err().code, ErrorCode::NotAuthorized);
    assert!(frame.payload.is_empty());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_move_leaves_only_a_corrupt_replica() {
    let disks = [(); 3].map(|()| (on_disk(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_850, &[]).await;
    let (partition, leader) = led(&nodes, &[]).await;
    let mut client = nodes[leader].connect().await;
    produce(&mut client, partition, BATCHES).await;
    let readers: Vec<_> = nodes.iter().map(|node| reader(node, partition)).collect();
    until("all have the records", || readers.iter().all(|it| it.flushed_offset() == BATCHES)).await;
    // No replica has this batch, so the corruption stays.
    for (dir, _) in &disks {
        drop(corrupt(dir.path(), 1));
    }
    for reader in &readers {
        detect(reader, 1);
    }
    for node in &nodes {
        let moves = vec![PartitionMove { partition, replicas: Some(vec![node.inner().id]) }];
        let request = ReassignPartitionsRequest {
            moves,
            throttle_bytes_per_second: None,
            validate_only: false,
            timeout_ms: 10_000,
        };
        client.send(&request, Bytes::new()).await;
        let refusal = client.receive::<ReassignPartitionsRequest>().await.0.unwrap_err();
        assert!(refusal.message.contains("is corrupt from offset 1"), "{refusal}");
    }
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_repairs_undetected_corruption_before_it_deletes_the_other_replicas() {
    let disks = [(); 3].map(|()| (on_disk(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_860, &[]).await;
    let (partition, leader) = led(&nodes, &[]).await;
    let mut client = nodes[leader].connect().await;
    produce(&mut client, partition, BATCHES).await;
    let readers: Vec<_> = nodes.iter().map(|node| reader(node, partition)).collect();
    until("all have the records", || readers.iter().all(|it| it.flushed_offset() == BATCHES)).await;
    drop(corrupt(disks[leader].0.path(), 1));

    reassign(&mut client, partition, &[leader]).await;
    let replicas = || nodes.iter().filter(|it| it.inner().partitions.get(partition).is_some());
    until("one replica is left", || replicas().count() == 1).await;
    for offset in 0..BATCHES {
        readers[leader].verify_again(offset);
        let read = readers[leader].read(offset, BATCHES, 1, Residency::Any).unwrap();
        let ReadOutcome::Batches { bytes, .. } = read else { panic!("this read may block") };
        assert!(values(bytes) == [value(offset)], "offset {offset} differs");
    }
    for node in nodes {
        node.stop().await;
    }
}
