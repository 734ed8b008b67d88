//! Cluster-wide defaults of topic settings, and the effective settings that follow from them. See
//! `docs/design/controller.md`.
//!
//! A topic stores only its own settings. Its [`Topic::config`] is derived from those and the defaults
//! whenever either changes.

mod configured;
mod decide;
mod dormant;
mod risk;
#[cfg(test)]
mod tests;
mod withheld;

use std::{collections::BTreeSet, sync::Arc};

use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, TopicId,
    ids::AUDIT_TOPIC,
    is_internal_topic,
    messages::{SettingValue, TopicSettings},
};

pub use self::{decide::ChangeTopicDefaults, dormant::PinnedSettings, risk::DataRisk};
use crate::{
    image::{Image, Topic, topic_defaults::TopicDefaults},
    mirror::is_mirrored_setting,
    names::{did_you_mean, quote},
    record::Record,
    settings::{
        self, BUCKET, BucketConfig, MIN_INSYNC_REPLICAS, SETTINGS, Setting, TopicConfig,
        WITHOUT_EFFECT,
    },
};

/// Where a default was set, in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultSource {
    /// By a client's request.
    Dynamic,
    /// In the `topic_defaults` setting of all brokers.
    Configuration,
    /// At the source of a mirror.
    Mirror,
}

impl DefaultSource {
    pub fn name(self) -> &'static str {
        match self {
            Self::Dynamic => "dynamic",
            Self::Configuration => "configuration",
            Self::Mirror => "mirror",
        }
    }
}

impl TopicDefaults {
    /// The settings that can have a cluster-wide default.
    pub fn settings() -> impl Iterator<Item = &'static Setting> {
        Self::settings_with_effect().chain(WITHOUT_EFFECT.iter().filter(|it| !it.server.is_empty()))
    }

    /// Those of them that are not only accepted for compatibility.
    pub fn settings_with_effect() -> impl Iterator<Item = &'static Setting> {
        SETTINGS.iter().chain(BUCKET.iter().filter(|it| !it.server.is_empty()))
    }

    /// The setting with this name: Tidemark's, or Kafka's for a topic or for a broker. Dots and
    /// underscores are the same.
    pub fn find(name: &str) -> Result<&'static Setting, Failure> {
        let (dotted, of_topics) = (name.replace('_', "."), settings::find(name).ok());
        let is_named = |it: &&Setting| {
            it.broker_name() == dotted || of_topics.is_some_and(|found| found.name == it.name)
        };
        Self::settings().find(is_named).ok_or_else(|| {
            let message = if of_topics.is_some() {
                format!("{name} has no cluster-wide default; set it on each topic")
            } else {
                let names = Self::settings().flat_map(|it| [it.name, it.broker_name()]);
                format!("unknown topic default {}.{}", quote(name), did_you_mean(name, names))
            };
            Failure::new(ErrorCode::InvalidConfig, message)
        })
    }

    /// Checks new values, of which `None` removes the default, and converts them to canonical form.
    pub fn changes<'a>(
        written: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<settings::SettingChanges, Failure> {
        let mut changes = settings::SettingChanges::new();
        for (name, value) in written {
            let setting = Self::find(name)?;
            let value = value.map(|value| setting.canonical_as(name, value)).transpose()?;
            if changes.insert(setting.name.to_owned(), value).is_some() {
                let message = format!("{} is given twice; name it once", setting.name);
                return Err(Failure::new(ErrorCode::InvalidConfig, message));
            }
        }
        Ok(changes)
    }

    /// Checks a whole set of defaults, and converts it to canonical form.
    pub fn canonical<'a>(
        written: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<TopicSettings, Failure> {
        let changes = Self::changes(written.into_iter().map(|(name, value)| (name, Some(value))))?;
        let all = changes.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        settings::check_together(&all)?;
        Ok(all)
    }

    /// The values from one source.
    pub fn set_in(&self, source: DefaultSource) -> &TopicSettings {
        match source {
            DefaultSource::Dynamic => &self.dynamic,
            DefaultSource::Configuration => &self.configured,
            DefaultSource::Mirror => &self.copied,
        }
    }

    /// The values of a setting. The first one is in effect.
    pub fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (DefaultSource, &'a str)> {
        let sources = [DefaultSource::Dynamic, DefaultSource::Configuration, DefaultSource::Mirror];
        let value = move |source| Some((source, self.set_in(source).get(name)?.as_str()));
        sources.into_iter().filter_map(value)
    }

    /// The value in effect. `None`: the built-in default.
    pub fn get(&self, name: &str) -> Option<&str> {
        let value = self.dynamic.get(name).or(self.configured.get(name)).or(self.copied.get(name));
        value.map(String::as_str)
    }

    /// All values in effect.
    pub fn effective(&self) -> TopicSettings {
        let all = self.copied.iter().chain(&self.configured).chain(&self.dynamic);
        let mut effective = TopicSettings::new();
        effective.extend(all.map(|(name, value)| (name.clone(), value.clone())));
        effective
    }

    /// Whether only the built-in defaults are in effect.
    pub fn is_empty(&self) -> bool {
        self.dynamic.is_empty() && self.configured.is_empty() && self.copied.is_empty()
    }

    /// Turns the effective settings of a topic from another cluster, or from an earlier time, into
    /// own settings that have the same effect under these defaults. A value that the topic inherited
    /// there is inherited here if the default is the same.
    pub fn preserve<'a>(
        &self,
        given: &mut TopicSettings,
        settings: impl Iterator<Item = &'a Setting>,
        was_inherited: impl Fn(&str) -> bool,
    ) {
        for Setting { name, default, .. } in settings {
            // The built-in minimum depends on the replication factor, and has no value to compare.
            let built_in = (*name != MIN_INSYNC_REPLICAS).then_some(*default);
            let Some(there) = given.get(*name).map(String::as_str).or(built_in) else { continue };
            if self.get(name).or(built_in) != Some(there) {
                given.insert((*name).to_owned(), there.to_owned());
            } else if was_inherited(name) {
                given.remove(*name);
            }
        }
    }

    /// Refuses values that no controller would have accepted.
    fn check_stored(&self) -> Result<(), Failure> {
        let maps = [&self.dynamic, &self.configured, &self.copied];
        for (name, value) in maps.into_iter().chain(self.by_broker.values()).flatten() {
            let setting = Self::find(name)?;
            if (setting.name, &setting.canonical(value)?) != (name.as_str(), value) {
                let message = format!("the default of {} is not in canonical form", quote(name));
                return Err(Failure::new(ErrorCode::InvalidConfig, message));
            }
        }
        Ok(())
    }
}

