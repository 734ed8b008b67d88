//! Settings of topics and brokers as Kafka's tools read and change them.

use std::collections::BTreeMap;

use tidemark_protocol::{
    batch::{BatchBuilder, Compression, batches},
    kafka::messages::{
        ApiKey, CreateTopicsRequest, CreateTopicsResponse, DescribeConfigsRequest,
        DescribeConfigsResponse, FetchRequest, FetchResponse, IncrementalAlterConfigsRequest,
        IncrementalAlterConfigsResponse, ListConfigResourcesRequest, ListConfigResourcesResponse,
        ProduceRequest, ProduceResponse,
        create_topics_request::{CreatableTopic, CreatableTopicConfig},
        describe_configs_request::DescribeConfigsResource,
        describe_configs_response::DescribeConfigsResourceResult,
        fetch_request::{FetchPartition, FetchTopic},
        incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
        produce_request::{PartitionProduceData, TopicProduceData},
        produce_response::PartitionProduceResponse,
    },
};
use tidemark_runtime::disk::FaultyDisk;

use super::{
    harness::{TestBroker, batch, now_ms},
    kafka::{Kafka, text},
};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const INVALID_TIMESTAMP: i16 = 32;
const INVALID_CONFIG: i16 = 40;

impl Kafka {
    async fn create(&mut self, name: &str, settings: &[(&str, &str)]) -> (i16, String) {
        let configs = settings.iter().map(|(name, value)| {
            CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(text(name).into())
            .with_num_partitions(1)
            .with_replication_factor(1)
            .with_configs(configs.collect());
        let create = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(9000);
        let created: CreateTopicsResponse = self.call(ApiKey::CreateTopics, 7, &create).await;
        let created = &created.topics[0];
        (created.error_code, created.error_message.as_deref().unwrap_or_default().to_owned())
    }

    async fn describe(
        &mut self,
        resource_type: i8,
        name: &str,
    ) -> BTreeMap<String, DescribeConfigsResourceResult> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(resource_type)
            .with_resource_name(text(name))
            .with_configuration_keys(None);
        let describe = DescribeConfigsRequest::default()
            .with_resources(vec![resource])
            .with_include_synonyms(true);
        let described: DescribeConfigsResponse =
            self.call(ApiKey::DescribeConfigs, 4, &describe).await;
        let result = described.results.into_iter().next().unwrap();
        assert_eq!(result.error_code, 0, "{:?}", result.error_message);
        result.configs.into_iter().map(|one| (one.name.to_string(), one)).collect()
    }

    /// Sets settings, and deletes those without a value.
    async fn alter(
        &mut self,
        resource_type: i8,
        name: &str,
        changes: &[(&str, Option<&str>)],
    ) -> (i16, String) {
        let configs = changes.iter().map(|(name, value)| {
            AlterableConfig::default()
                .with_name(text(name))
                .with_config_operation(i8::from(value.is_none()))
                .with_value(value.map(text))
        });
        let resource = AlterConfigsResource::default()
            .with_resource_type(resource_type)
            .with_resource_name(text(name))
            .with_configs(configs.collect());
        let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let altered: IncrementalAlterConfigsResponse =
            self.call(ApiKey::IncrementalAlterConfigs, 1, &alter).await;
        let altered = &altered.responses[0];
        (altered.error_code, altered.error_message.as_deref().unwrap_or_default().to_owned())
    }

    /// Sends one batch with a record for each timestamp.
    async fn produce(&mut self, topic: &str, timestamps: &[i64]) -> PartitionProduceResponse {
        let mut builder = BatchBuilder::new(Compression::None);
        for timestamp in timestamps {
            builder.push(*timestamp, Some(b"k"), Some(b"v"), &[]);
        }
        let records = builder.build().unwrap();
        let data = PartitionProduceData::default().with_records(Some(records));
        let data = TopicProduceData::default()
            .with_name(text(topic).into())
            .with_partition_data(vec![data]);
        let produce = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(9000)
            .with_topic_data(vec![data]);
        let produced: ProduceResponse = self.call(ApiKey::Produce, 9, &produce).await;
        produced.responses[0].partition_responses[0].clone()
    }
}

fn value(of: &BTreeMap<String, DescribeConfigsResourceResult>, name: &str) -> (String, i8) {
    let found = of.get(name).unwrap_or_else(|| panic!("no {name} in {of:?}"));
    (found.value.as_deref().unwrap_or_default().to_owned(), found.config_source)
}

/// The settings come from Debezium's schema history, Connect's topics, topic definitions in repositories, and tutorials.
#[tokio::test(flavor = "multi_thread")]
async fn kafka_topic_settings_are_accepted_and_described_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    let given = [
        ("retention.ms", "9223372036854775807"),
        ("retention.bytes", "-1"),
        ("segment.ms", "100"),
        ("segment.bytes", "1048576"),
        ("max.message.bytes", "52428800"),
        ("cleanup.policy", "delete,compact"),
        ("compression.type", "zstd"),
        ("remote.storage.enable", "false"),
        ("local.retention.ms", "-2"),
        ("leader.replication.throttled.replicas", "*"),
        ("min.insync.replicas", "1"),
        ("message.timestamp.type", "LogAppendTime"),
    ];
    assert_eq!(client.create("history", &given).await, (0, String::new()));
    let described = client.describe(TOPIC, "history").await;
    for (name, written) in given {
        assert_eq!(value(&described, name), (written.to_owned(), 1), "{name}");
    }
    let own = &described["compression.type"].synonyms;
    let own: Vec<_> = own.iter().map(|one| (one.value.as_deref(), one.source)).collect();
    assert_eq!(own, [(Some("zstd"), 1), (Some("producer"), 5)], "what a deletion brings back");
    assert_eq!(value(&described, "flush.ms"), ("9223372036854775807".to_owned(), 5));
    assert!(described["durability"].read_only, "MirrorMaker would copy it to a Kafka");
    assert_eq!(described.len(), 40, "those of Kafka 4.4, and three of ours");

