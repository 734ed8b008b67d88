//! Validates producers' timestamps against a topic's settings, or applies log append time.

use std::fmt;

use tidemark_controller::TopicConfig;
use tidemark_protocol::{
    TimestampMs,
    batch::{Batch, Record, TimestampType},
};
use tidemark_runtime::metrics::Protocol;

/// The place of a record among those of its partition in the request, and what is wrong with it.
pub(crate) type RefusedRecord = (u32, String);

/// Most records that a refusal names.
const REFUSED_RECORDS_MAX: usize = 1000;

/// How far ahead of the broker a record of Kafka's clients may be dated where the topic does not
/// say it, as with Kafka 4 (KIP-1030). Programs on the native protocol could date records freely
/// before there was this setting, and still can.
const KAFKA_AFTER_MAX_MS: u64 = 60 * 60 * 1000;

/// The timestamps that a topic accepts at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Times {
    now_ms: TimestampMs,
    set_by_broker: bool,
    earliest_ms: TimestampMs,
    latest_ms: TimestampMs,
}

impl Times {
    pub(super) fn accepted(config: &TopicConfig, protocol: Protocol, now_ms: TimestampMs) -> Self {
        let after_max_ms = config.timestamp_after_max_ms;
        let after_max_ms =
            after_max_ms.or((protocol == Protocol::Kafka).then_some(KAFKA_AFTER_MAX_MS));
        let span = |ms: u64| TimestampMs::try_from(ms).unwrap_or(TimestampMs::MAX);
        Self {
            now_ms,
            set_by_broker: config.timestamp_type == TimestampType::LogAppend,
            earliest_ms: now_ms.saturating_sub(span(config.timestamp_before_max_ms)),
            latest_ms: after_max_ms.map_or(TimestampMs::MAX, |ms| now_ms.saturating_add(span(ms))),
        }
    }

    /// The batch as it is to be appended, and the records that are not accepted.
    pub(super) fn apply(&self, batch: Batch) -> (Batch, Vec<RefusedRecord>) {
        if self.set_by_broker {
            return (batch.with_append_time(self.now_ms), Vec::new());
        }
        // The header has the largest timestamp. The records are read only where the smallest one
        // matters, too, and to say which of them are refused.
        let is_timely = batch.header.max_timestamp <= self.latest_ms;
        if is_timely && self.earliest_ms <= 0 {
            return (batch, Vec::new());
        }
        let accepted = self.earliest_ms..=self.latest_ms;
        let refused = records_that(&batch, |record| {
            // Without a timestamp a record is accepted.
            let is_untimely = record.timestamp_ms >= 0 && !accepted.contains(&record.timestamp_ms);
            is_untimely.then(|| format!("its timestamp, {}, is not {self}", record.timestamp_ms))
        });
        (batch, refused)
    }
}

impl fmt::Display for Times {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.earliest_ms, self.latest_ms) {
            (..=0, latest) => write!(out, "at most {latest}"),
            (earliest, TimestampMs::MAX) => write!(out, "at least {earliest}"),
            (earliest, latest) => write!(out, "from {earliest} to {latest}"),
        }
    }
}

/// The records that `problem` finds something wrong with. The batch was validated, so its records
/// decode.
pub(super) fn records_that(
    batch: &Batch,
    problem: impl Fn(&Record) -> Option<String>,
) -> Vec<RefusedRecord> {
    let records = batch.iter_records().into_iter().flatten().filter_map(Result::ok);
    let refused = (0..).zip(records).filter_map(|(at, record)| Some((at, problem(&record)?)));
    refused.take(REFUSED_RECORDS_MAX).collect()
}
