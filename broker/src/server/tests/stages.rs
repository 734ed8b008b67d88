//! The metrics of a request's stages.

use tidemark_protocol::kafka::messages::{ApiKey, ProduceResponse};

use super::{
    harness::{TestBroker, batch},
    kafka::Kafka,
    kafka_unacknowledged::{PRODUCE, TOPIC, produce},
};

/// Requests that arrive together share one write, and their responses share one packet.
#[tokio::test(flavor = "multi_thread")]
async fn each_request_counts_once_in_each_stage_before_its_response_is_sent() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut native = broker.connect().await;
    let partition = native.create_topic(TOPIC, 1).await;
    let mut client = Kafka::connect(broker.address).await;
    for _ in 0..9 {
        client.ask(ApiKey::Produce, PRODUCE, &produce(-1, &[0])).await;
    }
    for _ in 0..9 {
        let _: ProduceResponse = client.answer(ApiKey::Produce, PRODUCE).await;
    }
    native.produce(partition, batch(&["b"])).await.unwrap();

    let metrics = broker.metrics();
    for stage in ["queue", "append", "flush", "send", "total"] {
        let line = format!(r#"tidemark_request_seconds_count{{api="produce",stage="{stage}"}} 10"#);
        assert!(metrics.lines().any(|found| found == line), "{line} is not in\n{metrics}");
    }
    broker.stop().await;
}
