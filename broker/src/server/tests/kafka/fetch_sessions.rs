//! Incremental fetches (KIP-227).

use std::time::Duration;

use tidemark_controller::AccessChange;
use tidemark_protocol::{
    TopicId, TopicPartition,
    kafka::{
        ResponseError,
        messages::{
            ApiKey, DeleteTopicsRequest, DeleteTopicsResponse, FetchRequest, FetchResponse,
            fetch_request::{FetchPartition, FetchTopic, ForgottenTopic},
        },
    },
    messages::{Operation, ResourceKind, Rule},
};

use super::{Kafka, TOPIC, text};
use crate::server::tests::{
    harness::{Client, TestBroker, WAIT_MAX, recent},
    rights::change,
    users::{ROOT, allow, with_users},
};

const BY_NAME: i16 = 12;
const BY_ID: i16 = 17;
const LONG_WAIT_MS: i32 = 600_000;

/// The client's side of a session.
struct Consumer {
    kafka: Kafka,
    version: i16,
    topic: TopicId,
    session: (i32, i32),
}

/// A partition of a response: its index, error code, high watermark, and whether it has records.
type Entry = (i32, i16, i64, bool);

impl Consumer {
    async fn connect(broker: &TestBroker, version: i16, first: TopicPartition) -> Self {
        let kafka = Kafka::connect(broker.address).await;
        Self { kafka, version, topic: first.topic_id, session: (0, 0) }
    }

    /// The next request, which lists these partitions with their offsets.
    fn request(&self, offsets: &[(i32, i64)]) -> FetchRequest {
        let partitions = offsets.iter().map(|&(index, offset)| {
            FetchPartition::default()
                .with_partition(index)
                .with_fetch_offset(offset)
                .with_partition_max_bytes(1 << 20)
        });
        let mut topic = FetchTopic::default().with_partitions(partitions.collect());
        if self.version == BY_ID {
            topic.topic_id = self.topic.0.to_vec().try_into().unwrap();
        } else {
            topic.topic = text(TOPIC).into();
        }
        FetchRequest::default()
            .with_min_bytes(1)
            .with_session_id(self.session.0)
            .with_session_epoch(self.session.1)
            .with_topics(if offsets.is_empty() { Vec::new() } else { vec![topic] })
    }

    fn forgetting(&self, partitions: &[i32]) -> FetchRequest {
        let mut topic = ForgottenTopic::default().with_partitions(partitions.to_vec());
        if self.version == BY_ID {
            topic.topic_id = self.topic.0.to_vec().try_into().unwrap();
        } else {
            topic.topic = text(TOPIC).into();
        }
        self.request(&[]).with_forgotten_topics_data(vec![topic])
    }

    async fn send(&mut self, request: &FetchRequest) {
        self.kafka.ask(ApiKey::Fetch, self.version, request).await;
    }

    async fn receive(&mut self) -> Result<Vec<Entry>, ResponseError> {
        let response: FetchResponse = self.kafka.answer(ApiKey::Fetch, self.version).await;
        if let Some(error) = ResponseError::try_from_code(response.error_code) {
            return Err(error);
        }
        let epoch = if response.session_id == 0 { 0 } else { self.session.1 + 1 };
        self.session = (response.session_id, epoch);
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let entries = partitions.map(|one| {
            let has_records = one.records.as_ref().is_some_and(|records| !records.is_empty());
            (one.partition_index, one.error_code, one.high_watermark, has_records)
        });
        Ok(entries.collect())
    }

    async fn call(&mut self, request: FetchRequest) -> Result<Vec<Entry>, ResponseError> {
        self.send(&request).await;
        self.receive().await
    }

    async fn fetch(&mut self, offsets: &[(i32, i64)]) -> Vec<Entry> {
        self.call(self.request(offsets)).await.unwrap()
    }

    /// Opens a session, and fetches until all its partitions are idle.
    async fn open(&mut self, partitions: i32) {
        let all: Vec<_> = (0..partitions).map(|index| (index, 0)).collect();
        assert_eq!(self.fetch(&all).await.len(), all.len(), "the first response is full");
        assert_ne!(self.session.0, 0);
        assert_eq!(self.fetch(&[]).await, []);
    }
}

