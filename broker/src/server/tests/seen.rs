//! A user with limited ACLs learns nothing about other resources.

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    kafka::messages::{
        AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AlterConfigsRequest,
        AlterConfigsResponse, ApiKey, CreatePartitionsRequest, CreatePartitionsResponse,
        CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
        DescribeConfigsRequest, DescribeConfigsResponse, DescribeTopicPartitionsRequest,
        DescribeTopicPartitionsResponse, IncrementalAlterConfigsRequest,
        IncrementalAlterConfigsResponse, OffsetDeleteRequest, OffsetDeleteResponse,
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        alter_configs_request,
        create_partitions_request::CreatePartitionsTopic,
        create_topics_request::{CreatableTopic, CreatableTopicConfig},
        describe_configs_request::DescribeConfigsResource,
        describe_topic_partitions_request::TopicRequest,
        incremental_alter_configs_request,
        offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic},
    },
    messages::{
        AddPartitionsRequest, AlterTopicRequest, CreateTopicRequest, DeleteTopicRequest,
        DescribeGroupRequest, DescribeTopicRequest, DescribeTransactionRequest,
        GroupHeartbeatRequest, GroupSubscription, InitProducerIdRequest, MetadataRequest,
        Operation, ResourceKind, SeekGroupRequest, SeekHistoryRequest, SeekTarget,
        TransactionalProducer, UndoSeekRequest,
    },
};
use tokio::time::{Duration, Instant, sleep};

use super::{
    harness::{Client, TestBroker, WAIT_MAX, create_request},
    kafka::{Kafka, text},
    users::{ROOT, SHOP, allow, with_users},
};

const GROUP: &str = "billing";
const TRANSACTIONAL_ID: &str = "bank-1";
/// `ConfigResource.Type`.
const TOPIC: i8 = 2;
const TOPIC_REFUSED: i16 = 29;

/// Two topics, of which the user may see only the first. Its group and its transactional id use both.
struct Half {
    broker: TestBroker,
    root: Client,
    shop: Client,
    topics: [TopicPartition; 2],
    _dir: tempfile::TempDir,
}

