//! Which topic settings a copy takes from its source.

use tidemark_protocol::{
    Failure, messages::TopicSettings, queue::ACCEPTS_DEAD_LETTERS, topic_settings::is_carried,
};

use crate::settings::{self, COPY_TO_BUCKET, NONE, SCHEMAS, SETTINGS, Setting};

/// Kafka's bound on timestamps in both directions, and the two settings that replace it since 3.6.
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const TIMESTAMP_BOUNDS: [&str; 2] =
    ["message.timestamp.before.max.ms", "message.timestamp.after.max.ms"];

/// Kafka's broker settings in other units, in order of precedence, with the setting in milliseconds that
/// overrides them.
const IN_OTHER_UNITS: [(&str, i64, &str); 3] = [
    ("log.retention.minutes", 60_000, "log.retention.ms"),
    ("log.retention.hours", 3_600_000, "log.retention.ms"),
    ("log.roll.hours", 3_600_000, "log.roll.ms"),
];

/// A setting as the source describes it: Kafka's name, the value, and whether that is the default.
pub type SourceSetting<'a> = (&'a str, &'a str, bool);

/// Whether a copy takes this setting from its source. Those of replication are each cluster's own.
pub fn is_mirrored_setting(name: &str) -> bool {
    is_carried(name)
        && SETTINGS.iter().any(|setting| setting.name == name && !setting.kafka.is_empty())
}

/// Whether a copy takes this setting only from a source that has it. Otherwise it can be set here.
fn is_optional(name: &str) -> bool {
    name == ACCEPTS_DEAD_LETTERS || SCHEMAS.iter().any(|setting| setting.name == name)
}

/// The names of all settings that a mirror changes.
pub(super) fn followed() -> impl Iterator<Item = &'static str> {
    let mirrored = SETTINGS.iter().filter(|it| is_mirrored_setting(it.name)).chain(SCHEMAS);
    mirrored.map(|it| it.name).chain([ACCEPTS_DEAD_LETTERS])
}

/// The settings for a copy, as far as they differ from the defaults here, which are not all Kafka's.
/// `local` has those of the existing copy.
pub fn settings_of_copy(
    source: &[SourceSetting<'_>],
    local: Option<&TopicSettings>,
) -> Result<TopicSettings, Failure> {
    let find = |wanted: &str| source.iter().find(|(name, ..)| *name == wanted);
    // Tidemark describes its validation settings only while they are set.
    let is_tidemark = find("durability").is_some();
    let kept = local.into_iter().flatten().filter(|(name, _)| is_optional(name) && !is_tidemark);
    let mut given: TopicSettings = kept.map(|(name, it)| (name.clone(), it.clone())).collect();
    let mut set = |setting: &Setting, value: &str| {
        let value = setting.canonical(if value.is_empty() { NONE } else { value })?;
        if value == setting.default {
            given.remove(setting.name);
        } else {
            given.insert(setting.name.to_owned(), value);
        }
        Ok::<_, Failure>(())
    };
    for (name, value, _) in source {
        let is_followed = |it: &&Setting| is_mirrored_setting(it.name) || is_optional(it.name);
        // A new copy is excluded from the bucket like its source. After that, the setting is the copy's own.
        let is_initial = |it: &&Setting| local.is_none() && it.name == COPY_TO_BUCKET;
        let is_taken = |it: &&Setting| is_followed(it) || is_initial(it);
        if let Some(setting) = settings::find(name).ok().filter(is_taken) {
            set(setting, value)?;
        }
    }
    if let Some((_, difference, _)) = find(TIMESTAMP_DIFFERENCE) {
        for name in TIMESTAMP_BOUNDS {
            let is_unset = |(_, value, is_default): &SourceSetting<'_>| {
                *is_default || value.parse() == Ok(i64::MAX)
            };
            if find(name).is_none_or(is_unset) {
                set(settings::find(name)?, difference)?;
            }
        }
    }
    Ok(given)
}

