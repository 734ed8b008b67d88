//! Which topic settings a copy takes from its source.

use tidemark_protocol::{
    Failure, messages::TopicSettings, queue::ACCEPTS_DEAD_LETTERS, topic_settings::is_carried,
};

use crate::{
    image::{Image, Topic},
    settings::{self, COPY_TO_BUCKET, NONE, SCHEMAS, SETTINGS, Setting, SettingChanges},
};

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

/// The names of the settings that a mirror sets and resets.
fn followed() -> impl Iterator<Item = &'static str> {
    let mirrored = SETTINGS.iter().filter(|it| is_mirrored_setting(it.name)).chain(SCHEMAS);
    mirrored.map(|it| it.name).chain([ACCEPTS_DEAD_LETTERS])
}

/// What gives a topic that has `present` the settings of a copy. A copy follows its source out of the
/// bucket, but never into it.
pub(super) fn changes_to(wanted: &TopicSettings, present: &TopicSettings) -> SettingChanges {
    let names = followed().chain(wanted.contains_key(COPY_TO_BUCKET).then_some(COPY_TO_BUCKET));
    let changed = names.filter(|name| wanted.get(*name) != present.get(*name));
    changed.map(|name| (name.to_owned(), wanted.get(name).cloned())).collect()
}

/// A setting whose value in effect changes.
#[derive(Debug, PartialEq, Eq)]
pub struct ChangedSetting {
    pub name: String,
    pub from: String,
    pub to: String,
}

impl Image {
    /// How the settings of a topic change if it is adopted with those of [`settings_of_copy`].
    pub fn changes_by_adoption(
        &self,
        topic: &Topic,
        wanted: &TopicSettings,
    ) -> Vec<ChangedSetting> {
        let present = self.effective_settings(topic).given;
        let describe = |(name, to): (String, Option<String>)| {
            let default = settings::find(&name).map_or("", |setting| setting.default);
            let from = present.get(&name).map_or(default, String::as_str).to_owned();
            let to = to.unwrap_or_else(|| default.to_owned());
            (from != to).then_some(ChangedSetting { name, from, to })
        };
        changes_to(wanted, &present).into_iter().filter_map(describe).collect()
    }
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
    // The bucket has the only copy of a tiered topic's older records.
    let is_tiered = local
        .and_then(|settings| settings.get("remote.storage.enable"))
        .is_some_and(|value| value == "true");
    for (name, value, _) in source {
        let is_followed = |it: &&Setting| is_mirrored_setting(it.name) || is_optional(it.name);
        let is_taken = |it: &&Setting| is_followed(it) || (it.name == COPY_TO_BUCKET && !is_tiered);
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
    fn a_copy_follows_its_source_out_of_the_bucket_but_never_into_it() {
        let (excluded, tiered) = ([(COPY_TO_BUCKET, "false")], [("remote.storage.enable", "true")]);
        let changes = |value, local: &[(&str, &str)]| {
            let wanted = settings_of_copy(&[(COPY_TO_BUCKET, value, false)], Some(&of(local)));
            changes_to(&wanted.unwrap(), &of(local)).into_values().collect::<Vec<_>>()
        };
        assert_eq!(settings_of_copy(&[(COPY_TO_BUCKET, "false", false)], None), Ok(of(&excluded)));
        assert_eq!(changes("false", &[]), [Some("false".to_owned())]);
        assert_eq!(changes("true", &excluded), []);
        assert_eq!(changes("false", &tiered), []);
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
