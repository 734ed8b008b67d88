//! Quotas that are set by Kafka's tools and enforced by throttling.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tidemark_protocol::{
    kafka::messages::{
        AlterClientQuotasRequest, AlterClientQuotasResponse, ApiKey, CreateTopicsRequest,
        CreateTopicsResponse, DescribeClientQuotasRequest, DescribeClientQuotasResponse,
        FetchRequest, FetchResponse, ProduceRequest, ProduceResponse,
        alter_client_quotas_request::{EntityData, EntryData, OpData},
        create_topics_request::CreatableTopic,
        describe_client_quotas_request::ComponentData,
        fetch_request::{FetchPartition, FetchTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    messages::{
        ChangeAccessRequest, Isolation, Quota, QuotaEntity, SubscribePartition, SubscribeRequest,
    },
};

use super::{
    harness::{TestBroker, recent},
    kafka::{Kafka, text},
    users::{ROOT, SHOP, with_users},
};

/// At this rate, one request exceeds the burst of one second by a third of a second.
const RATE: u32 = 30_000;
const REQUEST_BYTES: usize = 40_000;
const THROTTLE: Duration = Duration::from_millis(300);

/// A produce request is charged when it arrives, so its own latency counts toward its throttle time.
fn assert_throttled(started: Instant, throttle_time_ms: i32) {
    let throttle = Duration::from_millis(throttle_time_ms.try_into().unwrap());
    assert!(started.elapsed() + throttle >= THROTTLE, "throttled for {throttle:?}");
}

impl Kafka {
    /// Sets a rate in the default client quota. Returns the error code.
    async fn set_rate(&mut self, key: &str, rate: f64) -> i16 {
        let entity = EntityData::default().with_entity_type(text("client-id"));
        let op = OpData::default().with_key(text(key)).with_value(rate);
        let entry = EntryData::default()
            .with_entity(vec![entity.with_entity_name(None)])
            .with_ops(vec![op]);
        let alter = AlterClientQuotasRequest::default().with_entries(vec![entry]);
        let altered: AlterClientQuotasResponse =
            self.call(ApiKey::AlterClientQuotas, 1, &alter).await;
        altered.entries[0].error_code
    }

    async fn produce_bytes(&mut self) -> ProduceResponse {
        let records = recent(&[&"x".repeat(REQUEST_BYTES)]);
        let data = PartitionProduceData::default().with_records(Some(records));
        let data = TopicProduceData::default()
            .with_name(text("abc").into())
            .with_partition_data(vec![data]);
        let produce = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(9000)
            .with_topic_data(vec![data]);
        self.call(ApiKey::Produce, 9, &produce).await
    }

    async fn fetch_bytes(&mut self) -> FetchResponse {
        let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default()
            .with_topic(text("abc").into())
            .with_partitions(vec![partition.with_current_leader_epoch(-1)]);
        let fetch = FetchRequest::default().with_max_bytes(1 << 20).with_topics(vec![topic]);
        self.call(ApiKey::Fetch, 7, &fetch).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_over_its_quota_is_throttled_and_notified() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    let topic = CreatableTopic::default()
        .with_name(text("abc").into())
        .with_num_partitions(1)
        .with_replication_factor(1);
    let create = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(9000);
    let _: CreateTopicsResponse = client.call(ApiKey::CreateTopics, 7, &create).await;
    assert_eq!(client.set_rate("producer_byte_rate", RATE.into()).await, 0);
    assert_eq!(client.set_rate("consumer_byte_rate", RATE.into()).await, 0);
    assert_ne!(client.set_rate("request_percentage", 50.0).await, 0, "nothing would keep it");
    assert_ne!(client.set_rate("producer_byte_rate", 0.5).await, 0);

    let started = Instant::now();
    let produced = client.produce_bytes().await;
    assert_throttled(started, produced.throttle_time_ms);
    let fetched = client.fetch_bytes().await;
    assert!(started.elapsed() >= THROTTLE, "the connection did not pause");
    assert!(fetched.throttle_time_ms >= 250, "{}", fetched.throttle_time_ms);
    assert_eq!(fetched.responses[0].partitions[0].error_code, 0);

    let any = ComponentData::default()
        .with_entity_type(text("client-id"))
        .with_match_type(2)
        .with_match(None);
    let describe = DescribeClientQuotasRequest::default().with_components(vec![any]);
    let described: DescribeClientQuotasResponse =
        client.call(ApiKey::DescribeClientQuotas, 1, &describe).await;
    let entries = described.entries.unwrap();
    let rates = entries[0].values.iter().map(|value| (value.key.as_str(), value.value));
    let expected = ["producer_byte_rate", "consumer_byte_rate"].map(|key| (key, RATE.into()));
    assert!(entries.len() == 1 && rates.eq(expected), "{entries:?}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_over_its_quota_gets_its_records_later() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = broker.connect().await;
    let partition = client.create_topic("abc", 1).await;
    for _ in 0..2 {
        client.produce(partition, recent(&[&"x".repeat(REQUEST_BYTES)])).await.unwrap();
    }
    let each = QuotaEntity { user: Some(String::new()), ..QuotaEntity::default() };
    let quota = Quota { consumer_byte_rate: Some(RATE.into()), ..Quota::default() };
    let (set_quotas, timeout_ms) = (vec![(each, quota)], 9_000);
    let change = ChangeAccessRequest { set_quotas, timeout_ms, ..ChangeAccessRequest::default() };
    let changed = client.call(&change, Bytes::new()).await.0.unwrap();
    assert_eq!(changed.changes, [Ok(())]);

    let from_start = SubscribePartition { partition, leader_epoch: None, offset: 0 };
    let subscribe = SubscribeRequest {
        credit_bytes: 1 << 20,
        max_push_bytes: 1 << 20,
        partitions: vec![from_start],
        isolation: Isolation::ReadUncommitted,
        rack: None,
    };
    let started = Instant::now();
    let correlation = client.send(&subscribe, Bytes::new()).await;
    client.receive::<SubscribeRequest>().await.0.unwrap();
    client.receive_push(correlation).await;
    let (second, _) = client.receive_push(correlation).await;
    assert!(started.elapsed() >= THROTTLE, "{second:?}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_requests_are_not_charged_to_a_quota() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, _node) = with_users(dir.path(), Vec::new()).await;
    let mut root = broker.connect().await.logged_in(ROOT).await;
    root.create_topic("abc", 1).await;
    // All clients without an id of their own share it.
    let shared = QuotaEntity { client_id: Some(String::new()), ..QuotaEntity::default() };
    let quota = Quota { producer_byte_rate: Some(RATE.into()), ..Quota::default() };
    let (set_quotas, timeout_ms) = (vec![(shared, quota)], 9_000);
    let change = ChangeAccessRequest { set_quotas, timeout_ms, ..ChangeAccessRequest::default() };
    assert_eq!(root.ask(&change).await.unwrap().changes, [Ok(())]);
    for _ in 0..3 {
        let mut other_user = Kafka::connect(broker.address).await.logged_in(SHOP).await;
        let refused = other_user.produce_bytes().await;
        assert_eq!(refused.responses[0].partition_responses[0].error_code, 29);
    }
    let mut client = Kafka::connect(broker.address).await.logged_in(ROOT).await;
    let started = Instant::now();
    let produced = client.produce_bytes().await;
    assert_eq!(produced.responses[0].partition_responses[0].error_code, 0);
    assert_throttled(started, produced.throttle_time_ms);
    assert!(produced.throttle_time_ms < 1000, "{produced:?}");
    broker.stop().await;
}
