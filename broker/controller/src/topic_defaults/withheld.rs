//! Withholds the values of `topic_defaults` that put records at risk, until the operator confirms them.
//!
//! An edit of a file is no consent, and neither is the raise from a level at which the files had no effect.
//! A controller of 0.5.0 applies whatever the brokers agree on, but it respects a dynamic default. So such a
//! value is withheld by an *override*: a dynamic default that repeats the value in effect. The operator
//! confirms the value by setting it, which lists the topics at risk first, and replaces the override.
//!
//! Invariants:
//! 1. An override is stored no later than the first broker's value that needs it. While a controller of
//!    0.5.0 may be active, a broker stores it before it publishes. The raise from a level at which the files had
//!    no effect stores the overrides in its own entry, because every node may be rolled back after it.
//! 2. An override ends once no broker's value deletes more, so it never shortens a retention that the operator
//!    has corrected.
//! 3. The withheld value does not become the configured one, so the removal of an override confirms nothing.
//!
//! A controller of 0.5.0 keeps only the first invariant. The warnings name the dynamic default that
//! it leaves.

use std::collections::BTreeSet;

use tidemark_protocol::{BrokerId, is_internal_topic, messages::TopicSettings};

use super::configured::{deletes_more, is_worse};
use crate::{
    feature_level::FeatureLevel,
    image::{Image, topic_defaults::TopicDefaults},
    old_data,
    settings::{LONGEST, MIN_INSYNC_REPLICAS, TIMESTAMP_AFTER_MAX_MS},
};

/// The settings for which some value deletes more than the built-in one.
pub(super) const RISKY_SETTINGS: [&str; 6] = [
    "retention_ms",
    "retention_bytes",
    "cleanup_policy",
    "delete_retention_ms",
    "unclean_leader_election",
    "durability",
];

impl TopicDefaults {
    /// The value that is in effect without a dynamic default. `None`: the built-in one.
    fn underlying(&self, name: &str) -> Option<&str> {
        self.configured.get(name).or(self.copied.get(name)).map(String::as_str)
    }

    /// The dynamic default, if it has the form of an override. Overrides carry no explicit mark,
    /// because release 0.5.0 would drop it.
    pub(super) fn override_of(&self, name: &str) -> Option<&str> {
        // No value repeats the built-in minimum, so its override counts as an ordinary dynamic default.
        let value = Some(self.dynamic.get(name).filter(|_| name != MIN_INSYNC_REPLICAS)?.as_str());
        let unconfigured = self.copied.get(name).map(String::as_str).or(neutral_value(name));
        // A controller of 0.5.0 may have made the withheld value the configured one.
        let is_override = value == self.underlying(name).or(neutral_value(name))
            || value == unconfigured && is_worse(name, value, self.underlying(name));
        value.filter(|_| is_override)
    }

    /// Whether a broker has a value that is worse than `value`.
    fn has_riskier_vote(&self, name: &str, value: &str) -> bool {
        let mut votes = self.by_broker.values().filter_map(|it| it.get(name));
        votes.any(|vote| is_worse(name, Some(value), Some(vote)))
    }

    /// The values of one broker that would delete more than those in effect, if the others agreed.
    fn riskier_values(&self, configured: &TopicSettings) -> TopicSettings {
        let is_riskier = |(name, value): &(&String, &String)| {
            !self.dynamic.contains_key(*name)
                && deletes_more(name, self.underlying(name), Some(value))
        };
        let riskier = configured.iter().filter(is_riskier);
        riskier.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// Whether a broker has a value that needs an override as soon as a topic inherits it.
    pub fn may_need_overrides(&self) -> bool {
        self.by_broker.values().any(|configured| !self.riskier_values(configured).is_empty())
    }

    /// Takes back the values in `agreed` that an override withholds. A value that a controller of
    /// 0.5.0 has let through is replaced, or the removal of the override would apply a value that
    /// no broker has.
    pub(super) fn hold_back(&self, agreed: &mut Self) {
        for name in self.dynamic.keys() {
            if let Some(value) = self.override_of(name)
                && is_worse(name, Some(value), agreed.underlying(name))
                && !is_worse(name, Some(value), self.underlying(name))
            {
                match self.configured.get(name) {
                    Some(before) => agreed.configured.insert(name.clone(), before.clone()),
                    None => agreed.configured.remove(name),
                };
            }
        }
    }
}

impl Image {
    /// The defaults to store with the raise to the minimum level, if any. The metadata does not have the
    /// brokers' configuration yet, so they override every risky setting.
    pub(crate) fn defaults_of_raise(&self) -> Option<TopicDefaults> {
        let is_needed = !old_data::has_topic_defaults(self.feature_level)
            && self.topics().any(|topic| !is_internal_topic(&topic.name));
        let overriding = |name: &str| {
            let value = neutral_value(name).expect("each risky setting has a default");
            (name.to_owned(), value.to_owned())
        };
        let dynamic = RISKY_SETTINGS.map(overriding).into();
        is_needed.then(|| TopicDefaults { dynamic, ..TopicDefaults::default() })
    }

