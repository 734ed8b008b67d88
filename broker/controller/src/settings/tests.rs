//! Tests of the accepted, stored and effective values of settings.

use super::*;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

fn settings(pairs: &[(&str, &str)]) -> TopicSettings {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn every_default_is_valid_and_canonical() {
    for setting in SETTINGS.iter().chain(WITHOUT_EFFECT).chain(FORMER) {
        assert_eq!(setting.canonical(setting.default).unwrap(), setting.default, "{setting:?}");
        assert_eq!(setting.kind.in_force(setting.default), setting.default, "{setting:?}");
        assert!(!setting.doc.contains("  "), "{}", setting.name);
    }
    let config = TopicConfig::default();
    assert_eq!(config.retention_ms, Some(7 * DAY_MS));
    assert_eq!(config.retention_bytes, None);
    assert_eq!(config.cleanup_policy, CleanupPolicy { delete: true, compact: false });
    assert_eq!(config.durability, TopicDurability::Disk);
    assert!(!config.unclean_leader_election);
    assert_eq!((config.timestamp_after_max_ms, config.min_dirty_ppm), (None, 500_000));
}

#[test]
fn what_the_first_release_lacks_is_read_from_what_was_given() {
    let given = settings(&[
        ("message.timestamp.type", "logappendtime"),
        ("message.timestamp.after.max.ms", "9223372036854775807"),
        ("max.compaction.lag.ms", "1d"),
        ("min.cleanable.dirty.ratio", "0.01"),
    ]);
    let given = canonical(&given).unwrap();
    let settings = understood(&given);
    assert_eq!(settings, TopicSettings::new());
    let mut newer = given.clone();
    newer.insert("from.a.later.release".to_owned(), "1".to_owned());
    let config = TopicConfig::new(&settings, &newer).unwrap();
    assert_eq!(config.timestamp_type, TimestampType::LogAppend);
    assert_eq!(config.timestamp_after_max_ms, Some(i64::MAX as u64));
    assert_eq!((config.max_compaction_lag_ms, config.min_dirty_ppm), (DAY_MS, 10_000));
}

/// `LogConfig.getMessageTimestampBeforeMaxMs` and its twin in Kafka 3.9.
#[test]
fn the_former_bound_of_dates_holds_both_ways_where_the_newer_ones_set_none() {
    let (before, after, both) = (
        "message.timestamp.before.max.ms",
        "message.timestamp.after.max.ms",
        "message.timestamp.difference.max.ms",
    );
    let (longest, none) = ("9223372036854775807", i64::MAX as u64);
    let bounds = |given: &[(&str, &str)]| {
        let given = canonical(&settings(given)).unwrap();
        let config = TopicConfig::new(&TopicSettings::new(), &given).unwrap();
        (config.timestamp_before_max_ms, config.timestamp_after_max_ms)
    };
    assert_eq!(bounds(&[]), (none, None));
    assert_eq!(bounds(&[(both, "1000")]), (1000, Some(1000)));
    assert_eq!(bounds(&[(both, longest)]), (none, Some(none)));
    assert_eq!(bounds(&[(both, "1000"), (after, "5")]), (1000, Some(5)));
    assert_eq!(bounds(&[(both, "1000"), (before, "5")]), (5, Some(1000)));
    assert_eq!(bounds(&[(both, "1000"), (before, longest)]), (1000, Some(1000)));
    assert_eq!(bounds(&[(after, longest)]), (none, Some(none)));
}

#[test]
fn records_cannot_have_to_be_compacted_before_they_may_be() {
    let lags = |min, max| {
        let written = settings(&[("min.compaction.lag.ms", min), ("max.compaction.lag.ms", max)]);
        check_together(&canonical(&written).unwrap())
    };
    assert!(lags("10", "5").unwrap_err().message.contains("(5 ms) must not be less"));
    assert_eq!(lags("10", "10"), Ok(()));
}

/// `LogConfig.configNames()` of Kafka 4.4, without the internal ones.
#[test]
fn every_setting_of_kafkas_topics_is_known() {
    let all = SETTINGS.iter().chain(BUCKET).chain(WITHOUT_EFFECT);
    assert_eq!(all.filter(|setting| !setting.kafka.is_empty()).count(), 37);
}

#[test]
fn values_are_kept_in_canonical_form() {
    for (name, written, stored) in [
        ("segment_bytes", "64MiB", "67108864"),
        ("segment.bytes", " 67108864 ", "67108864"),
        ("retention_ms", "1h", "3600000"),
        ("retention.ms", "-1", "unlimited"),
        ("retention_bytes", "unlimited", "unlimited"),
        ("retention.bytes", "-7", "unlimited"),
        ("max.message.bytes", "1MiB", "1048576"),
        ("max_message_bytes", "1MiB", "1048576"),
        ("max.batch.bytes", "1MiB", "1048576"),
        ("cleanup_policy", "delete, compact", "delete,compact"),
        ("cleanup_policy", "Compact", "compact"),
        ("unclean_leader_election", "TRUE", "true"),
        ("min_insync_replicas", "02", "2"),
        ("min.cleanable.dirty.ratio", "1", "1.0"),
        ("leader.replication.throttled.replicas", "0:1,1:2", "0:1,1:2"),
    ] {
        let kept = canonical(&settings(&[(name, written)])).unwrap();
        assert_eq!(kept, settings(&[(find(name).unwrap().name, stored)]), "{written:?}");
        assert_eq!(canonical(&kept).unwrap(), kept, "{written:?}");
    }
}

#[test]
fn an_invalid_value_is_refused_by_the_name_that_was_written() {
    for (name, value, hint) in [
        ("retention_msec", "1", "Did you mean \"retention_ms\"?"),
        ("zzz", "1", "unknown topic setting \"zzz\"."),
        ("", "1", "unknown topic setting \"\"."),
        ("segment_bytes", "-1", "a size from"),
        ("segment.ms", "0", "segment.ms cannot be \"0\""),
        ("retention_ms", "soon", "retention_ms cannot be \"soon\""),
        ("retention.ms", "soon", "retention.ms cannot be \"soon\""),
        ("retention.ms", "-2", "as in 90s or 7d"),
        ("cleanup_policy", "shred", "delete, compact or compact,delete"),
        ("cleanup_policy", "", "delete, compact or"),
        ("durability", "maybe", "disk or memory"),
        ("min_insync_replicas", "0", "from 1 to"),
        ("max_batch_bytes", "3GiB", "2147483647"),
        ("min.cleanable.dirty.ratio", "1.5", "from 0 to 1"),
        ("min.cleanable.dirty.ratio", "NaN", "from 0 to 1"),
        ("remote.storage.enable", "maybe", "false or true"),
        ("leader.replication.throttled.replicas", "x", "partition:broker"),
    ] {
        let failure = canonical(&settings(&[(name, value)])).expect_err(name);
        assert_eq!(failure.code, ErrorCode::InvalidConfig);
        assert!(failure.message.contains(hint), "{} lacks {hint:?}", failure.message);
    }
}

/// Programs send what Kafka takes, however little sense it makes: Debezium the longest `long`,
/// tutorials a tenth of a second.
#[test]
fn of_odd_numbers_the_nearest_that_makes_sense_is_in_force() {
    for (name, written, in_force) in [
        ("retention_ms", "9223372036854775807", "unlimited"),
        ("retention_ms", "0", "1"),
        ("retention_bytes", "9223372036854775807", "9223372036854775807"),
        ("segment_ms", "9223372036854775807", "3153600000000"),
        ("segment_ms", "100", "1000"),
        ("delete_retention_ms", "9223372036854775807", "3153600000000"),
        ("min_compaction_lag_ms", "9223372036854775807", "3153600000000"),
        ("min_insync_replicas", "100", "32"),
        ("max_batch_bytes", "52428800", "33554432"),
        ("max_batch_bytes", "0", "1024"),
        ("cleanup_policy", "delete,compact", "compact,delete"),
    ] {
        let written = settings(&[(name, written)]);
        let kept = canonical(&written).unwrap();
        assert_eq!(kept, written, "as it was given");
        let understood = understood(&kept);
        assert_eq!(understood, settings(&[(name, in_force)]));
        TopicConfig::new(&understood, &kept).unwrap();
    }
}

#[test]
fn a_segment_holds_a_batch_at_least() {
    let in_force = |pairs: &[_]| understood(&canonical(&settings(pairs)).unwrap());
    let small = ("segment_bytes", "16384");
    assert_eq!(in_force(&[small])["segment_bytes"], "1048576", "the default of batches");
    assert_eq!(in_force(&[small, ("max_batch_bytes", "1024")])["segment_bytes"], "65536");
    let large = [("max_batch_bytes", "32MiB"), ("segment_bytes", "2MiB")];
    assert_eq!(in_force(&large)["segment_bytes"], "33554432");
}

#[test]
fn a_topic_without_cleanup_policy_keeps_everything() {
    let given = settings(&[("cleanup_policy", "none"), ("retention_ms", "5")]);
    let config = TopicConfig::new(&understood(&given), &given).unwrap();
    assert_eq!((config.retention_ms, config.retention_bytes), (None, None));
    assert!(!config.cleanup_policy.compact);
}

/// A node of the first release writes only what is in force.
#[test]
fn what_was_given_outlives_a_change_by_an_older_node() {
    let given = settings(&[
        ("retention_ms", "9223372036854775807"),
        ("segment_ms", "100"),
        ("compression.type", "zstd"),
    ]);
    let before = understood(&given);
    let mut after = before.clone();
    after.remove("segment_ms");
    after.insert("durability".to_owned(), "memory".to_owned());
    let expected = settings(&[
        ("retention_ms", "9223372036854775807"),
        ("durability", "memory"),
        ("compression.type", "zstd"),
    ]);
    assert_eq!(crate::old_data::given_after_change(&before, &given, &after), expected);
}

#[test]
fn describe_lists_every_setting_with_its_source() {
    let given = settings(&[("durability", "memory"), ("compression.type", "zstd")]);
    let described = describe(&shown(&understood(&given), &given));
    assert_eq!(described.len(), SETTINGS.len() + 1);
    for value in described {
        let own = given.contains_key(&value.name);
        assert_eq!(value.source, if own { "topic" } else { "default" });
        assert_eq!(value.value == value.default, !own);
    }
}

/// The first release stops at a record with a setting or value that it does not take.
#[test]
fn the_first_release_takes_all_that_is_in_force() {
    const SPAN_MS_MAX: u64 = 36_500 * DAY_MS;
    let takes = |name: &str, value: &str| {
        let within = |min, max| value.parse::<u64>().is_ok_and(|n| (min..=max).contains(&n));
        match name {
            "retention_ms" => value == "unlimited" || within(1, SPAN_MS_MAX),
            "retention_bytes" => value == "unlimited" || within(0, i64::MAX as u64),
            "cleanup_policy" => ["delete", "compact", "compact,delete"].contains(&value),
            "durability" => ["disk", "memory"].contains(&value),
            "min_insync_replicas" => within(1, 32),
            "max_batch_bytes" => within(1 << 10, 32 << 20),
            "segment_bytes" => within(64 << 10, 1 << 31),
            "segment_ms" => within(1_000, SPAN_MS_MAX),
            "delete_retention_ms" | "min_compaction_lag_ms" => within(0, SPAN_MS_MAX),
            "unclean_leader_election" => ["false", "true"].contains(&value),
            _ => false,
        }
    };
    let values = [
        "-1",
        "0",
        "1",
        "100",
        "2147483647",
        "2147483648",
        "9223372036854775807",
        "unlimited",
        "none",
        "delete,compact",
        "compact,compact",
        "memory",
        "TRUE",
        "LogAppendTime",
        "0.1",
    ];
    let mut taken = 0;
    for setting in SETTINGS.iter().chain(WITHOUT_EFFECT) {
        for value in values {
            let Ok(given) = canonical(&settings(&[(setting.name, value)])) else { continue };
            let settings = understood(&given);
            assert!(settings.iter().all(|(name, value)| takes(name, value)), "{given:?}");
            let batch =
                settings.get("max_batch_bytes").map_or(1_u64 << 20, |it| it.parse().unwrap());
            let segment =
                settings.get("segment_bytes").map_or(1_u64 << 28, |it| it.parse().unwrap());
            assert!(batch <= segment, "{given:?}");
            taken += 1;
        }
    }
    assert!(taken > 100, "only {taken} were taken");
}