    let (code, why) = client.create("tiered", &[("remote.storage.enable", "true")]).await;
    assert_eq!(code, INVALID_CONFIG, "{why}");
    let (code, why) = client.create("odd", &[("retention.ms", "soon")]).await;
    assert!(code == INVALID_CONFIG && why.contains("retention.ms cannot be"), "{why}");
    broker.stop().await;
}

/// Every ten minutes, `MirrorMaker` 2 deletes each setting that has its default at the source.
#[tokio::test(flavor = "multi_thread")]
async fn deleting_an_unset_setting_does_not_fail_other_changes() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    client.create("mirrored", &[("compression.type", "zstd")]).await;
    let changes = [
        ("retention.ms", Some("3600000")),
        ("compression.type", None),
        ("remote.storage.enable", None),
        ("min.insync.replicas", None),
        ("from.a.later.kafka", None),
    ];
    assert_eq!(client.alter(TOPIC, "mirrored", &changes).await, (0, String::new()));
    let described = client.describe(TOPIC, "mirrored").await;
    assert_eq!(value(&described, "retention.ms"), ("3600000".to_owned(), 1));
    assert_eq!(value(&described, "compression.type"), ("producer".to_owned(), 5));
    let (code, why) = client.alter(TOPIC, "mirrored", &[("from.a.later.kafka", Some("1"))]).await;
    assert_eq!(code, INVALID_CONFIG, "{why}");
    broker.stop().await;
}

/// An operator such as Strimzi deletes the settings that its user has not declared, and would do so
/// forever if a default appeared as set.
#[tokio::test(flavor = "multi_thread")]
async fn a_derived_min_isr_is_described_as_a_default() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_420, &[]).await;
    nodes[0].connect().await.create_topic("orders", 1).await;
    let mut client = Kafka::connect(nodes[0].address).await;
    let name = "min.insync.replicas";
    for (change, source) in [(None, 5), (Some("2"), 1), (None, 5)] {
        assert_eq!(client.alter(TOPIC, "orders", &[(name, change)]).await, (0, String::new()));
        let described = client.describe(TOPIC, "orders").await;
        assert_eq!(value(&described, name), ("2".to_owned(), source));
    }
    for node in nodes {
        node.stop().await;
    }
}

