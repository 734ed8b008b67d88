//! Tests of the standalone consumer, over both transports.

use std::time::Duration;

use futures_util::StreamExt;
use tidemark_client::{
    Client, Compression, ConsumeError, ConsumedRecord, Consumer, ConsumerConfig, ErrorCode,
    NewTopic, OutOfRange, Position, ProducerConfig, ProducerRecord, Transport,
    protocol::message::Api,
};
use tidemark_fake::Fault;

use super::common::{self, sequence, with_topic};

const WAIT: Duration = Duration::from_secs(10);
const TRANSPORTS: [Transport; 2] = [Transport::Push, Transport::Fetch];

/// Writes numbers into a partition, ten to a batch, each with itself as timestamp.
async fn produce(client: &Client, partition: u32, numbers: std::ops::Range<u32>) {
    let config = ProducerConfig { compression: Compression::Lz4, ..ProducerConfig::default() };
    let producer = client.producer(config);
    let numbers: Vec<u32> = numbers.collect();
    for ten in numbers.chunks(10) {
        for number in ten {
            let record = ProducerRecord::to("t")
                .partition(partition)
                .timestamp_ms(i64::from(*number))
                .value(number.to_string());
            drop(producer.send(record).await.unwrap());
        }
        producer.flush().await.unwrap();
    }
    producer.close().await.unwrap();
}

fn consumer(client: &Client, transport: Transport) -> Consumer {
    let fetch_wait = Duration::from_millis(50);
    client.consumer(ConsumerConfig { transport, fetch_wait, ..ConsumerConfig::default() })
}

fn number(record: &ConsumedRecord) -> u32 {
    common::number(record.value.as_ref().unwrap())
}

/// Polls until it has `count` records.
async fn read(consumer: &mut Consumer, count: usize) -> Vec<u32> {
    let mut numbers = Vec::new();
    while numbers.len() < count {
        let records = consumer.poll(WAIT).await.unwrap();
        assert!(!records.is_empty(), "{} of {count} after {WAIT:?}", numbers.len());
        numbers.extend(records.iter().map(number));
    }
    numbers
}

