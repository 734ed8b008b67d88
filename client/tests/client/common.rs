//! Shared test helpers: in-memory clusters and numbered records.

use std::{ops::Range, sync::Arc, time::Duration};

use tidemark_client::{Client, ClientConfig, NewTopic, Producer, ProducerRecord};
use tidemark_fake::FakeBroker;

/// A client that knows one broker and retries quickly.
pub(super) fn quick(broker: &FakeBroker) -> ClientConfig {
    ClientConfig {
        retry_backoff: Duration::from_millis(2),
        retry_backoff_max: Duration::from_millis(20),
        ..ClientConfig::new(broker.address())
    }
}

/// A timeout that expires only if a test [skips](skip) it, however slow the machine is.
pub(super) const LONG: Duration = Duration::from_mins(10);

/// Moves the clock ahead, once the condition holds.
pub(super) async fn skip(time: Duration, is_ready: impl Fn() -> bool) {
    while !is_ready() {
        tokio::task::yield_now().await;
    }
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

/// One broker and a topic `t`.
pub(super) async fn with_topic(partitions: u32) -> (FakeBroker, Client) {
    let broker = FakeBroker::start().await.unwrap();
    let client = Client::connect(quick(&broker)).await.unwrap();
    client.admin().create_topic(NewTopic::new("t").partitions(partitions)).await.unwrap();
    (broker, client)
}

/// Two brokers and a topic `t` of one partition. The first broker leads it and is the controller.
/// `config` makes the client's settings; it gets the first broker.
pub(super) async fn cluster(
    config: impl FnOnce(&FakeBroker) -> ClientConfig,
) -> (FakeBroker, FakeBroker, Client) {
    let first = FakeBroker::start().await.unwrap();
    let second = first.join().await.unwrap();
    let client = Client::connect(config(&first)).await.unwrap();
    client.admin().create_topic(NewTopic::new("t")).await.unwrap();
    (first, second, client)
}

/// Sends numbers to partition 0 of `t`, without waiting for their delivery.
pub(super) async fn send_numbers(producer: &Producer, numbers: Range<u32>) {
    let topic: Arc<str> = "t".into();
    for number in numbers {
        let record = ProducerRecord::to(topic.clone()).partition(0).value(number.to_string());
        drop(producer.send(record).await.unwrap());
    }
}

/// The numbers stored in partition 0 of `t`, in order.
pub(super) fn written(broker: &FakeBroker) -> Vec<u32> {
    let batches = broker.stored("t", 0);
    let records = batches.iter().flat_map(|batch| batch.records().unwrap());
    records.map(|record| number(&record.value.unwrap())).collect()
}

/// The number in a record's value.
pub(super) fn number(value: &[u8]) -> u32 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

/// The numbers of a range, to compare with.
pub(super) fn sequence(range: Range<u32>) -> Vec<u32> {
    range.collect()
}