async fn write(native: &mut Client, first: TopicPartition, partition: u32) {
    native.produce(TopicPartition { partition, ..first }, recent(&["a"])).await.unwrap();
}

fn session_bytes(broker: &TestBroker) -> usize {
    broker.inner().memory.fetch_sessions.used_bytes()
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_have_only_the_partitions_that_changed() {
    for version in [7, BY_NAME, BY_ID] {
        let dir = tempfile::tempdir().unwrap();
        let broker = TestBroker::start(dir.path()).await;
        let mut native = broker.connect().await;
        let first = native.create_topic(TOPIC, 5).await;
        let mut consumer = Consumer::connect(&broker, version, first).await;
        consumer.open(5).await;

        write(&mut native, first, 3).await;
        assert_eq!(consumer.fetch(&[]).await, [(3, 0, 1, true)], "written between two fetches");
        assert_eq!(consumer.fetch(&[]).await, [(3, 0, 1, true)], "the offset has not advanced");
        assert_eq!(consumer.fetch(&[(3, 1)]).await, []);

        consumer.send(&consumer.request(&[]).with_max_wait_ms(LONG_WAIT_MS)).await;
        write(&mut native, first, 1).await;
        assert_eq!(consumer.receive().await.unwrap(), [(1, 0, 1, true)], "written during a fetch");

        assert_eq!(consumer.call(consumer.forgetting(&[1, 2])).await.unwrap(), []);
        write(&mut native, first, 2).await;
        assert_eq!(consumer.fetch(&[]).await, [], "it was removed from the session");
        assert_eq!(consumer.fetch(&[(2, 1)]).await, [(2, 0, 1, false)], "it was added again");
        assert_eq!(consumer.fetch(&[(3, 0)]).await, [(3, 0, 1, true)], "after a seek");

        assert_eq!(consumer.call(consumer.forgetting(&[0, 2, 3, 4])).await.unwrap(), []);
        assert_eq!((consumer.session.0, session_bytes(&broker)), (0, 0), "an empty session ends");
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_take_turns_when_responses_are_full() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut native = broker.connect().await;
    let first = native.create_topic(TOPIC, 3).await;
    let mut consumer = Consumer::connect(&broker, BY_ID, first).await;
    consumer.open(3).await;
    for partition in [0, 1, 2].repeat(3) {
        write(&mut native, first, partition).await;
    }

    let (mut served, mut advanced) = (Vec::new(), Vec::new());
    for round in 0..9 {
        let entries = consumer.call(consumer.request(&advanced).with_max_bytes(1)).await.unwrap();
        let with_records = entries.iter().filter(|entry| entry.3);
        advanced = with_records.map(|entry| (entry.0, round / 3 + 1)).collect();
        served.extend(advanced.iter().map(|(index, _)| *index));
    }
    assert_eq!(served, [0, 1, 2].repeat(3));
    assert_eq!(consumer.fetch(&advanced).await, []);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_do_not_continue_the_session_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let first = broker.connect().await.create_topic(TOPIC, 2).await;
    let mut consumer = Consumer::connect(&broker, BY_ID, first).await;
    consumer.open(2).await;

    let mut other = Consumer::connect(&broker, BY_ID, first).await;
    other.open(2).await;
    let stolen = other.call(consumer.request(&[])).await;
    assert_eq!(stolen, Err(ResponseError::FetchSessionIdNotFound));
    let repeated = consumer.call(consumer.request(&[]).with_session_epoch(1)).await;
    assert_eq!(repeated, Err(ResponseError::InvalidFetchSessionEpoch));
    consumer.version = BY_NAME;
    let by_name = consumer.call(consumer.request(&[])).await;
    assert_eq!(by_name, Err(ResponseError::FetchSessionTopicIdError));
    consumer.version = BY_ID;
    assert_eq!(consumer.fetch(&[]).await, [], "the session is intact");

    let (next, both) = (consumer.request(&[]), session_bytes(&broker));
    let close = next.clone().with_session_epoch(-1).with_max_wait_ms(LONG_WAIT_MS);
    assert_eq!(consumer.call(close).await.unwrap(), [], "closing does not wait");
    assert_eq!(session_bytes(&broker), both / 2);
    assert_eq!(consumer.call(next).await, Err(ResponseError::FetchSessionIdNotFound));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_by_name_follows_a_topic_that_is_created_again() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut native = broker.connect().await;
    let first = native.create_topic(TOPIC, 1).await;
    let mut consumer = Consumer::connect(&broker, BY_NAME, first).await;
    consumer.open(1).await;

    consumer.send(&consumer.request(&[]).with_max_wait_ms(LONG_WAIT_MS)).await;
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![text(TOPIC).into()]);
    let mut admin = Kafka::connect(broker.address).await;
    let _: DeleteTopicsResponse = admin.call(ApiKey::DeleteTopics, 5, &delete).await;
    assert!(matches!(consumer.receive().await.unwrap()[..], [(0, error, -1, false)] if error != 0));

    let again = native.create_topic(TOPIC, 1).await;
    write(&mut native, again, 0).await;
    assert_eq!(consumer.fetch(&[]).await, [(0, 0, 1, true)]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_acl_applies_to_the_idle_partitions_of_a_session() {
    let read =
        Rule { user: "ANONYMOUS".to_owned(), ..allow(Operation::Read, ResourceKind::Topic, TOPIC) };
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut node) = with_users(dir.path(), vec![read.clone()]).await;
    let first = broker.connect().await.logged_in(ROOT).await.create_topic(TOPIC, 1).await;
    let mut consumer = Consumer::connect(&broker, BY_ID, first).await;
    consumer.open(1).await;

    consumer.send(&consumer.request(&[]).with_max_wait_ms(LONG_WAIT_MS)).await;
    change(&mut node, vec![AccessChange::RemoveRule(read)]).await;
    let denied = ResponseError::TopicAuthorizationFailed.code();
    assert_eq!(consumer.receive().await.unwrap(), [(0, denied, -1, false)]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_memory_for_a_session_the_consumer_is_served_without_one() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut native = broker.connect().await;
    let first = native.create_topic(TOPIC, 2).await;
    let mut consumer = Consumer::connect(&broker, BY_ID, first).await;
    consumer.open(1).await;
    write(&mut native, first, 1).await;

    let pool = broker.inner().memory.fetch_sessions.clone();
    let _others = pool.charge(pool.capacity_bytes());
    assert_eq!(consumer.fetch(&[(0, 0)]).await, [], "the session keeps what it has");
    let grown = consumer.call(consumer.request(&[(1, 0)])).await;
    assert_eq!(grown, Err(ResponseError::FetchSessionIdNotFound));
    consumer.session = (0, 0);
    assert_eq!(consumer.fetch(&[(0, 0), (1, 0)]).await, [(0, 0, 0, false), (1, 0, 1, true)]);
    assert_eq!(consumer.session.0, 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unused_session_expires_while_its_connection_stays_open() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start_with(dir.path(), &[("idle_timeout", "3s")]).await;
    let first = broker.connect().await.create_topic(TOPIC, 1).await;
    let mut consumer = Consumer::connect(&broker, BY_ID, first).await;
    consumer.open(1).await;

    let (next, session) = (consumer.request(&[]), consumer.session);
    consumer.session = (0, -1);
    let sessionless = consumer.request(&[(0, 0)]).with_max_wait_ms(100);
    let expired = async {
        while session_bytes(&broker) > 0 {
            consumer.call(sessionless.clone()).await.unwrap();
        }
    };
    tokio::time::timeout(WAIT_MAX + Duration::from_secs(3), expired).await.unwrap();
    consumer.session = session;
    assert_eq!(consumer.call(next).await, Err(ResponseError::FetchSessionIdNotFound));
    broker.stop().await;
}
