//! Keeps retention and compaction from deleting the records that a restore has just brought back.

use tidemark_controller::{TopicConfig, settings};
use tidemark_protocol::{Failure, messages::TopicSettings};

/// What is known of a restored topic's age.
#[derive(Clone, Copy, Debug)]
pub(super) enum Age {
    /// The topic has its newest records, the last of which is this old.
    Newest(Option<i64>),
    /// The topic is restored to an earlier time.
    Past,
    /// The topic is restored to an earlier time, and its settings may be from another time than its
    /// records.
    PastWithOtherSettings,
}

/// Removes the limits that would delete the records again, and returns them as `NAME=VALUE`.
pub(super) fn suspend(age: Age, given: &mut TopicSettings) -> Result<Vec<String>, Failure> {
    let config = TopicConfig::new(&settings::understood(given), given)?;
    let deletes = config.cleanup_policy.delete;
    let compacts = config.cleanup_policy.compact;
    let is_past = !matches!(age, Age::Newest(_));
    let has_expired = |kept: &u64| matches!(age, Age::Newest(Some(ms)) if ms > kept.cast_signed());
    let is_unsure = compacts && matches!(age, Age::PastWithOtherSettings);
    // No record is older than this, and the maximum must not be below the minimum.
    let never = i64::MAX.to_string();
    let has_max = is_unsure && given.contains_key("max_compaction_lag_ms");
    let limits = [
        (
            "retention_ms",
            config.retention_ms.filter(|ms| deletes && (is_past || has_expired(ms))),
            "unlimited",
        ),
        ("retention_bytes", config.retention_bytes.filter(|_| deletes && is_past), "unlimited"),
        ("min_compaction_lag_ms", is_unsure.then_some(config.min_compaction_lag_ms), &never),
        ("max_compaction_lag_ms", has_max.then_some(config.max_compaction_lag_ms), &never),
    ];
    let mut suspended = Vec::new();
    for (name, limit, unlimited) in limits {
        if let Some(limit) = limit {
            given.insert(name.to_owned(), unlimited.to_owned());
            suspended.push(format!("{name}={limit}"));
        }
    }
    *given = settings::canonical(given)?;
    Ok(suspended)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suspended(age: Age, policy: &str) -> Vec<String> {
        let given = [
            ("cleanup_policy", policy),
            ("retention_ms", "5000"),
            ("max_compaction_lag_ms", "7000"),
        ];
        let mut given = given.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        suspend(age, &mut given).unwrap()
    }

    #[test]
    fn only_what_would_delete_restored_records_is_suspended() {
        assert!(suspended(Age::Newest(Some(5_000)), "delete").is_empty());
        assert_eq!(suspended(Age::Newest(Some(5_001)), "delete"), ["retention_ms=5000"]);
        assert_eq!(suspended(Age::PastWithOtherSettings, "delete"), ["retention_ms=5000"]);
        assert!(suspended(Age::Past, "compact").is_empty());
        let both = ["min_compaction_lag_ms=0", "max_compaction_lag_ms=7000"];
        assert_eq!(suspended(Age::PastWithOtherSettings, "compact"), both);
    }
}
