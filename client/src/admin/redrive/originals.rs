//! Finds the records of dead letters in a topic that has another id than the letters name. A mirror's copy
//! has them at the same offsets, and a topic that was created again has other records there.

use std::collections::BTreeMap;

use tidemark_protocol::{Offset, PartitionIndex, TimestampMs, queue::DeadLetter};
use tokio::time::Instant;

use super::{
    RedriveError,
    letters::{POLL_WAIT, consumer, offsets},
};
use crate::{Admin, ConsumedRecord, OffsetSpec, Position};

/// A record may be dated this much later than its letter, because its producer has another clock.
const SKEW_MS: TimestampMs = 60_000;

/// The offsets at which a partition has the record that the letter for that offset has a copy of.
pub(super) async fn find(
    admin: &Admin,
    topic: &str,
    partition: PartitionIndex,
    mut letters: BTreeMap<Offset, &ConsumedRecord>,
) -> Result<Vec<Offset>, RedriveError> {
    let start = offsets(admin, topic, partition..partition + 1, OffsetSpec::Earliest).await?;
    let end = offsets(admin, topic, partition..partition + 1, OffsetSpec::Latest).await?;
    letters
        .retain(|offset, _| start.iter().zip(&end).any(|(from, to)| (from..to).contains(&offset)));
    let mut consumer = consumer(admin);
    let (mut found, mut deadline) = (Vec::new(), admin.deadline());
    while let Some(&next) = letters.keys().next() {
        if consumer.position(topic, partition) != Some(next) {
            consumer.assign([(topic, partition, Position::Offset(next))]).await?;
        }
        let mut records = consumer.poll(POLL_WAIT).await?;
        records.retain(|it| letters.get(&it.offset).is_some_and(|letter| is_copy(letter, it)));
        found.extend(records.iter().map(|record| record.offset));
        let position = consumer.position(topic, partition).unwrap_or(next);
        if position > next {
            (letters, deadline) = (letters.split_off(&position), admin.deadline());
        } else if Instant::now() >= deadline {
            return Err(RedriveError::TimedOut { topic: topic.to_owned(), partition });
        }
    }
    Ok(found)
}

fn is_copy(letter: &ConsumedRecord, record: &ConsumedRecord) -> bool {
    let [ours, theirs] =
        [letter, record].map(|it| it.headers.iter().filter(|it| !DeadLetter::is_own_header(it)));
    (&letter.key, &letter.value) == (&record.key, &record.value)
        && ours.eq(theirs)
        && record.timestamp_ms <= letter.timestamp_ms.saturating_add(SKEW_MS)
}
