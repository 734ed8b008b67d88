//! Transaction tests: transactional offset commits with lost responses, listing with unavailable
//! coordinators, and ids that the coordinator has forgotten.

use std::time::Duration;

use tidemark_client::{
    Client, ClientConfig, ConsumerConfig, ErrorCode, NewTopic, Position, ProducerRecord,
    TransactionError, TransactionalConfig, TransactionalProducer, Transport,
    protocol::message::Api,
};
use tidemark_fake::{FakeBroker, Fault};

async fn cluster() -> (FakeBroker, Client, TransactionalProducer) {
    let broker = FakeBroker::start().await.unwrap();
    let client = Client::connect(ClientConfig::new(broker.address())).await.unwrap();
    client.admin().create_topic(NewTopic::new("t").partitions(2)).await.unwrap();
    let producer = client.transactional_producer(TransactionalConfig::new("one")).await.unwrap();
    (broker, client, producer)
}

fn committed(broker: &FakeBroker) -> Vec<u64> {
    broker.transactional_offsets().into_iter().map(|(_, offset)| offset).collect()
}

#[tokio::test]
async fn a_transaction_may_commit_a_partitions_offset_twice() {
    let (broker, _client, mut producer) = cluster().await;
    producer.begin().unwrap();
    producer.send_offsets("g", None, [("t", 0, 1)]).await.unwrap();
    producer.send_offsets("g", None, [("t", 0, 2)]).await.unwrap();
    producer.commit().await.unwrap();
    assert_eq!(committed(&broker), [1, 2]);
}

/// A request without an answer may still be carried out until the transaction ends. It would then
/// overwrite later offsets.
#[tokio::test]
async fn a_late_request_does_not_overwrite_later_offsets() {
    let (broker, _client, mut producer) = cluster().await;
    for lost in [Fault::BreakAfter, Fault::BreakBefore] {
        producer.begin().unwrap();
        broker.inject(Api::CommitTransactionalOffsets, lost);
        producer.send_offsets("g", None, [("t", 0, 10)]).await.unwrap();
        producer.send_offsets("g", None, [("t", 1, 20)]).await.unwrap();
        producer.send_offsets("other", None, [("t", 0, 30)]).await.unwrap();
        let again = producer.send_offsets("g", None, [("t", 1, 21), ("t", 0, 11)]).await;
        let error = again.expect_err("the first request may be carried out after this one");
        assert!(matches!(error, TransactionError::State(_)), "{error}");
        assert!(producer.commit().await.is_err(), "the transaction's offsets are missing");
        producer.abort().await.unwrap();
    }
    assert!(committed(&broker).iter().all(|offset| ![11, 21].contains(offset)));

    // The next transaction has an epoch of its own, so the late request cannot affect it.
    producer.begin().unwrap();
    producer.send_offsets("g", None, [("t", 0, 11)]).await.unwrap();
    producer.send_offsets("g", None, [("t", 0, 12)]).await.unwrap();
    producer.commit().await.unwrap();
    assert_eq!(committed(&broker)[committed(&broker).len() - 2..], [11, 12]);
}

#[tokio::test]
async fn a_list_of_transactional_ids_names_unavailable_coordinators() {
    let (first, client, _producer) = cluster().await;
    let second = first.join().await.unwrap();
    let admin = client.admin();
    first.inject(Api::ListTransactions, Fault::RefuseFirstPartition(ErrorCode::CorruptData));
    second.inject(Api::ListTransactions, Fault::Refuse(ErrorCode::UnsupportedApi));
    let list = admin.list_transactions().await.unwrap();
    let ids: Vec<_> = list.transactions.iter().map(|one| one.transactional_id.as_str()).collect();
    assert_eq!(ids, ["one"]);
    let codes: Vec<_> = list.unavailable.iter().map(|one| one.failure.code).collect();
    assert_eq!(codes, [ErrorCode::CorruptData]);
    let brokers: Vec<_> = list.unreachable.iter().map(|(broker, _)| *broker).collect();
    assert_eq!(brokers, [second.id()]);

    let list = admin.list_transactions().await.unwrap();
    assert!(list.unavailable.is_empty() && list.unreachable.is_empty());
}

/// As they are after the start of a broker.
#[tokio::test]
async fn a_list_waits_for_coordinators_that_are_loading() {
    let (broker, client, _producer) = cluster().await;
    let loading = Fault::RefuseFirstPartition(ErrorCode::CoordinatorLoading);
    broker.inject(Api::ListTransactions, loading);
    let list = client.admin().list_transactions().await.unwrap();
    assert!(list.unavailable.is_empty(), "{list:?}");
    assert_eq!(list.transactions.len(), 1);
}