/// The two maps of a [`Topic`], with the defaults that it inherits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveSettings {
    pub settings: TopicSettings,
    pub given: TopicSettings,
    /// The names in `given` whose values are the cluster's.
    pub inherited: BTreeSet<String>,
}

impl EffectiveSettings {
    pub(crate) fn config(&self) -> Result<TopicConfig, Failure> {
        TopicConfig::new(&self.settings, &self.given)
    }

    /// Checks that own and inherited settings do not contradict each other.
    pub(crate) fn check_together(&self) -> Result<(), Failure> {
        settings::check_together(&self.given).map_err(|mut failure| {
            let mut own = self.given.clone();
            own.retain(|name, _| !self.inherited.contains(name));
            if settings::check_together(&own).is_ok() {
                failure.message.push_str("; the other value is a default of the cluster");
            }
            failure
        })
    }

    pub fn bucket(&self) -> BucketConfig {
        BucketConfig::of(&self.given)
    }

    /// See [`settings::shown`].
    pub fn shown(&self) -> TopicSettings {
        settings::shown(&self.settings, &self.given)
    }

    /// See [`settings::describe`]. An inherited value has the source `cluster`, and a minimum ISR size
    /// that is not set has the source `replicas`.
    pub fn describe(&self) -> Vec<SettingValue> {
        let mut described = settings::describe(&self.shown());
        for setting in described.iter_mut().filter(|it| it.source != "default") {
            // A value that is not set is derived from another one.
            let origin = match setting.name.as_str() {
                name if self.given.contains_key(name) => name,
                "segment_bytes" => "max_batch_bytes",
                "retention_ms" | "retention_bytes" => "cleanup_policy",
                name => name,
            };
            if self.inherited.contains(origin) {
                "cluster".clone_into(&mut setting.source);
            } else if origin == MIN_INSYNC_REPLICAS && !self.given.contains_key(origin) {
                "replicas".clone_into(&mut setting.source);
            }
        }
        described
    }
}

impl Image {
    pub fn topic_defaults(&self) -> &TopicDefaults {
        &self.topic_defaults
    }

    /// Whether a topic takes the cluster's default of a setting that it does not set. Internal topics
    /// never do, and a mirror's copy has the effective values of its source instead.
    pub fn inherits(&self, (id, topic): (TopicId, &str), setting: &str) -> bool {
        let follows_source = self.mirrored(id).is_some() && is_mirrored_setting(setting);
        !is_internal_topic(topic) && !follows_source
    }

    pub fn effective_settings(&self, topic: &Topic) -> EffectiveSettings {
        self.with_inherited(topic.id, &topic.name, &topic.settings(), &topic.given)
    }