#[tokio::test]
async fn each_record_comes_once_in_order_and_new_ones_follow() {
    for transport in TRANSPORTS {
        let (_broker, client) = with_topic(1).await;
        produce(&client, 0, 0..100).await;
        let mut consumer = consumer(&client, transport);
        consumer.assign([("t", 0, Position::Earliest)]).await.unwrap();
        assert_eq!(read(&mut consumer, 100).await, sequence(0..100));
        produce(&client, 0, 100..110).await;
        assert_eq!(read(&mut consumer, 10).await, sequence(100..110));
        assert_eq!(consumer.position("t", 0), Some(110));
        assert_eq!(consumer.lag("t", 0), Some(0));
        assert_eq!(consumer.end_offsets().await.unwrap(), [("t".into(), 0, 110)]);
        assert!(consumer.poll(Duration::from_millis(20)).await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn reading_starts_inside_a_batch_at_a_time_or_at_the_end() {
    for transport in TRANSPORTS {
        let (_broker, client) = with_topic(1).await;
        produce(&client, 0, 0..50).await;
        let mut consumer = consumer(&client, transport);
        consumer.assign([("t", 0, Position::Offset(23))]).await.unwrap();
        assert_eq!(read(&mut consumer, 27).await, sequence(23..50));
        consumer.seek("t", 0, Position::Timestamp(37)).await.unwrap();
        assert_eq!(read(&mut consumer, 13).await, sequence(37..50));
        consumer.seek("t", 0, Position::Latest).await.unwrap();
        produce(&client, 0, 50..60).await;
        assert_eq!(read(&mut consumer, 10).await, sequence(50..60));
        consumer.seek("t", 0, Position::Earliest).await.unwrap();
        assert_eq!(consumer.next().await.unwrap().offset, 0);
    }
}

#[tokio::test]
async fn a_paused_partition_returns_nothing_and_resumes_at_its_position() {
    for transport in TRANSPORTS {
        let (_broker, client) = with_topic(2).await;
        produce(&client, 0, 0..20).await;
        produce(&client, 1, 100..120).await;
        let mut consumer = consumer(&client, transport);
        consumer.assign_topic("t", Position::Earliest).await.unwrap();
        consumer.pause("t", 1).unwrap();
        assert_eq!(read(&mut consumer, 20).await, sequence(0..20));
        assert!(consumer.poll(Duration::from_millis(20)).await.unwrap().is_empty());
        consumer.resume("t", 1).unwrap();
        assert_eq!(read(&mut consumer, 20).await, sequence(100..120));
    }
}

#[tokio::test]
async fn broken_connections_and_a_restart_lose_and_repeat_no_records() {
    for transport in TRANSPORTS {
        let (mut broker, client) = with_topic(1).await;
        produce(&client, 0, 0..500).await;
        let config = ConsumerConfig {
            transport,
            poll_records_max: 7,
            prefetch_bytes: 400,
            response_bytes: 200,
            ..ConsumerConfig::default()
        };
        let mut consumer = client.consumer(config);
        consumer.assign([("t", 0, Position::Earliest)]).await.unwrap();
        let mut numbers = Vec::new();
        while numbers.len() < 500 {
            let before = numbers.len();
            numbers.extend(consumer.poll(WAIT).await.unwrap().iter().map(number));
            assert!(numbers.len() > before, "{before} records after {WAIT:?}");
            if before / 100 < numbers.len() / 100 {
                broker.break_connections();
            }
            if before < 250 && numbers.len() >= 250 {
                broker.stop().await;
                let polled = consumer.poll(Duration::from_millis(30)).await.unwrap();
                numbers.extend(polled.iter().map(number));
                broker.resume().unwrap();
            }
        }
        assert_eq!(numbers, sequence(0..500));
    }
}

#[tokio::test]
async fn a_consumer_finds_a_leader_that_has_moved() {
    for (transport, api) in [(Transport::Push, Api::Subscribe), (Transport::Fetch, Api::Fetch)] {
        let (broker, client) = with_topic(2).await;
        produce(&client, 0, 0..10).await;
        produce(&client, 1, 10..20).await;
        broker.inject(api, Fault::RefuseFirstPartition(ErrorCode::NotLeader));
        broker.inject(api, Fault::Refuse(ErrorCode::NotReady));
        broker.inject(api, Fault::BreakBefore);
        let mut consumer = consumer(&client, transport);
        consumer.assign_topic("t", Position::Earliest).await.unwrap();
        let mut numbers = read(&mut consumer, 20).await;
        numbers.sort_unstable();
        assert_eq!(numbers, sequence(0..20));
    }
}

#[tokio::test]
async fn an_offset_out_of_range_is_an_error_or_reset_as_configured() {
    for transport in TRANSPORTS {
        let (broker, client) = with_topic(1).await;
        produce(&client, 0, 0..50).await;
        broker.trim("t", 0, 20);
        for (out_of_range, first) in [
            (OutOfRange::Error, None),
            (OutOfRange::Earliest, Some(20)),
            (OutOfRange::Latest, Some(50)),
        ] {
            let config = ConsumerConfig { transport, out_of_range, ..ConsumerConfig::default() };
            let mut consumer = client.consumer(config);
            consumer.assign([("t", 0, Position::Offset(3))]).await.unwrap();
            match first {
                None => {
                    let error = consumer.poll(WAIT).await.unwrap_err();
                    assert!(
                        matches!(error, ConsumeError::OffsetOutOfRange { offset: 3, .. }),
                        "{error}"
                    );
                    consumer.seek("t", 0, Position::Earliest).await.unwrap();
                    assert_eq!(read(&mut consumer, 30).await, sequence(20..50));
                }
                Some(50) => {
                    let resetting = async {
                        while consumer.position("t", 0) != Some(50) {
                            let polled = consumer.poll(Duration::from_millis(20)).await;
                            assert!(polled.unwrap().is_empty());
                        }
                    };
                    tokio::time::timeout(WAIT, resetting).await.expect("the position is reset");
                }
                Some(first) => assert_eq!(consumer.poll(WAIT).await.unwrap()[0].offset, first),
            }
        }
    }
}

#[tokio::test]
async fn reading_ahead_stops_at_its_limit_until_records_are_taken() {
    let (_broker, client) = with_topic(1).await;
    produce(&client, 0, 0..1000).await;
    for transport in TRANSPORTS {
        let config = ConsumerConfig {
            transport,
            prefetch_bytes: 1000,
            response_bytes: 300,
            ..ConsumerConfig::default()
        };
        let mut consumer = client.consumer(config);
        consumer.assign([("t", 0, Position::Earliest)]).await.unwrap();
        assert_eq!(consumer.next().await.unwrap().offset, 0);
        // Gives the consumer time to read ahead too far.
        tokio::time::sleep(Duration::from_millis(50)).await;
        // Ten records take about 100 bytes, so the window holds some 150 records, with the batch
        // that exceeds it.
        let at_once = consumer.poll(Duration::ZERO).await.unwrap().len();
        assert!(at_once < 300, "{at_once} records were read ahead");
        assert_eq!(read(&mut consumer, 999 - at_once).await.last(), Some(&999));
    }
}

#[tokio::test]
async fn a_batch_comes_whole_with_the_position_inside_it() {
    let (_broker, client) = with_topic(1).await;
    produce(&client, 0, 0..30).await;
    let mut consumer = consumer(&client, Transport::Push);
    consumer.assign([("t", 0, Position::Offset(13))]).await.unwrap();
    let mut batches = Vec::new();
    while batches.len() < 2 {
        batches.extend(consumer.poll_batches(WAIT).await.unwrap());
    }
    let bounds: Vec<_> = batches
        .iter()
        .map(|b| (b.batch.header.base_offset, b.batch.header.next_offset(), b.position))
        .collect();
    assert_eq!(bounds, [(10, 20, 13), (20, 30, 20)]);
    assert_eq!(consumer.position("t", 0), Some(30));
}

#[tokio::test]
async fn a_stream_can_be_dropped_at_any_record() {
    let (_broker, client) = with_topic(1).await;
    produce(&client, 0, 0..20).await;
    let mut consumer = consumer(&client, Transport::Push);
    consumer.assign([("t", 0, Position::Earliest)]).await.unwrap();
    let first: Vec<u32> =
        consumer.stream().take(5).map(|record| number(&record.unwrap())).collect().await;
    assert_eq!(first, sequence(0..5));
    assert_eq!(read(&mut consumer, 15).await, sequence(5..20));
}

#[tokio::test]
async fn a_dropped_poll_loses_no_records() {
    for transport in TRANSPORTS {
        let (_broker, client) = with_topic(1).await;
        let mut consumer = consumer(&client, transport);
        consumer.assign([("t", 0, Position::Earliest)]).await.unwrap();
        let mut numbers = Vec::new();
        let polling = async {
            while numbers.len() < 200 {
                let polling = consumer.poll(WAIT);
                if let Ok(records) = tokio::time::timeout(Duration::from_micros(300), polling).await
                {
                    numbers.extend(records.unwrap().iter().map(number));
                }
            }
        };
        tokio::join!(produce(&client, 0, 0..200), polling);
        assert_eq!(numbers, sequence(0..200));
    }
}

#[tokio::test]
async fn wrong_assignments_fail_at_once() {
    let (_broker, client) = with_topic(1).await;
    let mut consumer = consumer(&client, Transport::Push);
    assert!(matches!(consumer.next().await, Err(ConsumeError::NothingAssigned)));
    let unknown = consumer.assign([("nope", 0, Position::Latest)]).await.unwrap_err();
    assert!(matches!(unknown, ConsumeError::UnknownTopic { .. }), "{unknown}");
    let unknown = consumer.assign([("t", 1, Position::Latest)]).await.unwrap_err();
    assert!(matches!(unknown, ConsumeError::UnknownPartition { partitions: 1, .. }), "{unknown}");
    consumer.assign([("nope", 0, Position::Offset(0))]).await.unwrap();
    let unknown = consumer.poll(WAIT).await.unwrap_err();
    assert!(matches!(unknown, ConsumeError::UnknownTopic { .. }), "{unknown}");
    let error = consumer.seek("t", 0, Position::Latest).await.unwrap_err();
    assert!(matches!(error, ConsumeError::NotAssigned { .. }), "{error}");
}

#[tokio::test]
async fn a_topic_that_was_created_again_is_not_read_from_the_old_position() {
    for transport in TRANSPORTS {
        for out_of_range in [OutOfRange::Error, OutOfRange::Earliest] {
            let (_broker, client) = with_topic(1).await;
            produce(&client, 0, 0..10).await;
            let config = ConsumerConfig { transport, out_of_range, ..ConsumerConfig::default() };
            let mut consumer = client.consumer(config);
            consumer.assign([("t", 0, Position::Earliest)]).await.unwrap();
            assert_eq!(read(&mut consumer, 10).await, sequence(0..10));
            client.admin().delete_topic("t", None).await.unwrap();
            client.admin().create_topic(NewTopic::new("t")).await.unwrap();
            produce(&client, 0, 100..130).await;
            if out_of_range == OutOfRange::Error {
                let error = consumer.next().await.unwrap_err();
                assert!(error.to_string().contains("created again"), "{error}");
                consumer.seek("t", 0, Position::Earliest).await.unwrap();
            }
            assert_eq!(read(&mut consumer, 30).await, sequence(100..130));
        }
    }
}

/// Polls for `max_wait` at a time until a poll returns something.
async fn poll_briefly(consumer: &mut Consumer, max_wait: Duration) -> Result<u32, ConsumeError> {
    let deadline = tokio::time::Instant::now() + WAIT;
    loop {
        if let Some(record) = consumer.poll(max_wait).await?.first() {
            return Ok(number(record));
        }
        assert!(tokio::time::Instant::now() < deadline, "no poll returns anything");
    }
}

/// The runtime has one thread, so the polls have to let the reader run.
#[tokio::test]
async fn polls_that_do_not_wait_get_records() {
    let (_broker, client) = with_topic(1).await;
    produce(&client, 0, 0..10).await;
    let mut consumer = consumer(&client, Transport::Push);
    consumer.assign([("t", 0, Position::Offset(3))]).await.unwrap();
    assert_eq!(poll_briefly(&mut consumer, Duration::ZERO).await.unwrap(), 3);
}

#[tokio::test]
async fn polls_that_are_shorter_than_a_round_trip_find_leaders_positions_and_errors() {
    let (broker, writer) = with_topic(1).await;
    produce(&writer, 0, 0..10).await;
    // It knows no topic yet.
    let client = Client::connect(common::quick(&broker)).await.unwrap();
    let (max_wait, round_trip) = (Duration::from_millis(1), Duration::from_millis(20));
    for api in [Api::Metadata, Api::ListOffsets, Api::DescribeTopic] {
        (0..10_000).for_each(|_| broker.inject(api, Fault::Delay(round_trip)));
    }
    let config = ConsumerConfig { out_of_range: OutOfRange::Earliest, ..ConsumerConfig::default() };
    let mut consumer = client.consumer(config);
    consumer.assign([("t", 0, Position::Offset(99))]).await.unwrap();
    assert_eq!(poll_briefly(&mut consumer, max_wait).await.unwrap(), 0);
    consumer.assign([("nope", 0, Position::Offset(0))]).await.unwrap();
    let error = poll_briefly(&mut consumer, max_wait).await.unwrap_err();
    assert!(matches!(error, ConsumeError::UnknownTopic { .. }), "{error}");
}
