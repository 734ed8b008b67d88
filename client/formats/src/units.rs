//! Writes the values of settings in the units that people type. The brokers read each back exactly.

const TIME_UNITS: [(u64, &str); 4] =
    [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
const SIZE_UNITS: [(u64, &str); 4] =
    [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];

fn in_largest_unit(number: u64, units: [(u64, &str); 4]) -> String {
    let unit = units.into_iter().find(|(size, _)| number > 0 && number.is_multiple_of(*size));
    unit.map_or_else(|| number.to_string(), |(size, name)| format!("{}{name}", number / size))
}

/// `7d`, or plain milliseconds if no larger unit is exact.
pub fn time(ms: u64) -> String {
    in_largest_unit(ms, TIME_UNITS)
}

/// `5MiB`, or plain bytes if no larger unit is exact.
pub fn size(bytes: u64) -> String {
    in_largest_unit(bytes, SIZE_UNITS)
}

/// The stored value of a topic's setting. The settings that only Kafka has take plain numbers.
pub fn topic_setting(name: &str, value: &str) -> String {
    match value.parse() {
        Ok(ms) if name.ends_with("_ms") || name == "local.retention.ms" => time(ms),
        Ok(bytes) if name.ends_with("_bytes") || name == "local.retention.bytes" => size(bytes),
        _ => value.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::quantity::{parse_bytes, parse_duration_ms};

    use super::*;

    #[test]
    fn a_value_has_the_largest_unit_that_is_exact() {
        assert_eq!(topic_setting("retention_ms", "604800000"), "7d");
        assert_eq!(topic_setting("max_batch_bytes", "5242880"), "5MiB");
        for (name, value) in
            [("segment_ms", "1500"), ("retention_ms", "unlimited"), ("flush.ms", "1000")]
        {
            assert_eq!(topic_setting(name, value), value);
        }
        for number in [1_000, 90_000, 1 << 40, u64::MAX / 1_024_000 * 1_024_000] {
            assert_eq!(
                time(number).parse().ok().or(parse_duration_ms(&time(number)).ok()),
                Some(number)
            );
            assert_eq!(parse_bytes(&size(number)), Some(number));
        }
    }
}
