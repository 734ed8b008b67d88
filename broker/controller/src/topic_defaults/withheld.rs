//! Keeps the raise to the minimum feature level from deleting records.
//!
//! Releases before 0.5.0 could leave a cluster at a level at which `topic_defaults` had no effect.
//! A value that would put records at risk when its broker first publishes it is withheld: a dynamic
//! default overrides it with the built-in value. Nodes of 0.5.0 respect that override too. The
//! operator confirms the value by removing the override, which lists the topics at risk first.

use tidemark_protocol::{BrokerId, messages::TopicSettings};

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
        configured.iter().filter_map(overriding).collect()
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
            (built_in(name) == Some(current)).then(|| {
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

fn built_in(name: &str) -> Option<&'static str> {
    TopicDefaults::find(name).ok().map(|setting| setting.default)
}
