//! Validates producers' timestamps against a topic's settings, or applies log append time.

use std::fmt;

use tidemark_controller::TopicConfig;
use tidemark_protocol::{
    TimestampMs,
    batch::{Batch, Record, TimestampType},
    ids::NO_TIMESTAMP,
};
use tidemark_runtime::{clock::Clock, metrics::Protocol};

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
    /// The time that replaces the producer's, if the topic asks for that.
    append_time: Option<TimestampMs>,
    earliest_ms: TimestampMs,
    latest_ms: TimestampMs,
}

impl Times {
    /// A timestamp is refused only if both the system clock and the cluster's agreed time refuse it. The
    /// latter is behind for a moment after a suspend.
    pub(super) fn accepted(config: &TopicConfig, protocol: Protocol, clock: &Clock) -> Self {
        let after_max_ms = config.timestamp_after_max_ms;
        let after_max_ms =
            after_max_ms.or((protocol == Protocol::Kafka).then_some(KAFKA_AFTER_MAX_MS));
        let system_ms = clock.system_ms();
        let agreed_ms = clock.agreed_ms().unwrap_or(system_ms);
        let earliest_ms = match TimestampMs::try_from(config.timestamp_before_max_ms) {
            Ok(TimestampMs::MAX) | Err(_) => TimestampMs::MIN,
            Ok(ms) => system_ms.min(agreed_ms).saturating_sub(ms),
        };
        let after = |ms| system_ms.max(agreed_ms).saturating_add_unsigned(ms);
        let is_stamped = config.timestamp_type == TimestampType::LogAppend;
        Self {
            append_time: is_stamped.then(|| clock.append_ms()),
            earliest_ms,
            latest_ms: after_max_ms.map_or(TimestampMs::MAX, after),
        }
    }

    /// The batch as it is to be appended, and the records that are not accepted.
    pub(super) fn apply(&self, batch: Batch) -> (Batch, Vec<RefusedRecord>) {
        if let Some(append_ms) = self.append_time {
            return (batch.with_append_time(append_ms), Vec::new());
        }
        // The header has the largest timestamp. The records are read only where the smallest one
        // matters, too, and to say which of them are refused.
        let is_timely = batch.header.max_timestamp <= self.latest_ms;
        if is_timely && self.earliest_ms == TimestampMs::MIN {
            return (batch, Vec::new());
        }
        let accepted = self.earliest_ms..=self.latest_ms;
        let refused = records_that(&batch, |record| {
            // Without a timestamp a record is accepted.
            let is_untimely =
                record.timestamp_ms != NO_TIMESTAMP && !accepted.contains(&record.timestamp_ms);
            is_untimely.then(|| format!("its timestamp, {}, is not {self}", record.timestamp_ms))
        });
        (batch, refused)
    }
}

impl fmt::Display for Times {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.earliest_ms, self.latest_ms) {
            (TimestampMs::MIN, latest) => write!(out, "at most {latest}"),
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tidemark_protocol::batch::{BatchBuilder, Compression};
    use tidemark_runtime::clock::ManualClock;

    use super::*;

    const HOUR_MS: TimestampMs = 3_600_000;

    fn accepts(times: Times, timestamp_ms: TimestampMs) -> bool {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(timestamp_ms, None, Some(b"v"), &[]);
        times.apply(Batch::parse(&mut builder.build().unwrap()).unwrap()).1.is_empty()
    }

    #[test]
    fn a_record_is_refused_only_if_both_clocks_refuse_it() {
        let hands = Arc::new(ManualClock::default());
        let clock = Clock::with_hands(Arc::clone(&hands));
        clock.set_agreed(Some(100 * HOUR_MS));
        // The machine was suspended for two hours.
        hands.set(0, 102 * HOUR_MS);
        let unlimited = TopicConfig::default();
        assert!(accepts(Times::accepted(&unlimited, Protocol::Kafka, &clock), -5 * HOUR_MS));
        let config = TopicConfig { timestamp_before_max_ms: 3_600_000, ..unlimited };
        let times = Times::accepted(&config, Protocol::Kafka, &clock);
        let accepted = [-5, 98, 100, 102, 104].map(|hour| accepts(times, hour * HOUR_MS));
        assert_eq!(accepted, [false, false, true, true, false]);
    }
}
