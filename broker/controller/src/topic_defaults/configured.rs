//! Combines the `topic_defaults` settings of the brokers into one set of defaults.
//!
//! A value changes only when all registered brokers agree on it, so one node with a wrong file changes
//! nothing. Brokers that are down count, or the first node to return from an outage would decide alone.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{BrokerId, messages::TopicSettings};

use super::{DataRisk, dormant::restricts_more};
use crate::{
    image::{Image, topic_defaults::TopicDefaults},
    settings::{self, MIN_INSYNC_REPLICAS, TopicConfig},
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

    /// Whether a configured value stays after all brokers have dropped it, because the next value
    /// in precedence deletes more. A missing file or variable must not delete records.
    fn is_retained(&self, name: &str) -> bool {
        let [configured, copied] =
            [&self.configured, &self.copied].map(|settings| settings.get(name).map(String::as_str));
        let is_withheld = self.override_of(name).is_some_and(|it| Some(it) != configured);
        !is_withheld && deletes_more(name, configured, copied)
    }

    /// One sentence for each value of a setting that an override withholds.
    fn withheld_warnings(&self, name: &str, votes: &Votes<'_>) -> Vec<String> {
        let Some(current) = self.override_of(name) else { return Vec::new() };
        let warning = |value: &String, brokers: &[BrokerId]| {
            let confirmation = if self.configured.get(name) == Some(value) {
                format!("--unset {name}")
            } else {
                format!("--set {name}={value}")
            };
            let harm = if deletes_more(name, Some(current), Some(value)) {
                "delete records"
            } else {
                "refuse or change writes"
            };
            format!(
                "{name}={value} in `topic_defaults` of brokers {:?} is withheld, because it can \
                 {harm}, and {current} stays in effect; correct it there, or confirm it with \
                 `tidemark cluster defaults {confirmation}`, which lists the topics first",
                first_named(brokers)
            )
        };
        let values = votes.iter().filter_map(|(value, brokers)| Some(((*value)?, brokers)));
        let withheld = values.filter(|(value, _)| is_worse(name, Some(current), Some(value)));
        withheld.map(|(value, brokers)| warning(value, brokers)).collect()
    }

    /// Why a setting of which nothing is withheld does not have the value of every broker.
    fn difference_warning(&self, name: &str, votes: &Votes<'_>) -> Option<String> {
        let current = self.get(name).unwrap_or("the built-in default");
        let is_dynamic = self.dynamic.contains_key(name);
        if votes.len() > 1 {
            let votes = votes.iter().map(|(value, brokers)| describe_vote(*value, brokers));
            let votes = votes.collect::<Vec<_>>().join(", ");
            let outcome = if is_dynamic && self.override_of(name).is_none() {
                format!("and the dynamic default {current} overrides them")
            } else {
                format!("so it stays at {current} until all registered brokers have the same value")
            };
            return Some(format!(
                "the brokers' `topic_defaults` differ in {name} ({votes}), {outcome}"
            ));
        }
        let differ_in_risk = |a: Option<&str>, b: Option<&str>| {
            is_worse(name, a, b)
                || deletes_more(name, b, a)
                || name == MIN_INSYNC_REPLICAS && a != b
        };
        match *votes.keys().next()? {
            Some(value) if is_dynamic && differ_in_risk(Some(current), Some(value.as_str())) => {
                Some(format!(
                    "the dynamic default {name}={current} overrides {value} in `topic_defaults`; \
                     `tidemark cluster defaults --unset {name}` removes it, and asks first if that can \
                     delete records"
                ))
            }
            None if !is_dynamic && self.is_retained(name) => Some(format!(
                "no broker has {name} in `topic_defaults` any more, but it stays at {current}, \
                 because the value that would replace it deletes more; configure it again, or run \
                 `tidemark cluster defaults --unset {name}`"
            )),
            _ => None,
        }
    }
}

impl Image {
    /// `published` with the agreed values that may take effect now.
    pub(super) fn with_agreed_values(&self, published: TopicDefaults) -> TopicDefaults {
        let published = self.with_overrides(published);
        let mut next = published.agreed(self);
        published.hold_back(&mut next);
        self.release_defaults(&mut next);
        // Values that conflict with a topic wait, and the warnings say why.
        if self.with_topic_defaults(next.clone()).is_ok() { next } else { published }
    }

    /// Whether the metadata has this configuration of a broker, and every value on which the brokers
    /// agree. It does not look at topics.
    pub fn has_configured_defaults(&self, broker: BrokerId, configured: &TopicSettings) -> bool {
        let defaults = self.topic_defaults();
        defaults.by_broker.get(&broker).map_or(configured.is_empty(), |known| known == configured)
            && defaults.agreed(self) == *defaults
    }

    /// Why the configured defaults in effect are not those of every broker, in one sentence each.
    pub fn configured_defaults_warnings(&self) -> Vec<String> {
        let defaults = self.topic_defaults();
        let mut warnings = Vec::new();
        for name in defaults.configured_names() {
            let votes = defaults.votes(self, name);
            let withheld = defaults.withheld_warnings(name, &votes);
            if withheld.is_empty() {
                warnings.extend(defaults.difference_warning(name, &votes));
            }
            warnings.extend(withheld);
        }
        if let Err(failure) = self.with_topic_defaults(defaults.agreed(self)) {
            let why = failure.message;
            warnings.push(format!("the brokers' new `topic_defaults` are not in effect: {why}"));
        }
        warnings
    }
}

/// Whether a change of a default can put records at risk in any topic. `None` is the built-in value.
pub(super) fn deletes_more(name: &str, before: Option<&str>, after: Option<&str>) -> bool {
    let config = |value: Option<&str>| {
        let mut given = TopicSettings::new();
        if name != "cleanup_policy" {
            // Every limit applies under this policy.
            given.insert("cleanup_policy".to_owned(), "compact,delete".to_owned());
        }
        given.extend(value.map(|value| (name.to_owned(), value.to_owned())));
        TopicConfig::new(&settings::understood(&given), &given).expect("stored values are valid")
    };
    before != after && !DataRisk::between(&config(before), &config(after)).is_empty()
}

/// Whether a change of a default deletes or restricts more.
pub(super) fn is_worse(name: &str, before: Option<&str>, after: Option<&str>) -> bool {
    deletes_more(name, before, after) || restricts_more(name, before, after)
}

fn describe_vote(value: Option<&String>, brokers: &[BrokerId]) -> String {
    format!("{} on {:?}", value.map_or("unset", String::as_str), first_named(brokers))
}

fn first_named(brokers: &[BrokerId]) -> &[BrokerId] {
    &brokers[..brokers.len().min(BROKERS_NAMED_MAX)]
}
