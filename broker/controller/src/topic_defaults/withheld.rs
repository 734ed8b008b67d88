//! Keeps the raise to the minimum feature level from deleting records, even under a controller of 0.5.0.
//!
//! Releases before 0.5.0 could leave a cluster at a level at which `topic_defaults` had no effect, and
//! a controller of 0.5.0 puts them into effect without asking. It does respect a dynamic default, so one
//! that repeats the built-in value overrides each value that would put records at risk. The operator
//! confirms the value by removing the override, which lists the topics at risk first.
//!
//! Invariants:
//! 1. The overrides are stored before the brokers can agree. A broker of this release stores them before
//!    it publishes. A controller that is no broker cannot count on one, and stores them with the raise.
//! 2. An override ends once the brokers agree on another value that deletes no more than the
//!    override, so it never shortens a retention that the operator has corrected.

use tidemark_protocol::{BrokerId, NodeId, is_internal_topic, messages::TopicSettings};

use super::configured::deletes_more;
use crate::{
    feature_level::FeatureLevel,
    image::{Image, topic_defaults::TopicDefaults},
    old_data,
};

/// The settings for which some value deletes more than the built-in one.
const RISKY_SETTINGS: [&str; 6] = [
    "retention_ms",
    "retention_bytes",
    "cleanup_policy",
    "delete_retention_ms",
    "unclean_leader_election",
    "durability",
];

impl Image {
    /// The defaults that `controller` must store with the raise to the minimum level, if any. It does not
    /// know the brokers' configuration, so it overrides every risky setting.
    pub(crate) fn defaults_of_raise(&self, controller: NodeId) -> Option<TopicDefaults> {
        let is_needed = !old_data::has_topic_defaults(self.feature_level)
            && self.broker(controller).is_none()
            && self.topics().any(|topic| !is_internal_topic(&topic.name));
        let overriding = |name: &str| {
            let value = built_in(name).expect("each risky setting has a default");
            (name.to_owned(), value.to_owned())
        };
        let dynamic = RISKY_SETTINGS.map(overriding).into();
        is_needed.then(|| TopicDefaults { dynamic, ..TopicDefaults::default() })
    }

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

    /// Removes from `next` the dynamic defaults that its newly agreed values have made needless:
    /// confirmations of those values, and overrides of earlier ones.
    pub(super) fn release_defaults(&self, next: &mut TopicDefaults) {
        let before = &self.topic_defaults().configured;
        let TopicDefaults { dynamic, configured, copied, .. } = next;
        dynamic.retain(|name, current| {
            let is_newly_agreed = before.get(name) != configured.get(name);
            let is_confirmation = configured.get(name) == Some(current);
            let released = configured.get(name).or(copied.get(name));
            let is_needless_override = self.founding_level.is_none()
                && is_override(copied, name, current)
                && !deletes_more(name, Some(current), released);
            !(is_newly_agreed && (is_confirmation || is_needless_override))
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
