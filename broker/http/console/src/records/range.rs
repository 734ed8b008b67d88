//! Reads the committed records in offset ranges of partitions.

use std::{collections::BTreeMap, time::Duration};

use axum::http::StatusCode;
use tidemark_client::{
    Client, ConsumedRecord, ConsumerConfig, Isolation, OutOfRange, Position, Transport,
    protocol::{Offset, PartitionIndex},
};
use tidemark_formats::newest;
use tokio::time::Instant;

use super::decode::{Decoding, Readable};
use crate::failure::Failure;

/// Parts of partitions to read.
pub(super) type Windows = newest::Windows<PartitionIndex>;

/// Longest wait for records in one request.
const WAIT: Duration = Duration::from_millis(200);
/// Longest time without progress. A quota can hold up a connection for five seconds.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Reads these windows, as far as their partitions go, and gives every record to `take`, those of one partition in their order.
/// It fails if a broker falls silent: a list that ended there would look complete.
pub(super) async fn read(
    client: &Client,
    topic: &str,
    windows: &Windows,
    decoding: &mut Decoding,
    mut take: impl FnMut(Readable),
) -> Result<(), Failure> {
    if windows.is_empty() {
        return Ok(());
    }
    let mut consumer = client.consumer(ConsumerConfig {
        transport: Transport::Fetch,
        isolation: Isolation::ReadCommitted,
        fetch_wait: WAIT,
        prefetch_bytes: 1 << 20,
        // Retention may overtake the reader.
        out_of_range: OutOfRange::Earliest,
        ..ConsumerConfig::default()
    });
    let starts = windows.iter().map(|(at, window)| (topic, *at, Position::Offset(window.start)));
    consumer.assign(starts).await?;
    // From behind its end the consumer would go on at the start, and read the whole partition.
    let ends = consumer.end_offsets().await?.into_iter();
    let mut ends: BTreeMap<_, _> =
        ends.map(|(_, at, end)| (at, end.min(windows[&at].end))).collect();
    let (mut left_before, mut moved_at) = (0, Instant::now());
    loop {
        let left = |at, end: Offset| {
            consumer.position(topic, at).map_or(0, |next| end.saturating_sub(next))
        };
        let read: Vec<_> = ends.extract_if(.., |at, end| left(*at, *end) == 0).collect();
        let left_now: u64 = ends.iter().map(|(at, end)| left(*at, *end)).sum();
        consumer.remove(read.into_iter().map(|(at, _)| (topic, at)));
        let Some(unread) = ends.keys().next() else { return Ok(()) };
        if std::mem::replace(&mut left_before, left_now) != left_now {
            moved_at = Instant::now();
        } else if moved_at.elapsed() >= SILENCE_MAX {
            let message = format!(
                "the leader of {topic}/{unread} has sent nothing for {SILENCE_MAX:?}; see `tidemark cluster health`, and try again"
            );
            return Err(Failure::new(StatusCode::GATEWAY_TIMEOUT, message));
        }
        for record in consumer.poll(WAIT).await? {
            if ends.get(&record.partition).is_some_and(|end| record.offset < *end) {
                take(decoding.decode(record).await);
            }
        }
    }
}

/// Reads the record with this offset.
pub(crate) async fn read_one(
    client: &Client,
    topic: &str,
    partition: PartitionIndex,
    offset: Offset,
) -> Result<ConsumedRecord, Failure> {
    let windows = Windows::from([(partition, offset..offset.saturating_add(1))]);
    let mut found = None;
    let take = |it: Readable| found = Some(it.record).filter(|it| it.offset == offset);
    read(client, topic, &windows, &mut Decoding::Off, take).await?;
    found.ok_or_else(|| {
        Failure::not_found(format!(
            "{topic}/{partition} has no committed record at offset {offset}"
        ))
    })
}
