//! A graceful shutdown waits for outstanding responses, and for nothing else.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode,
    messages::{
        Acks, FetchMetadataRequest, FetchRequest, MetadataRequest, ProduceRequest, ReplicateRequest,
    },
};
use tidemark_runtime::disk::{Fault, FaultyDisk};

use super::{
    fetch_request,
    harness::{TestBroker, WAIT_MAX, batch, produce_request},
};

/// This is well below `shutdown_timeout`, which would end the requests anyway.
const SOON: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread")]
async fn waiting_requests_do_not_delay_a_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = broker.connect().await;
    let topic = client.create_topic("orders", 1).await;
    client.send(&fetch_request(topic, 0, 60_000), Bytes::new()).await;

    let mut follower = broker.connect().await.introduced().await;
    let (metadata, _) = follower.call(&MetadataRequest::default(), Bytes::new()).await;
    let metadata = metadata.unwrap();
    let request = ReplicateRequest {
        cluster_id: metadata.cluster_id,
        broker_id: 2,
        broker_epoch: 1,
        leader_id: metadata.broker_id,
        index: 0,
    };
    follower.call(&request, Bytes::new()).await.0.unwrap();

    let mut node = broker.connect().await.introduced().await;
    let mut request = FetchMetadataRequest {
        node: 2,
        from_index: 0,
        previous_term: 0,
        max_wait_ms: 60_000,
        snapshot_position: None,
    };
    let (first, _) = node.call(&request, Bytes::new()).await;
    let last = first.unwrap().entries.pop().unwrap();
    (request.from_index, request.previous_term) = (last.index + 1, last.term);
    node.send(&request, Bytes::new()).await;
    // A connection's requests start in order, so once this takes effect, the previous one is waiting.
    let payload = batch(&["x"]);
    node.send(&produce_request(topic, Acks::All, &payload), payload).await;
    client.receive::<FetchRequest>().await.0.unwrap();

    let began = Instant::now();
    broker.stop().await;
    assert!(began.elapsed() < SOON, "it took {:?}", began.elapsed());
    let (waited, _) = node.receive::<FetchMetadataRequest>().await;
    assert_eq!(waited.unwrap().entries.len(), 0, "answered, with what there was");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_waits_for_followers_fails_as_soon_as_replication_stops() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let patient = [("broker_session_timeout", "1m"), ("shutdown_timeout", "1s")];
    let nodes = TestBroker::start_cluster(&disks, 9_170, &patient).await;
    let topic = nodes[0].connect().await.create_topic("orders", 1).await;
    let image = nodes[0].inner().image();
    let leader = image.partition(topic).unwrap().leader.unwrap() as usize - 1;
    let (broker, index) = (nodes[leader].inner(), image.metadata_index());
    broker.assigned.clone().wait_for(|assigned| *assigned >= index).await.unwrap();
    let followers = || disks.iter().enumerate().filter(|(node, _)| *node != leader);
    followers().for_each(|(_, (_, disk))| disk.set(Fault::SyncsWait("")));

    let (mut producer, payload) = (nodes[leader].connect().await, batch(&["x"]));
    producer.send(&produce_request(topic, Acks::All, &payload), payload).await;
    let deadline = Instant::now() + WAIT_MAX;
    while broker.partitions.get(topic).unwrap().reader.log_end_offset() == 0 {
        assert!(Instant::now() < deadline, "the record is not appended");
        // No event tells of an uncommitted append.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    broker.tasks.shutdown().start();
    drop(broker);
    let response = producer.receive::<ProduceRequest>().await.0;
    followers().for_each(|(_, (_, disk))| disk.set(Fault::None));
    let failure = response.unwrap().partitions.remove(0).unwrap_err();
    assert_eq!(failure.code, ErrorCode::NotLeaderAfterAppend, "{failure}");
    futures_util::future::join_all(nodes.into_iter().map(TestBroker::stop)).await;
}
