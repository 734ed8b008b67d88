//! A Kafka client's requests on one connection take effect in order, even when they are pipelined.

use std::time::Duration;

use bytes::Bytes;
use tidemark_protocol::{
    batch::{BatchBuilder, Compression},
    kafka::messages::{
        AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, ApiKey, EndTxnRequest, EndTxnResponse,
        FetchRequest, FetchResponse, FindCoordinatorRequest, FindCoordinatorResponse,
        InitProducerIdRequest, InitProducerIdResponse, OffsetCommitRequest, OffsetCommitResponse,
        OffsetFetchRequest, OffsetFetchResponse, ProduceRequest, ProduceResponse,
        TxnOffsetCommitRequest, TxnOffsetCommitResponse,
        fetch_request::{FetchPartition, FetchTopic},
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics},
        produce_request::{PartitionProduceData, TopicProduceData},
        txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
    },
    messages::ProducerIdentity,
};
use tokio::time::sleep;

use super::{
    harness::{TestBroker, WAIT_MAX, now_ms, recent},
    kafka::{COORDINATOR_LOADING, Kafka, NOT_COORDINATOR, text},
};

const TOPIC: &str = "accounts";
const ID: &str = "bank";
const GROUP: &str = "tellers";
const COORDINATOR_NOT_AVAILABLE: i16 = 15;
const CONCURRENT_TRANSACTIONS: i16 = 51;
const UNSTABLE_OFFSET: i16 = 88;
/// Clients retry after these error codes.
const NOT_YET: &[i16] = &[
    COORDINATOR_LOADING,
    COORDINATOR_NOT_AVAILABLE,
    NOT_COORDINATOR,
    CONCURRENT_TRANSACTIONS,
    UNSTABLE_OFFSET,
];
/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// The last version in which a transaction keeps the epoch of the one before, and the first in which it does not.
const SAME_EPOCH: i16 = 4;
const NEXT_EPOCH: i16 = 5;
/// The last version in which topics have names.
const PRODUCE: i16 = 12;

/// Waits until both coordinators are ready, and initializes the producer.
async fn init(client: &mut Kafka) -> ProducerIdentity {
    for (kind, key) in [(0, GROUP), (1, ID)] {
        let find = FindCoordinatorRequest::default().with_key_type(kind);
        let find = find.with_coordinator_keys(vec![text(key)]);
        let _: FindCoordinatorResponse = client.call(ApiKey::FindCoordinator, 4, &find).await;
    }
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(text(ID).into()))
        .with_transaction_timeout_ms(60_000);
    loop {
        let found: InitProducerIdResponse = client.call(ApiKey::InitProducerId, 4, &init).await;
        match found.error_code {
            0 => {
                committed(client).await;
                let (producer_id, epoch) = (found.producer_id.0, found.producer_epoch);
                return ProducerIdentity { producer_id, epoch };
            }
            code if NOT_YET.contains(&code) => sleep(RETRY_DELAY).await,
            _ => panic!("{found:?}"),
        }
    }
}

fn part(producer: ProducerIdentity, sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.set_producer(producer.producer_id, producer.epoch, sequence);
    builder.set_transactional();
    builder.push(now_ms(), None, Some(b"v"), &[]);
    builder.build().unwrap()
}

fn produce(transactional_id: Option<&str>, records: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_records(Some(records));
    let data =
        TopicProduceData::default().with_name(text(TOPIC).into()).with_partition_data(vec![data]);
    ProduceRequest::default()
        .with_transactional_id(transactional_id.map(|id| text(id).into()))
        .with_acks(-1)
        .with_timeout_ms(20_000)
        .with_topic_data(vec![data])
}

async fn produced(client: &mut Kafka) -> (i16, i64) {
    let produced: ProduceResponse = client.answer(ApiKey::Produce, PRODUCE).await;
    let outcome = &produced.responses[0].partition_responses[0];
    (outcome.error_code, outcome.base_offset)
}

fn commit(producer: ProducerIdentity) -> EndTxnRequest {
    EndTxnRequest::default()
        .with_transactional_id(text(ID).into())
        .with_producer_id(producer.producer_id.into())
        .with_producer_epoch(producer.epoch)
        .with_committed(true)
}

/// What the group has committed, once no transaction may change it.
async fn committed(client: &mut Kafka) -> i64 {
    let name = text(TOPIC).into();
    let topic = OffsetFetchRequestTopics::default().with_name(name).with_partition_indexes(vec![0]);
    let group = OffsetFetchRequestGroup::default().with_group_id(text(GROUP).into());
    let fetch = OffsetFetchRequest::default()
        .with_groups(vec![group.with_topics(Some(vec![topic]))])
        .with_require_stable(true);
    loop {
        let fetched: OffsetFetchResponse = client.call(ApiKey::OffsetFetch, 8, &fetch).await;
        let group = &fetched.groups[0];
        let found = group.topics.first().map(|topic| &topic.partitions[0]);
        let code = found.map_or(group.error_code, |found| found.error_code);
        match found.filter(|_| code == 0) {
            Some(found) => return found.committed_offset,
            None if NOT_YET.contains(&code) => sleep(RETRY_DELAY).await,
            None => panic!("{fetched:?}"),
        }
    }
}

