//! Keeps the raise to the minimum feature level from deleting records.
//!
//! Releases before 0.5.0 could leave a cluster at a level at which `topic_defaults` had no effect.
//! A value that would put records at risk when its broker first publishes it is withheld: a dynamic
//! default overrides it with the built-in value. Nodes of 0.5.0 respect that override too. The
//! operator confirms the value by removing the override, which lists the topics at risk first.
//!
//! Invariants:
//! 1. Only a setting that no configuration has put into effect yet is withheld.
//! 2. An override ends once the brokers agree on another value that deletes no more than the
//!    override, so it never shortens a retention that the operator has corrected.

use tidemark_protocol::{BrokerId, messages::TopicSettings};

use super::configured::deletes_more;
use crate::{
    feature_level::FeatureLevel,
    image::{Image, topic_defaults::TopicDefaults},
};

impl Image {
    /// The dynamic defaults that must be set before a broker publishes `configured`.
    pub fn withholding_defaults(
        &self,
        broker: BrokerId,
        configured: &TopicSettings,
    ) -> TopicSettings {
        let defaults = self.topic_defaults();
        // A later level requires that every broker has run at this one, and so has published.
        let may_have_waited = self.founding_level.is_none()
            && self.feature_level == FeatureLevel::MINIMUM
            && !defaults.by_broker.contains_key(&broker);
        if !may_have_waited {
            return TopicSettings::new();
        }
        let overriding = |(name, value): (&String, &String)| {
            let mut next = defaults.clone();
            next.configured.insert(name.clone(), value.clone());
            let mut after = self.clone();
            after.set_topic_defaults(next).ok()?;
            self.topics_at_risk(&after).next()?;
            let current = defaults.get(name).or(built_in(name))?;
            Some((name.clone(), current.to_owned()))
        };
        let has_waited = |(name, _): &(&String, &String)| !defaults.configured.contains_key(*name);
        configured.iter().filter(has_waited).filter_map(overriding).collect()
    }

    /// Removes from `next` the overrides that its newly agreed values have made needless.
    pub(super) fn release_defaults(&self, next: &mut TopicDefaults) {
        if self.founding_level.is_some() {
            return;
        }
        let before = &self.topic_defaults().configured;
        let TopicDefaults { dynamic, configured, copied, .. } = next;
        dynamic.retain(|name, current| {
            let is_override = is_override(copied, name, current);
            let is_newly_agreed = before.get(name) != configured.get(name);
            let released = configured.get(name).or(copied.get(name));
            !is_override || !is_newly_agreed || deletes_more(name, Some(current), released)
        });
    }

    /// One sentence for each value that is withheld, with the command that confirms it.
    pub fn withheld_defaults_notes(&self) -> Vec<String> {
        let defaults = self.topic_defaults();
        if self.founding_level.is_some() {
            return Vec::new();
        }
        let note = |(name, current): (&String, &String)| {
            let mut configured = defaults.by_broker.values().filter_map(|it| it.get(name));
            let waiting = configured.find(|value| *value != current)?;
            is_override(&defaults.copied, name, current).then(|| {
                format!(
                    "{name}={waiting} in `topic_defaults` is withheld, and {current} stays in \
                     effect; `tidemark cluster defaults --unset {name}` lists the records that it \
                     can delete, and confirms it"
                )
            })
        };
        defaults.dynamic.iter().filter_map(note).collect()
    }
}

/// Whether a dynamic default only repeats what would be in effect without the brokers' configuration.
fn is_override(copied: &TopicSettings, name: &str, value: &str) -> bool {
    copied.get(name).map(String::as_str).or(built_in(name)) == Some(value)
}

fn built_in(name: &str) -> Option<&'static str> {
    TopicDefaults::find(name).ok().map(|setting| setting.default)
}
