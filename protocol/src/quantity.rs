//! Parses sizes and durations, and formats sizes and counts. Broker settings, topic settings and
//! command-line flags all use this grammar, so a value means the same everywhere.
//!
//! A quantity is a decimal number and a unit, optionally separated by spaces. Units are
//! case-insensitive, except that `M` is no unit of time. Fractions are computed in integers and
//! rounded down.

use std::time::Duration;

/// A single letter is a binary unit, as in `dd` and Java's `-Xmx`.
const BYTE_UNITS: &[(&[&str], u64)] = &[
    (&["", "B"], 1),
    (&["K", "KiB"], 1 << 10),
    (&["M", "MiB"], 1 << 20),
    (&["G", "GiB"], 1 << 30),
    (&["T", "TiB"], 1 << 40),
    (&["KB"], 1_000),
    (&["MB"], 1_000_000),
    (&["GB"], 1_000_000_000),
    (&["TB"], 1_000_000_000_000),
];

const MILLISECOND_UNITS: &[(&[&str], u64)] = &[
    (&["ms"], 1),
    (&["s", "sec", "seconds"], 1_000),
    (&["m", "min", "minutes"], 60_000),
    (&["h", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
    (&["w"], 604_800_000),
];

/// Why a text is not a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// It is malformed, or overflows.
    #[error("write a number with a unit, such as 500ms, 30s, 5m, 1h30m, 2d or 1w")]
    Invalid,
    #[error(
        "the unit `M` can mean minutes or months; write minutes as `m`, and months in days, such as 180d"
    )]
    AmbiguousUnit,
}

/// A number and a unit at the start of a text.
struct Quantity<'a> {
    /// The product of both.
    value: u64,
    /// As it was written.
    unit: &'a str,
    rest: &'a str,
}

/// Parses a size in bytes: `4096`, `64k`, `1.5GiB`, `100MB`. `None` if it is malformed or overflows.
pub fn parse_bytes(text: &str) -> Option<u64> {
    let bytes = take_quantity(text.trim(), BYTE_UNITS)?;
    bytes.rest.is_empty().then_some(bytes.value)
}

/// Parses a duration in milliseconds: `250ms`, `1.5s`, `1h30m`, `7 days`. Every number needs a
/// unit, except a lone `0`.
pub fn parse_duration_ms(text: &str) -> Result<u64, DurationError> {
    let mut rest = text.trim();
    if rest == "0" {
        return Ok(0);
    }
    let mut total_ms = 0_u64;
    loop {
        let part = take_quantity(rest, MILLISECOND_UNITS).ok_or(DurationError::Invalid)?;
        if part.unit == "M" {
            return Err(DurationError::AmbiguousUnit);
        }
        total_ms = total_ms.checked_add(part.value).ok_or(DurationError::Invalid)?;
        if part.rest.is_empty() {
            return Ok(total_ms);
        }
        rest = part.rest.trim_start();
    }
}

fn take_quantity<'a>(text: &'a str, units: &[(&[&str], u64)]) -> Option<Quantity<'a>> {
    let (whole, rest) = split_while(text, char::is_ascii_digit);
    let (fraction, rest) =
        rest.strip_prefix('.').map_or(("", rest), |rest| split_while(rest, char::is_ascii_digit));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let (unit, rest) = split_while(rest.trim_start(), char::is_ascii_alphabetic);
    let &(_, scale) =
        units.iter().find(|(names, _)| names.iter().any(|name| name.eq_ignore_ascii_case(unit)))?;

    let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    // Horner's method from the last digit: exact for any number of digits, and always below `scale`.
    let digits = fraction.bytes().rev().map(|digit| u64::from(digit - b'0'));
    let fraction = digits.fold(0, |sum, digit| (digit * scale + sum) / 10);
    Some(Quantity { value: whole.checked_mul(scale)?.checked_add(fraction)?, unit, rest })
}

fn split_while(text: &str, matches: fn(&char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !matches(&c)).unwrap_or(text.len()))
}

