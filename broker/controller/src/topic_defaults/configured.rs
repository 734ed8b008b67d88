//! Combines the `topic_defaults` settings of the brokers into one set of defaults.
//!
//! A value changes only when all registered brokers agree on it, so one node with a wrong file changes
//! nothing. Brokers that are down count, or the first node to return from an outage would decide alone.
//!
//! An edit of a file is no consent: a value that puts a topic's records at risk waits until the operator
//! has set it by command, which lists the topics first.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{BrokerId, messages::TopicSettings};

use super::{DataRisk, DefaultSource};
use crate::{
    image::{Image, topic_defaults::TopicDefaults},
    settings::{self, TopicConfig},
};

/// Most brokers that a warning lists for one value.
const BROKERS_NAMED_MAX: usize = 10;

/// The brokers by their value of one setting.
type Votes<'a> = BTreeMap<Option<&'a String>, Vec<BrokerId>>;

impl TopicDefaults {
    /// The settings that a broker's configuration has, or had.
    fn configured_names(&self) -> BTreeSet<&String> {
        self.by_broker.values().chain([&self.configured]).flat_map(BTreeMap::keys).collect()
    }

    fn votes(&self, image: &Image, name: &str) -> Votes<'_> {
        let mut votes = Votes::new();
        for broker in image.brokers() {
            let value = self.by_broker.get(&broker.id).and_then(|it| it.get(name));
            votes.entry(value).or_default().push(broker.id);
        }
        votes
    }

    /// These defaults with the values on which the brokers of the image agree.
    pub(super) fn agreed(&self, image: &Image) -> Self {
        let mut agreed = self.clone();
        for name in self.configured_names() {
            match self.votes(image, name).into_keys().collect::<Vec<_>>()[..] {
                [Some(value)] => drop(agreed.configured.insert(name.clone(), value.clone())),
                [None] if !self.is_retained(name) => drop(agreed.configured.remove(name)),
                _ => {}
            }
        }
        agreed
    }

    /// The settings whose configured value in `next` would take effect, and can delete more.
    fn riskier_in(&self, next: &Self) -> Vec<String> {
        let is_riskier = |(name, value): &(&String, &String)| {
            let before = self.configured.get(*name).or(self.copied.get(*name));
            !self.dynamic.contains_key(*name) && deletes_more(name, before, Some(value))
        };
        next.configured.iter().filter(is_riskier).map(|(name, _)| name.clone()).collect()
    }

    /// Whether a configured value stays after all brokers have dropped it, because the next value
    /// in precedence deletes more. A missing file or variable must not delete records.
    fn is_retained(&self, name: &str) -> bool {
        deletes_more(name, self.configured.get(name), self.copied.get(name))
    }
}

impl Image {
    /// `published` with the agreed values that may take effect now.
    pub(super) fn with_agreed_values(&self, published: TopicDefaults) -> TopicDefaults {
        let mut next = published.agreed(self);
        self.release_defaults(&mut next);
        // Values that conflict with a topic wait, and the warnings say why.
        let Ok(after) = self.with_topic_defaults(next.clone()) else { return published };
        if self.topics_at_risk(&after).next().is_none() {
            return next;
        }
        let mut harmless = published.agreed(self);
        for name in published.riskier_in(&harmless) {
            match published.configured.get(&name) {
                Some(value) => harmless.configured.insert(name, value.clone()),
                None => harmless.configured.remove(&name),
            };
        }
        self.release_defaults(&mut harmless);
        match self.with_topic_defaults(harmless.clone()) {
            Ok(after) if self.topics_at_risk(&after).next().is_none() => harmless,
            _ => published,
        }
    }

    /// One sentence for each agreed value that waits for the operator, with the command that confirms it.
    fn unconfirmed_defaults_notes(&self) -> Vec<String> {
        let defaults = self.topic_defaults();
        let agreed = defaults.agreed(self);
        let note = |name: String| {
            let value = agreed.configured.get(&name)?;
            Some(format!(
                "{name}={value} in `topic_defaults` is withheld, because it can delete records; \
                 `tidemark cluster defaults --set {name}={value}` lists the topics, and confirms it"
            ))
        };
        defaults.riskier_in(&agreed).into_iter().filter_map(note).collect()
    }

    /// Whether the metadata has this configuration of a broker, and every value on which the brokers
    /// agree. It does not look at topics.
    pub fn has_configured_defaults(&self, broker: BrokerId, configured: &TopicSettings) -> bool {
        let defaults = self.topic_defaults();
        defaults.by_broker.get(&broker).map_or(configured.is_empty(), |known| known == configured)
            && defaults.agreed(self) == *defaults
    }

    /// The values that only some brokers have configured, as names and values. One takes effect
    /// when the other brokers get it too, or are removed.
    pub fn disputed_defaults(&self) -> Vec<(&String, &String)> {
        let (defaults, mut disputed) = (self.topic_defaults(), Vec::new());
        for name in defaults.configured_names() {
            let votes = defaults.votes(self, name);
            if votes.len() > 1 && !defaults.set_in(DefaultSource::Dynamic).contains_key(name) {
                disputed.extend(votes.into_keys().flatten().map(|value| (name, value)));
            }
        }
        disputed
    }

    /// Why the configured defaults in effect are not those of every broker, in one sentence each.
    pub fn configured_defaults_warnings(&self) -> Vec<String> {
        let (defaults, mut warnings) = (self.topic_defaults(), Vec::new());
        for name in defaults.configured_names() {
            let votes = defaults.votes(self, name);
            let current =
                defaults.configured.get(name).map_or("the built-in default", String::as_str);
            if votes.len() > 1 {
                let votes = votes.into_iter().map(describe_vote).collect::<Vec<_>>().join(", ");
                warnings.push(format!(
                    "the brokers' `topic_defaults` differ in {name} ({votes}), so it stays at \
                     {current} until all registered brokers have the same value"
                ));
            } else if votes.contains_key(&None) && defaults.is_retained(name) {
                warnings.push(format!(
                    "no broker has {name} in `topic_defaults` any more, but it stays at {current}, \
                     because the value that would replace it deletes more; configure it again, or run `tidemark \
                     cluster defaults --unset {name}`"
                ));
            }
        }
        if let Err(failure) = self.with_topic_defaults(defaults.agreed(self)) {
            let why = failure.message;
            warnings.push(format!("the brokers' new `topic_defaults` are not in effect: {why}"));
        } else {
            warnings.extend(self.unconfirmed_defaults_notes());
        }
        warnings.extend(self.withheld_defaults_notes());
        warnings
    }
}

/// Whether a change of a default can put records at risk in any topic. `None` is the built-in value.
pub(super) fn deletes_more(name: &str, before: Option<&String>, after: Option<&String>) -> bool {
    let config = |value: Option<&String>| {
        let mut given = TopicSettings::new();
        if name != "cleanup_policy" {
            // Every limit applies under this policy.
            given.insert("cleanup_policy".to_owned(), "compact,delete".to_owned());
        }
        given.extend(value.map(|value| (name.to_owned(), value.clone())));
        TopicConfig::new(&settings::understood(&given), &given).expect("stored values are valid")
    };
    !DataRisk::between(&config(before), &config(after)).is_empty()
}

fn describe_vote((value, brokers): (Option<&String>, Vec<BrokerId>)) -> String {
    let named = &brokers[..brokers.len().min(BROKERS_NAMED_MAX)];
    format!("{} on {named:?}", value.map_or("unset", String::as_str))
}