/// The topic defaults that a source's broker sets, as far as copies follow them and they differ from the
/// built-in ones here.
pub fn defaults_of_source(broker: &[SourceSetting<'_>]) -> Result<TopicSettings, Failure> {
    let set = |wanted: &str| {
        let found = broker.iter().find(|(name, _, is_default)| *name == wanted && !is_default);
        found.map(|(_, value, _)| *value)
    };
    let mut defaults = TopicSettings::new();
    for setting in SETTINGS.iter().filter(|it| is_mirrored_setting(it.name)) {
        let mut others = IN_OTHER_UNITS.iter().filter(|(.., name)| *name == setting.server);
        let converted = others.find_map(|(name, unit_ms, _)| {
            Some(set(name)?.parse::<i64>().ok()?.saturating_mul(*unit_ms).max(-1).to_string())
        });
        let Some(value) = set(setting.server).or(converted.as_deref()) else { continue };
        let value = setting.canonical(if value.is_empty() { NONE } else { value })?;
        if value != setting.default {
            defaults.insert(setting.name.to_owned(), value);
        }
    }
    Ok(defaults)
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNBOUNDED: &str = "9223372036854775807";
    const BEFORE: &str = "message_timestamp_before_max_ms";
    const AFTER: &str = "message_timestamp_after_max_ms";

    fn of(pairs: &[(&str, &str)]) -> TopicSettings {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn the_former_bound_on_timestamps_becomes_the_two_newer_ones() {
        let copy = |source: &[SourceSetting<'_>]| settings_of_copy(source, None).unwrap();
        assert_eq!(copy(&[(TIMESTAMP_DIFFERENCE, UNBOUNDED, true)]), of(&[(AFTER, UNBOUNDED)]));
        let minute = (TIMESTAMP_DIFFERENCE, "60000", false);
        assert_eq!(copy(&[minute]), of(&[(BEFORE, "60000"), (AFTER, "60000")]));
        // Kafka 3.6 to 3.9 have all three.
        let [before, after] = TIMESTAMP_BOUNDS;
        let all = [minute, (before, UNBOUNDED, true), (after, "5", false)];
        assert_eq!(copy(&all), of(&[(BEFORE, "60000"), (AFTER, "5")]));
        assert_eq!(copy(&[(before, UNBOUNDED, true), (after, "3600000", true)]), of(&[]));
    }

    #[test]
    fn a_source_has_the_defaults_that_its_brokers_set_in_any_unit() {
        let defaults = |broker: &[SourceSetting<'_>]| defaults_of_source(broker).unwrap();
        let (hours, minutes) = ("log.retention.hours", "log.retention.minutes");
        assert_eq!(defaults(&[(hours, "168", false), ("log.segment.bytes", "1", true)]), of(&[]));
        assert_eq!(defaults(&[(hours, "-1", false)]), of(&[("retention_ms", "unlimited")]));
        let both = [(hours, "1", false), (minutes, "2", false)];
        assert_eq!(defaults(&both), of(&[("retention_ms", "120000")]));
        let all = [both[0], ("log.retention.ms", "5", false), ("min.insync.replicas", "3", false)];
        assert_eq!(defaults(&all), of(&[("retention_ms", "5")]));
    }

    #[test]
    fn a_new_copy_is_excluded_from_the_bucket_like_its_source() {
        let copy = |value| settings_of_copy(&[(COPY_TO_BUCKET, value, false)], None).unwrap();
        assert_eq!(copy("false"), of(&[(COPY_TO_BUCKET, "false")]));
        assert_eq!(copy("true"), of(&[]));
    }

    #[test]
    fn validation_follows_a_source_that_has_it() {
        let (local, tidemark) = (of(&[("key_schema", "id")]), ("durability", "memory", false));
        let copy = |source: &[SourceSetting<'_>]| settings_of_copy(source, Some(&local)).unwrap();
        let source =
            [tidemark, ("value_schema", "full", false), (ACCEPTS_DEAD_LETTERS, "true", false)];
        assert_eq!(copy(&source), of(&[("value_schema", "full"), (ACCEPTS_DEAD_LETTERS, "true")]));
        assert_eq!(copy(&[tidemark]), of(&[]));
        assert_eq!(copy(&[("min.insync.replicas", "2", false)]), local);
    }
}