/// The partition verifies the first batch with the coordinator, and `EndTxn` must not overtake that.
#[tokio::test(flavor = "multi_thread")]
async fn end_txn_waits_for_earlier_produce_requests() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    broker.connect().await.create_topic(TOPIC, 1).await;
    let mut client = Kafka::connect(broker.address).await;
    let mut producer = init(&mut client).await;
    for round in 0..10 {
        for sequence in 0..5 {
            let request = produce(Some(ID), part(producer, sequence));
            client.ask(ApiKey::Produce, PRODUCE, &request).await;
        }
        client.ask(ApiKey::EndTxn, NEXT_EPOCH, &commit(producer)).await;
        for sequence in 0..5 {
            // Each round ends with a marker.
            assert_eq!(produced(&mut client).await, (0, round * 6 + sequence), "round {round}");
        }
        let ended: EndTxnResponse = client.answer(ApiKey::EndTxn, NEXT_EPOCH).await;
        assert_eq!(ended.error_code, 0, "round {round}: {ended:?}");
        producer.epoch = ended.producer_epoch;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn end_txn_commits_the_last_of_the_pipelined_offsets() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    broker.connect().await.create_topic(TOPIC, 1).await;
    let mut client = Kafka::connect(broker.address).await;
    let producer = init(&mut client).await;
    for round in 0..10 {
        let add = AddOffsetsToTxnRequest::default()
            .with_transactional_id(text(ID).into())
            .with_producer_id(producer.producer_id.into())
            .with_producer_epoch(producer.epoch)
            .with_group_id(text(GROUP).into());
        client.ask(ApiKey::AddOffsetsToTxn, 3, &add).await;
        for offset in 0..5 {
            let offset = TxnOffsetCommitRequestPartition::default()
                .with_committed_offset(round * 10 + offset);
            let topic = TxnOffsetCommitRequestTopic::default()
                .with_name(text(TOPIC).into())
                .with_partitions(vec![offset]);
            let offsets = TxnOffsetCommitRequest::default()
                .with_transactional_id(text(ID).into())
                .with_group_id(text(GROUP).into())
                .with_producer_id(producer.producer_id.into())
                .with_producer_epoch(producer.epoch)
                .with_topics(vec![topic]);
            client.ask(ApiKey::TxnOffsetCommit, 3, &offsets).await;
        }
        client.ask(ApiKey::EndTxn, SAME_EPOCH, &commit(producer)).await;
        let added: AddOffsetsToTxnResponse = client.answer(ApiKey::AddOffsetsToTxn, 3).await;
        let mut codes = vec![added.error_code];
        for _ in 0..5 {
            let taken: TxnOffsetCommitResponse = client.answer(ApiKey::TxnOffsetCommit, 3).await;
            codes.push(taken.topics[0].partitions[0].error_code);
        }
        let ended: EndTxnResponse = client.answer(ApiKey::EndTxn, SAME_EPOCH).await;
        codes.push(ended.error_code);
        if round > 0 && codes[0] == CONCURRENT_TRANSACTIONS {
            // The previous transaction is still completing, so a client would retry.
            continue;
        }
        assert_eq!(codes, [0; 7], "round {round}");
        assert_eq!(committed(&mut client).await, round * 10 + 4);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_pipelined_offset_commit_wins() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    broker.connect().await.create_topic(TOPIC, 1).await;
    let mut client = Kafka::connect(broker.address).await;
    init(&mut client).await;
    for offset in 0..200 {
        let offset = OffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(text(TOPIC).into())
            .with_partitions(vec![offset]);
        let request = OffsetCommitRequest::default()
            .with_group_id(text(GROUP).into())
            .with_topics(vec![topic]);
        client.ask(ApiKey::OffsetCommit, 8, &request).await;
    }
    for _ in 0..200 {
        let committed: OffsetCommitResponse = client.answer(ApiKey::OffsetCommit, 8).await;
        assert_eq!(committed.topics[0].partitions[0].error_code, 0);
    }
    assert_eq!(committed(&mut client).await, 199);
    broker.stop().await;
}

/// The fetch may be waiting for exactly these records.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_fetch_does_not_block_a_later_produce() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    broker.connect().await.create_topic(TOPIC, 1).await;
    let mut client = Kafka::connect(broker.address).await;
    let asked = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(text(TOPIC).into()).with_partitions(vec![asked]);
    let max_wait_ms = i32::try_from(2 * WAIT_MAX.as_millis()).unwrap();
    let fetch = FetchRequest::default()
        .with_max_wait_ms(max_wait_ms)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_topics(vec![topic]);
    client.ask(ApiKey::Fetch, 12, &fetch).await;
    client.ask(ApiKey::Produce, PRODUCE, &produce(None, recent(&["a"]))).await;
    let fetched: FetchResponse = client.answer(ApiKey::Fetch, 12).await;
    assert_eq!(fetched.responses[0].partitions[0].high_watermark, 1, "{fetched:?}");
    assert_eq!(produced(&mut client).await, (0, 0));
    broker.stop().await;
}
