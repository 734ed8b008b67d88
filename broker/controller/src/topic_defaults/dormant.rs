//! Keeps the `topic_defaults` that had no effect below level 4 from disturbing applications after the raise.
//!
//! Those that can delete records are [withheld](super::withheld) like any edit. This module adds those that can
//! refuse or change writes, and the own settings that protect topics where no override can.

use tidemark_protocol::messages::TopicSettings;

use super::withheld::{RISKY_SETTINGS, neutral_value};
use crate::{
    command::{AlterTopic, Command},
    feature_level::FeatureLevel,
    image::{Image, Topic, topic_defaults::TopicDefaults},
    old_data,
    settings::{
        LOG_APPEND_TIME, MAX_BATCH_BYTES, MIN_INSYNC_REPLICAS, TIMESTAMP_AFTER_MAX_MS,
        TIMESTAMP_BEFORE_MAX_MS, TIMESTAMP_TYPE,
    },
};

/// No default equals the built-in minimum ISR, which is a majority. This value equals it for one
/// and for three replicas, so topics with other counts get their minimum as their own setting.
const MINIMUM_OVERRIDE: &str = "2";

/// Values in effect that a topic gets as its own, so that no default replaces them.
#[derive(Debug, PartialEq, Eq)]
pub struct PinnedSettings {
    topic: String,
    values: TopicSettings,
}

impl PinnedSettings {
    pub fn pin(&self) -> Command {
        self.alter(|value| Some(value.to_owned()))
    }

    pub fn unpin(&self) -> Command {
        self.alter(|_| None)
    }

    fn alter(&self, new: fn(&str) -> Option<String>) -> Command {
        let given = self.values.iter().map(|(name, value)| (name.clone(), new(value))).collect();
        Command::AlterTopic(AlterTopic {
            name: self.topic.clone(),
            set: TopicSettings::new(),
            unset: Vec::new(),
            validate_only: false,
            given: Some(given),
        })
    }
}

impl Image {
    /// Whether the cluster may have run at a level at which `topic_defaults` had no effect.
    pub(super) fn began_without_defaults(&self) -> bool {
        !self.founding_level.is_some_and(old_data::has_topic_defaults)
    }

    /// Whether a broker's value of this setting may date from such a level. Nothing records that, so it holds
    /// for each setting without a default until the next level.
    fn may_be_dormant(&self, defaults: &TopicDefaults, name: &str) -> bool {
        self.feature_level <= FeatureLevel::MINIMUM
            && self.began_without_defaults()
            && defaults.get(name).is_none()
    }

    /// The overrides of dormant values that delete nothing, but would disturb a topic.
    pub(super) fn dormant_overrides(&self, defaults: &TopicDefaults) -> TopicSettings {
        let overriding = |(name, value): (&String, &String)| {
            let overriding = if name == MIN_INSYNC_REPLICAS {
                self.with_other_minimum(value).next().map(|_| MINIMUM_OVERRIDE)
            } else {
                let is_needed = restricts_more(name, None, Some(value))
                    && self.topics().any(|topic| self.takes_default(topic, name));
                neutral_value(name).filter(|_| is_needed)
            };
            Some((name.clone(), overriding?.to_owned()))
        };
        let values = defaults.by_broker.values().flatten();
        values
            .filter(|(name, _)| self.may_be_dormant(defaults, name))
            .filter_map(overriding)
            .collect()
    }

    fn takes_default(&self, topic: &Topic, name: &str) -> bool {
        !topic.given.contains_key(name) && self.inherits((topic.id, &topic.name), name)
    }

    /// The topics that would need another number of in-sync replicas under this default.
    fn with_other_minimum(&self, default: &str) -> impl Iterator<Item = &Topic> {
        let default: usize = default.parse().expect("a canonical minimum is a number");
        self.topics().map(|topic| &**topic).filter(move |topic| {
            let replicas = usize::from(topic.replication_factor());
            default.min(replicas) != usize::from(topic.config.min_insync_replicas).min(replicas)
                && self.takes_default(topic, MIN_INSYNC_REPLICAS)
        })
    }

