//! The heartbeat interval of groups with server-side assignment, which librdkafka also uses as its request timeout.

use tidemark_protocol::kafka::messages::{
    ApiKey, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, FindCoordinatorRequest,
    FindCoordinatorResponse,
};
use tokio::time::timeout;

use super::{Kafka, TOPIC, text};
use crate::server::tests::harness::{TestBroker, WAIT_MAX};

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_gets_partitions_has_a_second_for_its_next_heartbeat() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    broker.connect().await.create_topic(TOPIC, 1).await;
    let mut client = Kafka::connect(broker.address).await;
    let find = FindCoordinatorRequest::default().with_key(text("group"));
    let join = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text("group").into())
        .with_member_id(text("member"))
        .with_rebalance_timeout_ms(10_000)
        .with_subscribed_topic_names(Some(vec![text(TOPIC).into()]))
        .with_topic_partitions(Some(Vec::new()));
    let joining = async {
        loop {
            let _: FindCoordinatorResponse = client.call(ApiKey::FindCoordinator, 1, &find).await;
            let joined: ConsumerGroupHeartbeatResponse =
                client.call(ApiKey::ConsumerGroupHeartbeat, 1, &join).await;
            if joined.error_code == 0 {
                return joined;
            }
        }
    };
    assert_eq!(timeout(WAIT_MAX, joining).await.unwrap().heartbeat_interval_ms, 1000);
    broker.stop().await;
}
