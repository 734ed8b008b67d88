//! Kafka's producers with `acks=0`.

use tidemark_protocol::kafka::messages::{
    ApiKey, MetadataRequest, MetadataResponse, ProduceRequest, ProduceResponse,
    produce_request::{PartitionProduceData, TopicProduceData},
};

use super::{
    harness::{TestBroker, batch, recent},
    kafka::{Kafka, text},
};

pub(super) const TOPIC: &str = "clicks";
pub(super) const PRODUCE: i16 = 9;

/// One batch for each of these partitions.
pub(super) fn produce(acks: i16, partitions: &[i32]) -> ProduceRequest {
    let data = partitions.iter().map(|index| {
        PartitionProduceData::default().with_index(*index).with_records(Some(recent(&["a"])))
    });
    let topic = TopicProduceData::default()
        .with_name(text(TOPIC).into())
        .with_partition_data(data.collect());
    ProduceRequest::default().with_acks(acks).with_timeout_ms(9000).with_topic_data(vec![topic])
}

/// Only a closed connection makes such a client refresh its metadata.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_produce_without_acks_closes_the_connection_after_earlier_replies() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut native = broker.connect().await;
    let partition = native.create_topic(TOPIC, 1).await;

    let mut client = Kafka::connect(broker.address).await;
    client.ask(ApiKey::Produce, PRODUCE, &produce(0, &[0])).await;
    let metadata = MetadataRequest::default();
    let _: MetadataResponse = client.call(ApiKey::Metadata, 9, &metadata).await;

    client.ask(ApiKey::Produce, PRODUCE, &produce(-1, &[0])).await;
    client.ask(ApiKey::Produce, PRODUCE, &produce(0, &[0, 7])).await;
    let produced: ProduceResponse = client.answer(ApiKey::Produce, PRODUCE).await;
    assert_eq!(produced.responses[0].partition_responses[0].error_code, 0, "{produced:?}");
    client.closed().await;
    // Once this last batch is acknowledged, all earlier ones are readable.
    native.produce(partition, batch(&["b"])).await.unwrap();
    let kept = native.read_all(partition, 0).await;
    assert_eq!(kept, ["a", "a", "a", "b"], "the other partition's batch is kept");
    broker.stop().await;
}