/// `kafka-reassign-partitions` throttles before it moves, and clears that when it verifies.
#[tokio::test(flavor = "multi_thread")]
async fn broker_settings_have_kafka_names_and_accept_a_throttle() {
    let dir = tempfile::tempdir().unwrap();
    let settings = [("auto_create_topics", "false"), ("default_partitions", "3")];
    let broker = TestBroker::start_with(dir.path(), &settings).await;
    let mut client = Kafka::connect(broker.address).await;
    let described = client.describe(BROKER, "1").await;
    assert_eq!(value(&described, "auto.create.topics.enable"), ("false".to_owned(), 4));
    assert_eq!(value(&described, "num.partitions"), ("3".to_owned(), 4));
    assert_eq!(value(&described, "log.retention.ms"), ("604800000".to_owned(), 5));
    assert_eq!(value(&described, "default_partitions"), ("3".to_owned(), 4), "its own name");
    assert!(described["num.partitions"].read_only && !described["log.retention.ms"].read_only);

    let names = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
    let clear = [names[0], names[1], "replica.alter.log.dirs.io.max.bytes.per.second"];
    let clear = clear.map(|name| (name, None));
    assert_eq!(client.alter(BROKER, "1", &clear).await, (0, String::new()));
    let throttle = names.map(|name| (name, Some("1000000")));
    assert_eq!(client.alter(BROKER, "1", &throttle).await, (0, String::new()));
    let described = client.describe(BROKER, "1").await;
    assert_eq!(value(&described, names[1]), ("1000000".to_owned(), 2));
    assert_eq!(client.alter(BROKER, "1", &clear).await, (0, String::new()));
    assert!(!client.describe(BROKER, "1").await.contains_key(names[1]));

    let (code, why) = client.alter(BROKER, "1", &[("num.io.threads", Some("3"))]).await;
    assert!(code == INVALID_CONFIG && why.contains("at startup"), "{code} {why}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_loggers_and_client_metrics_are_resources_too() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    client.create("orders", &[]).await;
    let described = client.describe(32, "any").await;
    assert_eq!(value(&described, "consumer.session.timeout.ms").0, "10000");
    assert_eq!(client.describe(8, "1").await.len(), 1);
    assert_eq!(client.describe(16, "any").await.len(), 3);
    let list = ListConfigResourcesRequest::default();
    let listed: ListConfigResourcesResponse =
        client.call(ApiKey::ListConfigResources, 1, &list).await;
    let listed = listed.config_resources.iter();
    let listed: Vec<_> = listed.map(|it| (it.resource_type, it.resource_name.as_str())).collect();
    assert_eq!(listed, [(TOPIC, "orders"), (BROKER, "1"), (8, "1")]);
    broker.stop().await;
}

/// A producer may send microseconds instead of milliseconds.
#[tokio::test(flavor = "multi_thread")]
async fn timestamps_out_of_range_are_rejected_with_record_errors() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    client.create("free", &[("message.timestamp.after.max.ms", "9223372036854775807")]).await;
    client.create("usual", &[]).await;
    client.create("strict", &[("message.timestamp.before.max.ms", "60000")]).await;
    let now = now_ms();
    let hour = 60 * 60 * 1000;
    assert_eq!(client.produce("free", &[now * 1000]).await.error_code, 0);
    assert_eq!(client.produce("usual", &[0, now + hour / 2, -1]).await.error_code, 0);
    let refused = client.produce("usual", &[now, now + 2 * hour, now, now * 1000]).await;
    assert_eq!((refused.error_code, refused.base_offset), (INVALID_TIMESTAMP, -1));
    let places: Vec<_> = refused.record_errors.iter().map(|one| one.batch_index).collect();
    assert_eq!(places, [1, 3]);
    assert_eq!(client.produce("strict", &[now - hour]).await.error_code, INVALID_TIMESTAMP);
    assert_eq!(client.produce("strict", &[now, -1]).await.error_code, 0);

    // Programs on the native protocol could always date records freely.
    let mut native = broker.connect().await;
    let topic = native.create_topic("native", 1).await;
    native.produce(topic, batch(&["a"])).await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_append_time_replaces_the_timestamps_of_records() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    client.create("appended", &[("message.timestamp.type", "LogAppendTime")]).await;
    let before = now_ms();
    let produced = client.produce("appended", &[5, before * 1000]).await;
    let stamped = produced.log_append_time_ms;
    assert!((before..=now_ms()).contains(&stamped), "{produced:?}");

    let asked = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic =
        FetchTopic::default().with_topic(text("appended").into()).with_partitions(vec![asked]);
    let fetch = FetchRequest::default().with_max_bytes(1 << 20).with_topics(vec![topic]);
    let fetched: FetchResponse = client.call(ApiKey::Fetch, 12, &fetch).await;
    let bytes = fetched.responses[0].partitions[0].records.clone().unwrap();
    let records = batches(bytes).next().unwrap().unwrap().records().unwrap();
    let times: Vec<_> = records.iter().map(|record| record.timestamp_ms).collect();
    assert_eq!(times, [stamped; 2]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn named_settings_are_described_in_the_order_of_the_request() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    assert_eq!(client.create("orders", &[]).await.0, 0);
    let names = ["cleanup.policy", "segment.ms", "retention.ms"];
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text("orders"))
        .with_configuration_keys(Some(names.map(text).into()));
    let describe = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let described: DescribeConfigsResponse =
        client.call(ApiKey::DescribeConfigs, 4, &describe).await;
    let described: Vec<_> = described.results[0].configs.iter().map(|it| &*it.name).collect();
    assert_eq!(described, names);
}