    /// The overrides that a broker must store before it publishes `configured`.
    pub fn withholding_defaults(
        &self,
        broker: BrokerId,
        configured: &TopicSettings,
    ) -> TopicSettings {
        if self.feature_level > FeatureLevel::MINIMUM {
            // No controller runs 0.5.0, and newer controllers store the overrides together with the
            // publication.
            return TopicSettings::new();
        }
        let mut published = self.topic_defaults().clone();
        published.by_broker.insert(broker, configured.clone());
        self.missing_overrides(&published)
    }

    /// `defaults` with all overrides that the brokers' values need.
    pub(super) fn with_overrides(&self, mut defaults: TopicDefaults) -> TopicDefaults {
        let overrides = self.missing_overrides(&defaults);
        defaults.dynamic.extend(overrides);
        defaults
    }

    fn missing_overrides(&self, defaults: &TopicDefaults) -> TopicSettings {
        // An agreement can only be on values that each broker has.
        let distinct: BTreeSet<_> =
            defaults.by_broker.values().map(|values| defaults.riskier_values(values)).collect();
        let mut names = Vec::new();
        for riskier in distinct {
            let (alone, others): (TopicSettings, TopicSettings) = riskier
                .into_iter()
                .partition(|setting| self.is_risk(defaults, &[setting.clone()].into()));
            names.extend(alone.into_keys());
            // A policy and a limit can be harmless by themselves.
            if others.len() > 1 && self.is_risk(defaults, &others) {
                names.extend(others.into_keys());
            }
        }
        let overriding = |name: String| {
            let value = defaults.underlying(&name).or(neutral_value(&name))?.to_owned();
            Some((name, value))
        };
        names.into_iter().filter_map(overriding).chain(self.dormant_overrides(defaults)).collect()
    }

    /// Whether an agreement on `values` puts records at risk that `defaults` keep.
    fn is_risk(&self, defaults: &TopicDefaults, values: &TopicSettings) -> bool {
        let mut agreed = defaults.clone();
        agreed.configured.extend(values.clone());
        let mut before = self.clone();
        let mut after = self.clone();
        // No controller accepts defaults that it cannot apply.
        before.set_topic_defaults(defaults.clone()).is_ok()
            && after.set_topic_defaults(agreed).is_ok()
            && before.topics_at_risk(&after).next().is_some()
    }

    /// Removes from `next` the dynamic defaults that a publication has made needless: confirmations of the
    /// newly agreed values, and overrides that have nothing left to withhold.
    pub(super) fn release_defaults(&self, next: &mut TopicDefaults) {
        let before = self.topic_defaults();
        let is_needless = |name: &str, value: &str| {
            let is_newly_agreed = before.configured.get(name) != next.configured.get(name);
            let is_confirmation = is_newly_agreed
                && next.configured.get(name).is_some_and(|configured| configured == value);
            // The overrides of the raise precede the brokers' values.
            let was_withholding = before.override_of(name).is_some()
                && (before.has_riskier_vote(name, value)
                    || is_worse(name, Some(value), before.underlying(name))
                    || is_newly_agreed && self.began_without_defaults());
            let is_withholding = next.has_riskier_vote(name, value)
                || is_worse(name, Some(value), next.underlying(name));
            is_confirmation || was_withholding && !is_withholding
        };
        let mut dynamic = next.dynamic.clone();
        dynamic.retain(|name, value| !is_needless(name, value));
        next.dynamic = dynamic;
    }
}

/// The value with which a default refuses and deletes no more than no default does.
pub(super) fn neutral_value(name: &str) -> Option<&'static str> {
    if name == TIMESTAMP_AFTER_MAX_MS {
        // The built-in limit applies only to Kafka's clients, and one that is set applies to all.
        return Some(LONGEST);
    }
    TopicDefaults::find(name).ok().map(|setting| setting.default)
}
