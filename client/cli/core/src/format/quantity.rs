//! Parses and formats human-readable sizes, durations, counts and rates.
//!
//! JSON and YAML output uses plain numbers instead, with the unit in the field name.

use std::time::Duration;

pub use tidemark_formats::durations::{duration, period};
pub use tidemark_protocol::quantity::{bytes, count, counted};
use tidemark_protocol::{TimestampMs, ids::NO_TIMESTAMP, quantity};

/// Parses a size in bytes: `512`, `64k` or `64KiB` (times 1024), `64KB` (times 1000), up to `T`.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    quantity::parse_bytes(text)
        .ok_or_else(|| format!("`{text}` is not a size; write it like 512, 64KiB, 1.5MiB or 1GB"))
}

/// Parses a count: `1000`, `10k` (times 1000), `5M`, `1_000_000`.
pub fn parse_count(text: &str) -> Result<u64, String> {
    let problem = || format!("`{text}` is not a count; write it like 1000, 10k or 5M");
    let plain = text.replace('_', "");
    let (number, factor) = match plain.char_indices().last() {
        Some((at, 'k' | 'K')) => (&plain[..at], 1_000),
        Some((at, 'm' | 'M')) => (&plain[..at], 1_000_000),
        Some((at, 'g' | 'G')) => (&plain[..at], 1_000_000_000),
        _ => (plain.as_str(), 1_u64),
    };
    number.parse::<u64>().ok().and_then(|n| n.checked_mul(factor)).ok_or_else(problem)
}

/// Parses a duration: `500ms`, `30s`, `5m`, `1h30m`, `2d`, `1w`, `0`. Other numbers need a unit.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let ms = quantity::parse_duration_ms(text)
        .map_err(|cure| format!("`{text}` is not a duration; {cure}"))?;
    Ok(Duration::from_millis(ms))
}

/// RFC 3339 in UTC with milliseconds; empty for a missing timestamp.
pub fn timestamp(timestamp_ms: TimestampMs) -> String {
    match jiff::Timestamp::from_millisecond(timestamp_ms) {
        Ok(timestamp) if timestamp_ms != NO_TIMESTAMP => format!("{timestamp:.3}"),
        _ => String::new(),
    }
}

/// The distance to `now_ms`: `5m 2s ago`, or `in 3s` for the future.
pub fn ago(timestamp_ms: TimestampMs, now_ms: TimestampMs) -> String {
    let apart = Duration::from_millis(now_ms.abs_diff(timestamp_ms));
    if timestamp_ms > now_ms {
        format!("in {}", duration(apart))
    } else {
        format!("{} ago", duration(apart))
    }
}

/// The amount per second; safe for an elapsed time of 0.
#[expect(clippy::cast_precision_loss, reason = "a rate for a person or a report")]
pub fn per_second(amount: u64, elapsed: Duration) -> f64 {
    amount as f64 / elapsed.as_secs_f64().max(1e-9)
}

/// A rate as a count: `812,345`.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "rates are small and positive"
)]
pub fn rate(per_second: f64) -> String {
    count(per_second.round() as u64)
}

/// A rate in bytes, without its `/s`: `50.0 MiB`.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "rates are positive and far below what a u64 holds"
)]
pub fn bytes_of_rate(per_second: f64) -> String {
    bytes(per_second.round() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_in_binary_and_decimal_units() {
        assert_eq!(parse_bytes("512"), Ok(512));
        assert_eq!(parse_bytes("64k"), Ok(65_536));
        assert_eq!(parse_bytes("64KiB"), Ok(65_536));
        assert_eq!(parse_bytes("64KB"), Ok(64_000));
        assert_eq!(parse_bytes("1.5MiB"), Ok(1_572_864));
        for wrong in ["", "k", "-1", "1.2.3", "5 parsecs", "99999999999G", "1e3"] {
            assert!(parse_bytes(wrong).is_err(), "{wrong} was accepted");
        }
    }

    #[test]
    fn counts_are_read_with_decimal_suffixes() {
        assert_eq!(parse_count("10k"), Ok(10_000));
        assert_eq!(parse_count("1_000_000"), Ok(1_000_000));
        assert_eq!(parse_count("5M"), Ok(5_000_000));
        assert!(parse_count("many").is_err());
        assert!(parse_count("99999999999999G").is_err());
    }

    #[test]
    fn durations_add_up_their_units_and_demand_one() {
        assert_eq!(parse_duration("1h30m"), Ok(Duration::from_mins(90)));
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_duration("1w"), Ok(Duration::from_hours(168)));
        assert_eq!(parse_duration("0"), Ok(Duration::ZERO));
        for wrong in ["", "5", "h", "-1h", "1y", "1M", "99999999999999999w"] {
            assert!(parse_duration(wrong).is_err(), "{wrong} was accepted");
        }
    }

    #[test]
    fn durations_are_written_in_their_two_largest_units() {
        assert_eq!(duration(Duration::from_secs(90_061)), "1d 1h");
        assert_eq!(duration(Duration::from_millis(1_500)), "1.50s");
        assert_eq!(period(Duration::from_hours(168)), "7d");
        assert_eq!(period(Duration::from_hours(25)), "1d 1h");
    }

    #[test]
    fn times_are_written_in_utc_and_relative_to_now() {
        assert_eq!(timestamp(1_644_832_800_123), "2022-02-14T10:00:00.123Z");
        assert_eq!(timestamp(-1), "");
        assert_eq!(timestamp(-14_182_980_000), "1969-07-20T20:17:00.000Z");
        assert_eq!(ago(1_000, 61_000), "1m 0s ago");
        assert_eq!(ago(61_000, 1_000), "in 1m 0s");
    }
}
