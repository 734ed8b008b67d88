//! Tests of the idempotent producer under lost responses, leader changes and lost producer state.

use std::{collections::BTreeSet, time::Duration};

use tidemark_client::{
    Client, ErrorCode, NewTopic, ProducerConfig, ProducerRecord, protocol::message::Api,
};
use tidemark_fake::{FakeBroker, Fault};
use tokio::time::timeout;

use super::common::{self, quick, send_numbers, sequence, skip, written};

const SOON: Duration = Duration::from_secs(20);

async fn cluster() -> (FakeBroker, FakeBroker, Client) {
    common::cluster(quick).await
}

/// Producer id, epoch and first sequence number of each stored batch, in order.
fn batch_numbers(broker: &FakeBroker) -> Vec<(i64, i16, i32)> {
    let batches = broker.stored("t", 0);
    let header = batches.iter().map(|batch| batch.header);
    header.map(|it| (it.producer_id, it.producer_epoch, it.base_sequence)).collect()
}

#[tokio::test]
async fn lost_answers_and_connections_neither_lose_nor_repeat_records() {
    let (first, second, client) = cluster().await;
    let config = ProducerConfig { batch_bytes: 150, ..ProducerConfig::default() };
    let producer = client.producer(config);
    for round in 0..10 {
        first.inject(Api::Produce, Fault::Delay(Duration::from_millis(5)));
        for fault in [Fault::BreakAfter, Fault::BreakBefore, Fault::BreakAfter] {
            first.inject(Api::Produce, fault);
        }
        send_numbers(&producer, round * 20..round * 20 + 20).await;
    }
    timeout(SOON, producer.flush()).await.unwrap().unwrap();
    // The leader changes before it answers; the next one knows what was written.
    first.inject(Api::Produce, Fault::BreakAfter);
    send_numbers(&producer, 200..210).await;
    second.lead("t", 0);
    timeout(SOON, producer.close()).await.unwrap().unwrap();
    assert_eq!(written(&second), sequence(0..210));
    let (ids, epochs): (BTreeSet<_>, BTreeSet<_>) =
        batch_numbers(&second).into_iter().map(|(id, epoch, _)| (id, epoch)).unzip();
    assert_eq!((ids.len(), epochs), (1, BTreeSet::from([0])));
}

#[tokio::test]
async fn a_refused_batch_frees_its_sequence_numbers() {
    let (broker, _second, client) = cluster().await;
    let producer = client.producer(ProducerConfig::default());
    for code in [
        ErrorCode::NotEnoughReplicas,
        ErrorCode::InvalidBatch,
        ErrorCode::DamagedBatch,
        ErrorCode::DiskFull,
    ] {
        broker.inject(Api::Produce, Fault::RefuseFirstPartition(code));
        send_numbers(&producer, 7..8).await;
        // Fails where the refusal is final.
        drop(timeout(SOON, producer.flush()).await.unwrap());
    }
    producer.close().await.unwrap();
    assert_eq!(written(&broker), [7, 7, 7]);
    assert_eq!(batch_numbers(&broker), [(0, 0, 0), (0, 0, 1), (0, 0, 2)]);
}

#[tokio::test]
async fn after_an_unknown_outcome_counting_continues_or_starts_a_new_epoch() {
    let (broker, _second, client) = cluster().await;
    let (delivery_timeout, rest) = (Duration::from_secs(10), Duration::from_secs(5));
    let producer = client.producer(ProducerConfig { delivery_timeout, ..Default::default() });
    for (fault, number) in [
        (Fault::BreakBefore, 1),
        // Carried out, but answered after the delivery has timed out.
        (Fault::Delay(delivery_timeout + rest), 2),
        // Never carried out: the next sequence number leaves a gap.
        (Fault::Swallow, 3),
    ] {
        send_numbers(&producer, 0..1).await;
        producer.flush().await.unwrap();
        let is_known = matches!(fault, Fault::BreakBefore);
        broker.inject(Api::Produce, fault);
        let record = ProducerRecord::to("t").value(number.to_string());
        let sent = broker.requests(Api::Produce);
        let delivery = producer.send(record).await.unwrap();
        if !is_known {
            skip(delivery_timeout, || broker.requests(Api::Produce) > sent).await;
        }
        match timeout(SOON, delivery).await.unwrap() {
            Ok(_) => assert!(is_known),
            Err(error) => assert!(!is_known && error.is_indeterminate(), "{error}"),
        }
        skip(rest, || true).await;
        drop(producer.flush().await);
        if let 3 = number {
            // The producer would wait for the answer until the broker's timeout.
            broker.break_connections();
        }
    }
    send_numbers(&producer, 4..5).await;
    timeout(SOON, producer.close()).await.unwrap().unwrap();
    assert_eq!(written(&broker), [0, 1, 0, 2, 0, 4]);
    let last = *batch_numbers(&broker).last().unwrap();
    assert_eq!(last, (0, 1, 0), "counting starts again in another epoch");
}