    /// The topics that must keep their minimum, if `next` adds its override.
    pub(crate) fn minimums_to_keep(&self, next: &TopicDefaults) -> Vec<&Topic> {
        let name = MIN_INSYNC_REPLICAS;
        let before =
            TopicDefaults { by_broker: next.by_broker.clone(), ..self.topic_defaults().clone() };
        if next.get(name) == Some(MINIMUM_OVERRIDE)
            && self.dormant_overrides(&before).contains_key(name)
        {
            self.with_other_minimum(MINIMUM_OVERRIDE).collect()
        } else {
            Vec::new()
        }
    }

    /// The minimums that topics must keep, for a broker that is about to store `overrides`.
    pub fn pinned_minimums(&self, overrides: &TopicSettings) -> Vec<PinnedSettings> {
        let Some(default) = overrides.get(MIN_INSYNC_REPLICAS) else { return Vec::new() };
        let pinned = |topic: &Topic| {
            let value = topic.config.min_insync_replicas.to_string();
            let values = [(MIN_INSYNC_REPLICAS.to_owned(), value)].into();
            PinnedSettings { topic: topic.name.to_string(), values }
        };
        self.with_other_minimum(default).map(pinned).collect()
    }

    /// Own settings that stand in for the `overrides` that protect records. A controller of 0.5.0 stores a
    /// dynamic default only after the raise, in another entry.
    pub fn pinned_for_raise(&self, overrides: &TopicSettings) -> Vec<PinnedSettings> {
        let pinned = self.topics().filter_map(|topic| {
            let mut values = overrides.clone();
            values.retain(|name, _| {
                RISKY_SETTINGS.contains(&name.as_str()) && self.takes_default(topic, name)
            });
            (!values.is_empty()).then(|| PinnedSettings { topic: topic.name.to_string(), values })
        });
        pinned.collect()
    }

    /// `pinned` without the values that somebody has set since. The broker must neither replace nor remove those.
    pub fn unchanged_pins(&self, pinned: &[PinnedSettings]) -> Vec<PinnedSettings> {
        let unchanged = pinned.iter().filter_map(|PinnedSettings { topic, values }| {
            let given = &self.topic(topic)?.given;
            let mut values = values.clone();
            values.retain(|name, pinned| given.get(name).is_none_or(|own| own == pinned));
            (!values.is_empty()).then(|| PinnedSettings { topic: topic.clone(), values })
        });
        unchanged.collect()
    }

    /// The values that somebody has set from `checked_index` on, and that pinning or unpinning has then replaced.
    /// A controller of 0.5.0 has no compare-and-set, so the broker has to set them again.
    pub fn overwritten_by_pins(
        &self,
        pinned: &[PinnedSettings],
        checked_index: u64,
    ) -> Vec<PinnedSettings> {
        let overwritten =
            pinned.iter().filter_map(|PinnedSettings { topic: name, values: pins }| {
                let topic = self.topic(name)?;
                let (index, replaced) = topic.replaced.0.as_ref()?;
                let mut values = replaced.clone();
                values.retain(|setting, chosen| {
                    let Some(pin) = pins.get(setting) else { return false };
                    chosen != pin && topic.given.get(setting).is_none_or(|own| own == pin)
                });
                (*index >= checked_index && !values.is_empty())
                    .then(|| PinnedSettings { topic: name.clone(), values })
            });
        overwritten.collect()
    }
}

/// Whether a change of a default can refuse or change writes. `None` is the built-in value.
/// The minimum ISR size is not judged, because its built-in value depends on the topic.
pub(super) fn restricts_more(name: &str, before: Option<&str>, after: Option<&str>) -> bool {
    let limit = |value: Option<&str>| {
        value.or(neutral_value(name)).and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
    };
    match name {
        MAX_BATCH_BYTES | TIMESTAMP_BEFORE_MAX_MS | TIMESTAMP_AFTER_MAX_MS => {
            limit(after) < limit(before)
        }
        TIMESTAMP_TYPE => after == Some(LOG_APPEND_TIME) && before != after,
        _ => false,
    }
}
