//! New replicas that have a large backlog to copy.

use std::time::Duration;

use bytes::Bytes;
use tidemark_protocol::{
    TopicPartition,
    messages::{MetadataRequest, PartitionMove, ReassignPartitionsRequest},
};
use tidemark_runtime::disk::FaultyDisk;
use tokio::time::{Instant, sleep};

use super::harness::{Client, TestBroker, WAIT_MAX, batch};

/// The size of the backlog that a new replica copies, in MiB.
const COPIED_MIB: u32 = 12;

async fn in_sync(client: &mut Client) -> usize {
    let (response, _) = client.call(&MetadataRequest::default(), Bytes::new()).await;
    response.unwrap().topics[0].partitions[0].isr.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_catches_up_under_load_and_reports_its_progress() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_100, &[]).await;
    // The test queries every broker, including those that are neither the leader nor the active controller.
    let mut clients = Vec::new();
    for node in &nodes {
        clients.push(node.connect().await);
    }
    let topic = clients[0].create_topic_with("orders", 1, &[("min_insync_replicas", "1")]).await;
    let leader = {
        let (response, _) = clients[0].call(&MetadataRequest::default(), Bytes::new()).await;
        response.unwrap().topics[0].partitions[0].leader.unwrap()
    };
    reassign(&mut clients[0], topic, vec![leader], None).await;
    let leading = &nodes[leader as usize - 1];
    let producer = &mut clients[leader as usize - 1];
    while in_sync(producer).await > 1 {
        sleep(Duration::from_millis(20)).await;
    }
    let index = leading.inner().image().metadata_index();
    leading.inner().assigned.clone().wait_for(|it| *it >= index).await.unwrap();
    let large = "x".repeat(1 << 19);
    for _ in 0..2 * COPIED_MIB {
        producer.produce(topic, batch(&[&large])).await.unwrap();
    }
    let mut replicas = vec![1, 2, 3];
    replicas.sort_by_key(|id| *id != leader);
    // The initial throttle is low enough to observe the progress.
    reassign(producer, topic, replicas.clone(), Some(1 << 10)).await;
    let deadline = Instant::now() + WAIT_MAX;
    let size = f64::from((2 * COPIED_MIB) << 20);
    while leading.metric("tidemark_reassigning_bytes") < size {
        assert!(Instant::now() < deadline, "no broker reports how much is copied");
        sleep(Duration::from_millis(20)).await;
    }
    assert!(leading.metric("tidemark_reassigning_remaining_bytes") > size / 2.0);
    assert_eq!(in_sync(producer).await, 1);
    reassign(producer, topic, replicas, Some(0)).await;
    while in_sync(producer).await < 3 {
        assert!(Instant::now() < deadline, "the new replicas do not catch up");
        producer.produce(topic, batch(&["x"])).await.unwrap();
    }
    while leading.metric("tidemark_reassigning_bytes") > 0.0 {
        assert!(Instant::now() < deadline, "the move does not end");
        sleep(Duration::from_millis(20)).await;
    }
    let commits: f64 =
        nodes.iter().map(|node| node.metric("tidemark_quorum_commit_seconds_count")).sum();
    assert!(commits > 3.0, "{commits} commits");
    for node in nodes {
        node.outcome().await.unwrap();
    }
}

async fn reassign(
    client: &mut Client,
    partition: TopicPartition,
    replicas: Vec<u32>,
    throttle_bytes_per_second: Option<u64>,
) {
    let request = ReassignPartitionsRequest {
        moves: vec![PartitionMove { partition, replicas: Some(replicas) }],
        throttle_bytes_per_second,
        validate_only: false,
        timeout_ms: 10_000,
    };
    let (response, _) = client.call(&request, Bytes::new()).await;
    response.unwrap().moves.remove(0).unwrap();
}
