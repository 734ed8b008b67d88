//! Asks the leaders of a topic which records it has.

use std::time::Duration;

use tidemark_client::{Admin, OffsetSpec};
use tidemark_protocol::{
    Offset, TimestampMs,
    ids::NO_TIMESTAMP,
    messages::{ListedOffset, TopicMetadata},
};

use super::Records;

/// Time limit of each request. What a leader has not told by then is unknown.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Retention ignores a timestamp that is further ahead.
const AHEAD_MS_MAX: i64 = 3_600_000;

/// The partitions that are not known to be empty.
pub(super) async fn records(admin: &Admin, topic: &TopicMetadata) -> Vec<Records> {
    let admin = admin.clone().with_timeout(TIMEOUT);
    let partitions: Vec<_> =
        (0..).zip(&topic.partitions).map(|(at, _)| (&topic.name, at)).collect();
    // The search skips transaction markers, but no record, not even one without a timestamp.
    let any_record = OffsetSpec::Timestamp(TimestampMs::MIN);
    let firsts: Vec<_> = partitions.iter().map(|(name, at)| (*name, *at, any_record)).collect();
    let (logs, firsts) =
        tokio::join!(admin.describe_replicas(&partitions), admin.list_offsets(&firsts));
    let mut logs = logs.unwrap_or_default().into_iter();
    let mut firsts = firsts.unwrap_or_default().into_iter();
    let now_ms = jiff::Timestamp::now().as_millisecond();
    let mut found = Vec::new();
    for partition in &topic.partitions {
        let first = firsts.next().and_then(Result::ok);
        match logs.next().and_then(Result::ok) {
            None => found.push(Records::default()),
            Some(log) if log.log_start_offset >= log.log_end_offset => {}
            Some(log)
                if first.as_ref().is_some_and(|first| is_no_record(first, log.log_end_offset)) => {}
            Some(log) => found.push(Records {
                age_ms: first.and_then(|first| age_ms(&first, now_ms)),
                size_bytes: log.offloaded_bytes.map(|bytes| bytes + log.size_bytes),
                is_in_sync: partition.isr.len() == partition.replicas.len(),
            }),
        }
    }
    found
}

/// Whether the search has reached the end of the log, which then has only transaction markers.
fn is_no_record(found: &ListedOffset, log_end_offset: Offset) -> bool {
    found.timestamp_ms == NO_TIMESTAMP && found.offset == log_end_offset
}

/// `None`: retention goes by the age of the record's file.
fn age_ms(record: &ListedOffset, now_ms: i64) -> Option<u64> {
    let is_dated = (0..=now_ms + AHEAD_MS_MAX).contains(&record.timestamp_ms);
    is_dated.then(|| u64::try_from(now_ms - record.timestamp_ms).unwrap_or(0))
}