#[tokio::test]
async fn a_record_that_may_be_written_is_not_sent_under_another_number() {
    let (broker, _second, client) = cluster().await;
    let producer = client.producer(ProducerConfig::default());
    send_numbers(&producer, 0..1).await;
    producer.flush().await.unwrap();
    // The first attempt is lost; the second one fails because the broker sees a gap.
    broker.inject(Api::Produce, Fault::BreakBefore);
    broker.inject(Api::Produce, Fault::RefuseFirstPartition(ErrorCode::OutOfOrderSequence));
    let delivery = producer.send(ProducerRecord::to("t").value("1")).await.unwrap();
    let error = timeout(SOON, delivery).await.unwrap().unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::OutOfOrderSequence));
    assert!(error.is_indeterminate(), "{error}");
    drop(producer.flush().await);
    // A record that was sent only once is retried in the next epoch.
    broker.inject(Api::Produce, Fault::RefuseFirstPartition(ErrorCode::OutOfOrderSequence));
    send_numbers(&producer, 2..3).await;
    timeout(SOON, producer.close()).await.unwrap().unwrap();
    assert_eq!(written(&broker), [0, 2]);
    assert_eq!(batch_numbers(&broker), [(0, 0, 0), (0, 2, 0)]);
}

#[tokio::test]
async fn records_wait_until_the_producer_has_an_identity() {
    let (broker, second, client) = cluster().await;
    for broker in [&broker, &second] {
        for _ in 0..20 {
            broker.inject(Api::InitProducerId, Fault::Refuse(ErrorCode::Timeout));
        }
    }
    let producer = client.producer(ProducerConfig::default());
    send_numbers(&producer, 0..10).await;
    timeout(SOON, producer.close()).await.unwrap().unwrap();
    assert_eq!(written(&broker), sequence(0..10));
    assert_eq!(broker.requests(Api::Produce), 1);
}

#[tokio::test]
async fn a_hanging_broker_does_not_keep_a_producer_from_starting() {
    let (first, second, client) = cluster().await;
    // Each broker hangs once, because either may be asked first.
    for (frozen, leader) in [(&first, &second), (&second, &first)] {
        leader.lead("t", 0);
        // The client knows the leader already; only the identity is missing.
        let known = client.producer(ProducerConfig { idempotent: false, ..Default::default() });
        send_numbers(&known, 0..1).await;
        timeout(SOON, known.close()).await.unwrap().unwrap();
        frozen.pause(true);
        let producer = client.producer(ProducerConfig::default());
        send_numbers(&producer, 1..2).await;
        let closed = timeout(Duration::from_secs(4), producer.close()).await;
        closed.expect("the other broker is asked soon").unwrap();
        frozen.pause(false);
    }
}

#[tokio::test]
async fn a_topic_created_again_gets_another_producer_identity() {
    let (broker, _second, client) = cluster().await;
    let producer = client.producer(ProducerConfig::default());
    send_numbers(&producer, 0..1).await;
    producer.flush().await.unwrap();
    client.admin().delete_topic("t", None).await.unwrap();
    let delivery = producer.send(ProducerRecord::to("t").value("1")).await.unwrap();
    timeout(SOON, delivery).await.unwrap().unwrap_err();
    drop(producer.flush().await);
    client.admin().create_topic(NewTopic::new("t")).await.unwrap();
    send_numbers(&producer, 2..3).await;
    timeout(SOON, producer.close()).await.unwrap().unwrap();
    assert_eq!(written(&broker), [2]);
    assert_eq!(batch_numbers(&broker), [(1, 0, 0)]);
}

#[tokio::test]
async fn without_idempotence_batches_are_not_numbered() {
    let (broker, _second, client) = cluster().await;
    let config = ProducerConfig { idempotent: false, ..ProducerConfig::default() };
    let producer = client.producer(config);
    send_numbers(&producer, 0..1).await;
    producer.close().await.unwrap();
    assert_eq!(batch_numbers(&broker), [(-1, -1, -1)]);
    assert_eq!(broker.requests(Api::InitProducerId), 0);
}