impl Half {
    async fn begin() -> Self {
        use ResourceKind::{Group, Topic, TransactionalId};
        let dir = tempfile::tempdir().unwrap();
        let rules = vec![
            allow(Operation::Read, Topic, "seen"),
            allow(Operation::All, Group, "*"),
            allow(Operation::Describe, TransactionalId, TRANSACTIONAL_ID),
        ];
        let (broker, _node) = with_users(dir.path(), rules).await;
        let mut root = broker.connect().await.logged_in(ROOT).await;
        let shop = broker.connect().await.logged_in(SHOP).await;
        let topics = [root.create_topic("seen", 1).await, root.create_topic("hidden", 1).await];
        root.leave_behind((GROUP, TRANSACTIONAL_ID), &topics).await;
        Self { broker, root, shop, topics, _dir: dir }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_of_hidden_topics_are_neither_shown_nor_restored() {
    let Half { broker, mut root, mut shop, topics: [seen, hidden], _dir } = Half::begin().await;
    let undo = |id| UndoSeekRequest {
        group: GROUP.to_owned(),
        by: SHOP.to_owned(),
        id,
        dry_run: false,
        timeout_ms: 10_000,
    };
    let unknown = shop.ask(&undo(None)).await.unwrap_err();
    assert_eq!(unknown.code, ErrorCode::UnknownSeek);
    let seek = async |root: &mut Client, partitions: &[TopicPartition], offset| {
        let target = |partition: &TopicPartition| SeekTarget { partition: *partition, offset };
        let seek = SeekGroupRequest {
            group: GROUP.to_owned(),
            by: ROOT.to_owned(),
            offsets: partitions.iter().map(target).collect(),
            dry_run: false,
            timeout_ms: 10_000,
        };
        root.ask(&seek).await.unwrap();
    };
    seek(&mut root, &[hidden], 1).await;
    seek(&mut root, &[seen], 2).await;
    seek(&mut root, &[seen, hidden], 3).await;

    let history = SeekHistoryRequest { group: GROUP.to_owned() };
    let seeks = shop.ask(&history).await.unwrap().seeks;
    let shown = seeks.iter().map(|seek| {
        (seek.id, seek.changes.iter().map(|change| change.partition).collect::<Vec<_>>())
    });
    assert_eq!(shown.collect::<Vec<_>>(), [(Some(2), vec![seen]), (Some(3), vec![seen])]);

    for id in [None, Some(1), Some(3)] {
        let refused = shop.ask(&undo(id)).await.unwrap_err();
        assert_eq!(refused.code, ErrorCode::TopicNotAuthorized, "{id:?}: {refused}");
    }
    assert_eq!(root.ask(&history).await.unwrap().seeks.len(), 3, "nothing was undone");
    let undone = shop.ask(&undo(Some(2))).await.unwrap().seek;
    assert_eq!((undone.undo_of, undone.changes[0].after), (Some(2), Some(7)));
    seek(&mut root, &[seen], 4).await;
    assert_eq!(shop.ask(&undo(None)).await.unwrap().seek.undo_of, Some(5));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_and_transactions_are_shown_without_hidden_topics() {
    let Half { broker, mut root, mut shop, topics: [seen, hidden], _dir } = Half::begin().await;
    let topics = ["seen", "hidden"].map(str::to_owned).into();
    let join = GroupHeartbeatRequest {
        group: "readers".to_owned(),
        member: "worker-1".to_owned(),
        epoch: 0,
        sequence: 1,
        instance: None,
        rack: None,
        client_id: "worker".to_owned(),
        subscription: Some(GroupSubscription { topics, regex: None }),
        rebalance_timeout_ms: Some(60_000),
        assignor: None,
        owned: Some(Vec::new()),
        missed_processing_deadline: false,
        wait_ms: 0,
    };
    root.ask(&join).await.unwrap();
    let describe = DescribeGroupRequest { group: join.group };
    let mut both = vec![seen, hidden];
    both.sort();
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let member = root.ask(&describe).await.unwrap().members.remove(0);
        if (&member.assigned, &member.target) == (&both, &both) {
            break;
        }
        assert!(Instant::now() < deadline, "{member:?}");
        sleep(Duration::from_millis(10)).await;
    }
    let member = shop.ask(&describe).await.unwrap().members.remove(0);
    assert_eq!((member.assigned, member.target), (vec![seen], vec![seen]));

    let producer = TransactionalProducer {
        transactional_id: TRANSACTIONAL_ID.to_owned(),
        transaction_timeout_ms: 60_000,
        expected: None,
    };
    let begin = InitProducerIdRequest { timeout_ms: 10_000, transaction: Some(producer) };
    let producer = root.ask(&begin).await.unwrap().producer;
    let topic = |name| {
        let topic = AddPartitionsToTxnTopic::default().with_name(text(name).into());
        topic.with_partitions(vec![0])
    };
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(text(TRANSACTIONAL_ID).into())
        .with_v3_and_below_producer_id(producer.producer_id.into())
        .with_v3_and_below_producer_epoch(producer.epoch)
        .with_v3_and_below_topics(vec![topic("seen"), topic("hidden")]);
    let mut kafka = Kafka::connect(broker.address).await.logged_in(ROOT).await;
    let added: AddPartitionsToTxnResponse = kafka.call(ApiKey::AddPartitionsToTxn, 3, &add).await;
    let topics = &added.results_by_topic_v3_and_below;
    assert!(topics.iter().all(|it| it.results_by_partition[0].partition_error_code == 0));
    let describe = DescribeTransactionRequest { transactional_id: TRANSACTIONAL_ID.to_owned() };
    assert_eq!(root.ask(&describe).await.unwrap().partitions, both);
    assert_eq!(shop.ask(&describe).await.unwrap().partitions, [seen]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_offsets_of_a_hidden_topic_are_refused_and_not_called_missing() {
    let Half { broker, _dir, .. } = Half::begin().await;
    let mut kafka = Kafka::connect(broker.address).await.logged_in(SHOP).await;
    let topic = |name| {
        let partition = OffsetDeleteRequestPartition::default();
        let topic = OffsetDeleteRequestTopic::default().with_name(text(name).into());
        topic.with_partitions(vec![partition])
    };
    let delete = OffsetDeleteRequest::default()
        .with_group_id(text(GROUP).into())
        .with_topics(["seen", "hidden", "missing"].map(topic).into());
    let deleted: OffsetDeleteResponse = kafka.call(ApiKey::OffsetDelete, 0, &delete).await;
    let codes: Vec<_> = deleted.topics.iter().map(|it| it.partitions[0].error_code).collect();
    assert_eq!(codes, [0, TOPIC_REFUSED, TOPIC_REFUSED], "{deleted:?}");
    broker.stop().await;
}

/// The errors that the APIs of both protocols return for a topic name that does not exist.
async fn errors_for_missing(
    broker: &TestBroker,
    user: &str,
    name: &str,
) -> Vec<(ErrorCode, String)> {
    let mut client = broker.connect().await.logged_in(user).await;
    let named = || name.to_owned();
    let timeout_ms = 10_000;
    let mut failures: Vec<Failure> = Vec::new();
    let describe = DescribeTopicRequest { name: named(), from_partition: None };
    failures.extend(client.call(&describe, Bytes::new()).await.0.err());
    let delete = DeleteTopicRequest::new(named(), None, timeout_ms);
    failures.extend(client.call(&delete, Bytes::new()).await.0.err());
    let (set, unset, validate_only) = ([].into(), Vec::new(), false);
    let alter = AlterTopicRequest { name: named(), set, unset, validate_only, timeout_ms };
    failures.extend(client.call(&alter, Bytes::new()).await.0.err());
    let add = AddPartitionsRequest { name: named(), partitions: 2, validate_only, timeout_ms };
    failures.extend(client.call(&add, Bytes::new()).await.0.err());
    let mut said: Vec<_> = failures.into_iter().map(|it| (it.code, it.message)).collect();
    assert_eq!(said.len(), 4);

    let mut kafka = Kafka::connect(broker.address).await.logged_in(user).await;
    let mut add = |code, message: Option<_>| {
        assert_eq!(code, 3, "{message:?}");
        let message = message.map(|text: tidemark_protocol::kafka::StrBytes| text.to_string());
        said.push((ErrorCode::UnknownTopicOrPartition, message.unwrap()));
    };
    let resource = DescribeConfigsResource::default().with_resource_type(TOPIC);
    let describe = DescribeConfigsRequest::default()
        .with_resources(vec![resource.with_resource_name(text(name))]);
    let answer: DescribeConfigsResponse = kafka.call(ApiKey::DescribeConfigs, 4, &describe).await;
    add(answer.results[0].error_code, answer.results[0].error_message.clone());
    let resource = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(name));
    let alter = AlterConfigsRequest::default().with_resources(vec![resource]);
    let answer: AlterConfigsResponse = kafka.call(ApiKey::AlterConfigs, 2, &alter).await;
    add(answer.responses[0].error_code, answer.responses[0].error_message.clone());
    let resource = incremental_alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(name));
    let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let answer: IncrementalAlterConfigsResponse =
        kafka.call(ApiKey::IncrementalAlterConfigs, 1, &alter).await;
    add(answer.responses[0].error_code, answer.responses[0].error_message.clone());
    let delete = DeleteTopicsRequest::default()
        .with_topic_names(vec![text(name).into()])
        .with_timeout_ms(9000);
    let answer: DeleteTopicsResponse = kafka.call(ApiKey::DeleteTopics, 5, &delete).await;
    add(answer.responses[0].error_code, answer.responses[0].error_message.clone());
    let more = CreatePartitionsTopic::default().with_name(text(name).into()).with_count(2);
    let more = CreatePartitionsRequest::default().with_topics(vec![more]).with_timeout_ms(9000);
    let answer: CreatePartitionsResponse = kafka.call(ApiKey::CreatePartitions, 3, &more).await;
    add(answer.results[0].error_code, answer.results[0].error_message.clone());
    said
}

#[tokio::test(flavor = "multi_thread")]
async fn name_suggestions_include_only_visible_topics() {
    let dir = tempfile::tempdir().unwrap();
    let rules = vec![allow(Operation::All, ResourceKind::Topic, "shop-*")];
    let (broker, _node) = with_users(dir.path(), rules).await;
    let mut root = broker.connect().await.logged_in(ROOT).await;
    for topic in ["shot-orders", "shop-invoices"] {
        root.create_topic(topic, 1).await;
    }
    for (code, message) in errors_for_missing(&broker, SHOP, "shop-orders").await {
        assert_eq!(code, ErrorCode::UnknownTopicOrPartition, "{message}");
        assert!(!message.contains("shot"), "{message}");
    }
    for (misspelt, meant) in [("shop-orders", "shot-orders"), ("shop-invoice", "shop-invoices")] {
        let user = if meant.starts_with("shop") { SHOP } else { ROOT };
        for (_, message) in errors_for_missing(&broker, user, misspelt).await {
            assert!(message.contains(&format!("Did you mean {meant:?}?")), "{user}: {message}");
        }
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn describing_settings_requires_permission() {
    let dir = tempfile::tempdir().unwrap();
    let rules = vec![
        allow(Operation::Create, ResourceKind::Topic, "new*"),
        allow(Operation::Describe, ResourceKind::Topic, "old"),
    ];
    let (broker, _node) = with_users(dir.path(), rules).await;
    let retention = [("retention_ms", "3600000"), ("min_insync_replicas", "1")];
    let mut root = broker.connect().await.logged_in(ROOT).await;
    root.create_topic_with("old", 1, &retention).await;

    let mut shop = broker.connect().await.logged_in(SHOP).await;
    let (create, set) = (create_request("new-1"), ("retention_ms".to_owned(), "1h".to_owned()));
    let create = CreateTopicRequest { settings: [set].into(), ..create };
    assert_eq!(shop.ask(&create).await.unwrap().settings, [].into());
    let settings = async |client: &mut Client| {
        let metadata = client.ask(&MetadataRequest::default()).await.unwrap();
        let old = metadata.topics.into_iter().find(|topic| topic.name == "old").unwrap();
        let described = client
            .ask(&DescribeTopicRequest { name: old.name, from_partition: None })
            .await
            .unwrap();
        assert_eq!(described.topic.settings, old.settings);
        old.settings.into_keys().collect::<Vec<_>>()
    };
    assert!(settings(&mut root).await.contains(&"retention_ms".to_owned()));
    assert!(!settings(&mut shop).await.contains(&"retention_ms".to_owned()));

    let mut kafka = Kafka::connect(broker.address).await.logged_in(SHOP).await;
    let config = CreatableTopicConfig::default()
        .with_name(text("retention.ms"))
        .with_value(Some(text("3600000")));
    let topic = CreatableTopic::default()
        .with_name(text("new-2").into())
        .with_num_partitions(1)
        .with_replication_factor(1)
        .with_configs(vec![config]);
    let create = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(9000);
    let created: CreateTopicsResponse = kafka.call(ApiKey::CreateTopics, 7, &create).await;
    let created = &created.topics[0];
    assert_eq!((created.error_code, created.topic_config_error_code), (0, TOPIC_REFUSED));
    assert_eq!((created.num_partitions, created.configs.as_deref()), (-1, Some(&[][..])));

    let topic = |name| TopicRequest::default().with_name(text(name).into());
    let describe =
        DescribeTopicPartitionsRequest::default().with_topics(["old", "hidden"].map(topic).into());
    let found: DescribeTopicPartitionsResponse =
        kafka.call(ApiKey::DescribeTopicPartitions, 0, &describe).await;
    let found = found.topics.iter().map(|it| (it.error_code, it.topic_authorized_operations));
    // `DESCRIBE` is number 8 in `AclOperation`.
    assert_eq!(found.collect::<Vec<_>>(), [(TOPIC_REFUSED, 0), (0, 1 << 8)]);
    broker.stop().await;
}
