//! Numbers in topic settings. They may have the units of [`tidemark_protocol::quantity`].

use tidemark_protocol::quantity::{parse_bytes, parse_duration_ms};

use super::kind::Unit;

/// `None` if `text` is not a quantity of that unit.
pub(super) fn parse(text: &str, unit: Unit) -> Option<u64> {
    // No fractions: rounding `retention.ms=0.5` down to zero would delete the topic's records.
    if text.contains('.') {
        return None;
    }
    match unit {
        Unit::Bytes => parse_bytes(text),
        // As in Kafka, a plain number is in milliseconds.
        Unit::Milliseconds if text.bytes().all(|byte| byte.is_ascii_digit()) => text.parse().ok(),
        Unit::Milliseconds => parse_duration_ms(text).ok(),
        Unit::Count => text.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &str) -> Option<u64> {
        parse(text, Unit::Bytes)
    }

    fn milliseconds(text: &str) -> Option<u64> {
        parse(text, Unit::Milliseconds)
    }

    #[test]
    fn quantities_are_read_with_and_without_units() {
        assert_eq!(bytes("1048576"), Some(1 << 20));
        assert_eq!(bytes("64MiB"), Some(64 << 20));
        assert_eq!(bytes("64 mib"), Some(64 << 20));
        assert_eq!(bytes("1GB"), Some(1_000_000_000));
        assert_eq!(milliseconds("7d"), Some(604_800_000));
        assert_eq!(milliseconds("90s"), Some(90_000));
        assert_eq!(milliseconds("1h30m"), Some(5_400_000));
        assert_eq!(milliseconds("10min"), Some(600_000));
        assert_eq!(bytes("40M"), Some(40 << 20));
        assert_eq!(milliseconds("0"), Some(0));
    }

    #[test]
    fn invalid_quantities_are_refused() {
        for text in [
            "",
            "MiB",
            "-1",
            "1.5GiB",
            "12 parsecs",
            "0x10",
            "99999999999999999999",
            "17179869184TiB",
        ] {
            assert_eq!(bytes(text), None, "{text:?}");
        }
        for text in ["5MiB", "", "0.5", "0.5ms", "1h30", "1h-5m", "h1", "6M"] {
            assert_eq!(milliseconds(text), None, "{text:?}");
        }
    }
}