/// A duration in whole milliseconds, as state machines count time. It saturates.
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Bytes in binary units, with three digits: `1.21 MiB`.
#[expect(clippy::cast_precision_loss, reason = "three digits are shown")]
pub fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    // 999.5 and more would be printed with four digits.
    while value >= 999.5 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    let decimals = if value >= 99.95 { 0 } else { usize::from(value < 9.995) + 1 };
    format!("{value:.decimals$} {}", UNITS[unit])
}

/// A count with thousands separators: `1,234,567`.
pub fn count(count: u64) -> String {
    let digits = count.to_string();
    let mut grouped = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.char_indices() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

/// `1 record`, `2 records`.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn quantities_are_written_with_three_digits_and_grouped_thousands() {
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1024), "1.00 KiB");
        assert_eq!(bytes(1_268_776), "1.21 MiB");
        assert_eq!(bytes(12 << 20), "12.0 MiB");
        assert_eq!(bytes(1023 << 20), "1.00 GiB");
        assert_eq!(count(0), "0");
        assert_eq!(count(999), "999");
        assert_eq!(count(1_234_567), "1,234,567");
        assert_eq!(counted(1, "record"), "1 record");
    }

    #[test]
    fn sizes_have_binary_and_decimal_units() {
        for (text, bytes) in [
            ("0", 0),
            ("7B", 7),
            ("64k", 64 << 10),
            (" 64 mib ", 64 << 20),
            ("2T", 2 << 40),
            ("100MB", 100_000_000),
            ("1.5GiB", 3 << 29),
            (".5MiB", 1 << 19),
            ("1.", 1),
            ("4.1MB", 4_100_000),
            ("0.99999999999999999999999KB", 999),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(parse_bytes(text), Some(bytes), "{text:?}");
        }
        for text in ["", ".", "MiB", "-1", "+1", "1.2.3", "1e3", "0x10", "1M 1K", "16777216TiB"] {
            assert_eq!(parse_bytes(text), None, "{text:?}");
        }
    }

    #[test]
    fn durations_add_up_their_parts_and_need_units() {
        for (text, ms) in [
            ("0", 0),
            ("250ms", 250),
            ("1.5s", 1_500),
            ("1h30m", 5_400_000),
            ("1H 30 min", 5_400_000),
            ("7 days", 604_800_000),
            ("2w", 1_209_600_000),
        ] {
            assert_eq!(parse_duration_ms(text), Ok(ms), "{text:?}");
        }
        for text in ["", "5", "s", "1h30", "h1", "1h-5m", "5MiB", "1y", "99999999999999999w"] {
            assert_eq!(parse_duration_ms(text), Err(DurationError::Invalid), "{text:?}");
        }
        assert_eq!(parse_duration_ms("18446744073709551615ms 1ms"), Err(DurationError::Invalid));
    }

    #[test]
    fn a_unit_that_can_mean_months_is_refused() {
        for text in ["6M", "6 M", "1.5M", "1H30M", "1M2d"] {
            assert_eq!(parse_duration_ms(text), Err(DurationError::AmbiguousUnit), "{text:?}");
        }
        assert_eq!(parse_duration_ms("6Min 5MS"), Ok(360_005));
    }

    proptest! {
        #[test]
        fn fractions_are_exact(whole in 0..1_u64 << 20, billionths in 0..1_000_000_000_u64) {
            let exact = (u128::from(whole * 1_000_000_000 + billionths) << 40) / 1_000_000_000;
            let parsed = parse_bytes(&format!("{whole}.{billionths:09}TiB"));
            prop_assert_eq!(parsed.map(u128::from), Some(exact));
        }

        #[test]
        fn only_text_with_a_digit_is_accepted(text in r"([0-9]{1,21}|[. kKmMsShdiB]|\PC){0,6}") {
            let is_accepted = parse_bytes(&text).or(parse_duration_ms(&text).ok()).is_some();
            prop_assert!(!is_accepted || text.contains(|c: char| c.is_ascii_digit()));
        }
    }
}