    /// The effective settings of a topic that has, or would have, these two maps.
    pub(crate) fn with_inherited(
        &self,
        id: TopicId,
        topic: &str,
        settings: &TopicSettings,
        own: &TopicSettings,
    ) -> EffectiveSettings {
        let mut given = self.topic_defaults.effective();
        given.retain(|name, _| !own.contains_key(name) && self.inherits((id, topic), name));
        let inherited: BTreeSet<_> = given.keys().cloned().collect();
        given.extend(own.clone());
        let settings = if inherited.is_empty() {
            settings.clone()
        } else {
            settings::in_force(&given, settings.get(MIN_INSYNC_REPLICAS).cloned())
        };
        EffectiveSettings { settings, given, inherited }
    }

    fn config_in_force(&self, topic: &Topic) -> Result<TopicConfig, Failure> {
        let config = self.effective_settings(topic).config()?;
        // Releases up to 0.4.0 have accepted such a policy, under which offsets and schemas would expire.
        let holds_state = is_internal_topic(&topic.name) && &*topic.name != AUDIT_TOPIC;
        let would_lose_state = holds_state && config.cleanup_policy.delete;
        // A mirror's copy follows the log start of its source instead.
        if would_lose_state || self.mirrored(topic.id).is_some() {
            return Ok(TopicConfig { retention_ms: None, retention_bytes: None, ..config });
        }
        Ok(config)
    }

    /// Completes the configuration of a topic that was parsed from its own settings alone.
    pub(crate) fn configure_new_topic(&mut self, id: TopicId) -> Result<(), Failure> {
        let is_internal = self.topic_by_id(id).is_some_and(|it| is_internal_topic(&it.name));
        if is_internal || !self.topic_defaults.is_empty() { self.update_config(id) } else { Ok(()) }
    }

    /// Derives a topic's configuration again. It copies the topic only if the result differs.
    pub(crate) fn update_config(&mut self, id: TopicId) -> Result<(), Failure> {
        let Some(topic) = self.topic_by_id(id) else { return Ok(()) };
        let config = self.config_in_force(topic)?;
        if config != topic.config {
            Arc::make_mut(self.topics.get_mut(&id).expect("found above")).config = config;
        }
        Ok(())
    }

    pub(crate) fn set_topic_defaults(&mut self, defaults: TopicDefaults) -> Result<(), Failure> {
        defaults.check_stored()?;
        let is_new = defaults.effective() != self.topic_defaults.effective();
        self.topic_defaults = Arc::new(defaults);
        if is_new {
            let ids: Vec<_> = self.topics_by_id().map(|topic| topic.id).collect();
            ids.into_iter().try_for_each(|id| self.update_config(id))?;
        }
        Ok(())
    }

    pub(crate) fn forget_configured_defaults(&mut self, broker: BrokerId) {
        if self.topic_defaults.by_broker.contains_key(&broker) {
            Arc::make_mut(&mut self.topic_defaults).by_broker.remove(&broker);
        }
    }

    /// This image with the defaults that a mirror's copy would inherit, to decide about a topic that
    /// is about to become one.
    pub(crate) fn with_defaults_of_copies(&self) -> Self {
        let mut dynamic = self.topic_defaults.effective();
        dynamic.retain(|name, _| !is_mirrored_setting(name));
        let topic_defaults = Arc::new(TopicDefaults { dynamic, ..TopicDefaults::default() });
        Self { topic_defaults, ..self.clone() }
    }

    pub(crate) fn set_inherited_at_source(&mut self, id: TopicId, names: BTreeSet<String>) {
        if !names.is_empty() {
            self.inherited_at_source.insert(id, names);
        } else if self.inherited_at_source.contains_key(&id) {
            self.inherited_at_source.remove(&id);
        }
    }

    /// The record that notes which settings the source of a copy inherits, if that has changed.
    pub(crate) fn note_inherited(&self, topic_id: TopicId, names: &[String]) -> Option<Record> {
        let is_noted =
            |name: &&String| is_mirrored_setting(name) && self.topic_defaults.get(name).is_some();
        let names: BTreeSet<_> = names.iter().filter(is_noted).cloned().collect();
        let known = self.inherited_at_source.get(&topic_id);
        let is_new = known.map_or(!names.is_empty(), |known| *known != names);
        is_new.then_some(Record::InheritedAtSource { topic_id, names })
    }

    /// The record that keeps a copy's effective settings when its promotion makes it inherit.
    pub(crate) fn preserve_settings_of_copy(&self, topic: &Topic) -> Option<Record> {
        let mirrored = SETTINGS.iter().filter(|it| is_mirrored_setting(it.name));
        let inherited = self.inherited_at_source.get(&topic.id);
        let mut given = topic.given.clone();
        self.topic_defaults
            .preserve(&mut given, mirrored, |name| inherited.is_some_and(|it| it.contains(name)));
        (given != topic.given).then(|| Record::own_settings_changed(topic, given))
    }
}