#[tokio::test]
async fn lists_name_partitions_without_a_coordinator() {
    let (_broker, client, _producer) = cluster().await;
    let admin = client.admin();
    let complete = admin.list_groups().await.unwrap().unavailable;
    assert!(complete.is_empty(), "{complete:?}");
    for topic in ["__groups", "__transactions"] {
        admin.create_topic(NewTopic::new(topic).partitions(2)).await.unwrap();
    }
    // Both lists wait for the coordinators until then.
    let admin = admin.with_timeout(Duration::from_secs(3));
    let (groups, ids) = tokio::join!(admin.list_groups(), admin.list_transactions());
    let (groups, ids) = (groups.unwrap().unavailable, ids.unwrap().unavailable);
    let groups: Vec<_> = groups.iter().map(|one| one.partition.partition).collect();
    assert_eq!(groups, [0, 1]);
    let ids: Vec<_> = ids.iter().map(|one| one.partition.partition).collect();
    assert_eq!(ids, [0, 1]);
}

/// The cluster forgets an id that was not used for days. Its last user may continue unless another
/// process has started with the id.
#[tokio::test]
async fn a_forgotten_producer_is_fenced_only_if_another_process_has_begun() {
    let (broker, _client, mut producer) = cluster().await;
    let record = || ProducerRecord::to("t").partition(0).value("x");
    let forget = || {
        let forgotten = ErrorCode::InvalidProducerId;
        broker.inject(Api::Produce, Fault::RefuseFirstPartition(forgotten));
        broker.inject(Api::EndTransaction, Fault::Refuse(forgotten));
    };
    forget();
    producer.begin().unwrap();
    drop(producer.send(record()).await.unwrap());
    let error = producer.commit().await.unwrap_err();
    assert!(matches!(error, TransactionError::Unknown { .. }) && !error.is_fenced(), "{error}");
    producer.abort().await.unwrap();
    producer.begin().unwrap();
    drop(producer.send(record()).await.unwrap());
    producer.commit().await.unwrap();
    assert_eq!(broker.stored("t", 0).len(), 1);

    forget();
    broker.inject(Api::InitProducerId, Fault::Refuse(ErrorCode::ProducerFenced));
    producer.begin().unwrap();
    drop(producer.send(record()).await.unwrap());
    assert!(producer.commit().await.is_err());
    assert!(producer.abort().await.unwrap_err().is_fenced());
    assert!(producer.abort().await.unwrap_err().is_fenced(), "a fenced producer stays fenced");
    assert!(producer.begin().unwrap_err().is_fenced(), "a fenced producer stays fenced");
}

#[tokio::test]
async fn a_producer_renews_its_identity_after_a_long_idle_time() {
    let (broker, _client, mut producer) = cluster().await;
    let initialized = broker.requests(Api::InitProducerId);
    tokio::time::pause();
    tokio::time::advance(Duration::from_hours(8 * 24)).await;
    tokio::time::resume();
    let before = producer.identity();
    producer.begin().unwrap();
    for _ in 0..2 {
        drop(producer.send(ProducerRecord::to("t").partition(0).value("x")).await.unwrap());
    }
    assert_ne!(producer.identity(), before);
    producer.commit().await.unwrap();
    assert_eq!(broker.requests(Api::InitProducerId), initialized + 1);
    assert!(
        broker.stored("t", 0).iter().all(|batch| batch.header.producer_id > before.producer_id)
    );
}

#[tokio::test]
async fn a_consumer_returns_only_committed_records_by_default() {
    for transport in [Transport::Push, Transport::Fetch] {
        let (_broker, client, mut producer) = cluster().await;
        let record = |value: &'static str| ProducerRecord::to("t").partition(0).value(value);
        producer.begin().unwrap();
        producer.send(record("aborted")).await.unwrap().await.unwrap();
        producer.abort().await.unwrap();
        producer.begin().unwrap();
        producer.send(record("committed")).await.unwrap().await.unwrap();

        let config = ConsumerConfig { transport, ..ConsumerConfig::default() };
        let mut consumer = client.consumer(config);
        consumer.assign([("t", 0, Position::Earliest)]).await.unwrap();
        assert_eq!(consumer.end_offsets().await.unwrap(), [("t".into(), 0, 1)]);
        while consumer.position("t", 0) != Some(1) {
            assert!(consumer.poll(Duration::from_millis(10)).await.unwrap().is_empty());
        }
        producer.commit().await.unwrap();
        assert_eq!(consumer.next().await.unwrap().value.unwrap(), "committed");
    }
}
