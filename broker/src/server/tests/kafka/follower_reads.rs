//! Fetches that name the consumer's rack (KIP-392).

use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;
use tidemark_protocol::{
    BrokerId, TopicPartition,
    kafka::{
        ResponseError,
        messages::{
            ApiKey, FetchRequest, FetchResponse,
            fetch_request::{FetchPartition, FetchTopic},
        },
    },
    messages::MetadataRequest,
};
use tidemark_runtime::disk::FaultyDisk;
use tokio::time::{Instant, sleep};

use super::{Kafka, TOPIC, text};
use crate::server::tests::harness::{TestBroker, WAIT_MAX, batch};

const VERSION: i16 = 12;
const LONG_WAIT_MS: i32 = 600_000;

/// The error code, the preferred replica, and whether there are records.
type Answer = (i16, i32, bool);
const SERVED: Answer = (0, -1, true);

/// Three nodes in three racks, and a partition with one record that all of them serve.
struct Racks {
    nodes: Vec<TestBroker>,
    partition: TopicPartition,
    leader: BrokerId,
    follower: BrokerId,
    _disks: [(TempDir, FaultyDisk); 3],
}

impl Racks {
    async fn start(port: usize) -> Self {
        let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
        // No broker is fenced on a busy machine.
        let settings = [("rack", "rack-{id}"), ("broker_session_timeout", "1m")];
        let nodes = TestBroker::start_cluster(&disks, port, &settings).await;
        let mut client = nodes[0].connect().await;
        let partition = client.create_topic(TOPIC, 1).await;
        let (metadata, _) = client.call(&MetadataRequest::default(), Bytes::new()).await;
        let leader = metadata.unwrap().topics[0].partitions[0].leader.unwrap();
        let racks = Self { nodes, partition, leader, follower: leader % 3 + 1, _disks: disks };
        racks.until(|node| node.inner().partitions.get(partition).is_some()).await;
        racks.produce().await;
        racks
            .until(|node| node.inner().partitions.get(partition).unwrap().high_watermark() == 1)
            .await;
        racks
    }

    async fn until(&self, holds: impl Fn(&TestBroker) -> bool) {
        let deadline = Instant::now() + WAIT_MAX;
        while !self.nodes.iter().all(&holds) {
            assert!(Instant::now() < deadline, "the replicas do not agree");
            sleep(Duration::from_millis(10)).await;
        }
    }

    fn node(&self, id: BrokerId) -> &TestBroker {
        &self.nodes[id as usize - 1]
    }

    async fn produce(&self) {
        let mut client = self.node(self.leader).connect().await;
        client.produce(self.partition, batch(&["x"])).await.unwrap();
    }

    async fn connect(&self, id: BrokerId) -> Kafka {
        Kafka::connect(self.node(id).address).await
    }

    async fn stop(self) {
        for node in self.nodes {
            node.outcome().await.unwrap();
        }
    }
}

/// A sessionless request from the rack of this node.
fn request(near: BrokerId, offset: i64) -> FetchRequest {
    let partition =
        FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(text(TOPIC).into());
    FetchRequest::default()
        .with_min_bytes(1)
        .with_max_wait_ms(LONG_WAIT_MS)
        .with_rack_id(text(&format!("rack-{near}")))
        .with_topics(vec![topic.with_partitions(vec![partition])])
}

fn answer(response: &FetchResponse) -> Answer {
    let one = &response.responses[0].partitions[0];
    let has_records = one.records.as_ref().is_some_and(|records| !records.is_empty());
    (one.error_code, *one.preferred_read_replica, has_records)
}

async fn fetch(kafka: &mut Kafka, request: &FetchRequest) -> Answer {
    answer(&kafka.call(ApiKey::Fetch, VERSION, request).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_redirects_a_consumer_until_it_returns_without_progress() {
    let racks = Racks::start(9_810).await;
    let Racks { leader, follower, .. } = racks;
    let (mut kafka, redirected) = (racks.connect(leader).await, (0, follower.cast_signed(), false));
    assert_eq!(fetch(&mut kafka, &request(leader, 0)).await, SERVED);
    assert_eq!(fetch(&mut kafka, &request(9, 0)).await, SERVED, "no replica is in that rack");
    let out_of_range = (ResponseError::OffsetOutOfRange.code(), -1, false);
    assert_eq!(fetch(&mut kafka, &request(follower, 2)).await, out_of_range);
    assert_eq!(fetch(&mut kafka, &request(follower, 1)).await, redirected, "without a wait");
    assert_eq!(fetch(&mut kafka, &request(follower, 0)).await, redirected);
    assert_eq!(fetch(&mut kafka, &request(follower, 0)).await, SERVED);
    let bytes = |locality| {
        let series =
            format!("tidemark_rack_bytes_out_total{{role=\"leader\",locality=\"{locality}\"}}");
        racks.node(leader).metric(&series)
    };
    assert!(bytes("local") > 0.0 && bytes("remote") > bytes("local"));

    // A session reports a redirect although the partition has not changed.
    let mut kafka = racks.connect(leader).await;
    let first = request(9, 1).with_session_epoch(0).with_max_wait_ms(0);
    let opened: FetchResponse = kafka.call(ApiKey::Fetch, VERSION, &first).await;
    let next = request(follower, 1).with_session_id(opened.session_id).with_session_epoch(1);
    assert_eq!(fetch(&mut kafka, &next).await, redirected);
    racks.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_serves_a_session_and_leaves_errors_to_the_leader() {
    let racks = Racks::start(9_820).await;
    let follower = racks.follower;
    let mut kafka = racks.connect(follower).await;
    let refused = (ResponseError::NotLeaderOrFollower.code(), -1, false);
    assert_eq!(fetch(&mut kafka, &request(follower, 0).with_rack_id(text(""))).await, refused);
    assert_eq!(fetch(&mut kafka, &request(follower, 2)).await, refused);
    for (current_epoch, last_fetched_epoch) in [(9, -1), (-1, 9)] {
        let mut request = request(follower, 2);
        let wanted = &mut request.topics[0].partitions[0];
        (wanted.current_leader_epoch, wanted.last_fetched_epoch) =
            (current_epoch, last_fetched_epoch);
        assert_eq!(fetch(&mut kafka, &request).await, refused);
    }

    let first = request(follower, 0).with_session_epoch(0);
    let opened: FetchResponse = kafka.call(ApiKey::Fetch, VERSION, &first).await;
    assert_eq!(answer(&opened), SERVED);
    let next = request(follower, 1).with_session_id(opened.session_id).with_session_epoch(1);
    kafka.ask(ApiKey::Fetch, VERSION, &next).await;
    racks.produce().await;
    assert_eq!(answer(&kafka.answer(ApiKey::Fetch, VERSION).await), SERVED);
    racks.stop().await;
}
