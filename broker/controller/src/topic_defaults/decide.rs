//! Decides changes of the topic defaults. Each can be repeated, and has no records once it is in effect.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    ErrorCode, Failure, is_internal_topic,
    messages::{MirrorConfig, TopicSettings},
};

use crate::{
    command::BrokerRun,
    decide::alter_topic::{check_durability, partition_records},
    image::{Image, Topic, topic_defaults::TopicDefaults},
    mirror::is_mirrored_setting,
    names::quote,
    old_data,
    record::Record,
    settings::{self, LEADER_RACKS, SettingChanges},
};

/// A change of the values from one [source](super::DefaultSource).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeTopicDefaults {
    /// Sets dynamic defaults, or with `None` removes them. A removal also drops a value that is left
    /// over from an earlier configuration or mirror. An override that is still needed stays.
    Alter {
        changes: SettingChanges,
        /// Unless it is set, a change that puts a topic's records at risk is refused.
        may_delete: bool,
    },
    /// Reports all `topic_defaults` of a broker.
    Publish { run: BrokerRun, configured: TopicSettings },
    /// Replaces the defaults that are copied from a mirror's source.
    Copy { mirror: String, defaults: TopicSettings },
}

impl Image {
    /// The mirror whose source's defaults this cluster follows. There is one only while the cluster is
    /// nothing but its standby, so that a source never changes the settings of other topics.
    pub fn mirror_of_defaults(&self) -> Option<&str> {
        let (name, mirror) = self.mirrors().next()?;
        self.would_copy_defaults(name, &mirror.config).then_some(name)
    }

    /// Whether a mirror with this name and configuration would be that mirror, once it is started.
    pub fn would_copy_defaults(&self, name: &str, config: &MirrorConfig) -> bool {
        let is_own = |it: &Topic| !is_internal_topic(&it.name) && self.mirrored(it.id).is_none();
        (config.topics.is_empty() || config.topics.iter().any(|pattern| pattern == "*"))
            && self.mirrors().all(|(other, mirror)| other == name && !mirror.is_ending)
            && !self.topics_by_id().any(|topic| is_own(topic))
    }

    /// The record that removes the copied defaults when their mirror is deleted without a promotion.
    pub(crate) fn forget_copied_defaults(&self, mirror: &str) -> Option<Record> {
        let mut defaults = TopicDefaults::clone(&self.topic_defaults);
        let had_any = !std::mem::take(&mut defaults.copied).is_empty();
        (had_any && self.mirror_of_defaults() == Some(mirror))
            .then_some(Record::TopicDefaultsChanged(defaults))
    }

    /// Whether the change is in effect.
    pub fn has_defaults_change(&self, change: &ChangeTopicDefaults) -> bool {
        self.next_defaults(change).is_ok_and(|next| next == *self.topic_defaults)
    }

    /// This image as it would be after the change, apart from the states of partitions. Fails if the
    /// controller would refuse the change.
    pub fn after_defaults_change(&self, change: &ChangeTopicDefaults) -> Result<Self, Failure> {
        let after = self.with_topic_defaults(self.next_defaults(change)?)?;
        if matches!(change, ChangeTopicDefaults::Alter { may_delete: false, .. })
            && let Some((topic, _)) = self.topics_at_risk(&after).next()
        {
            let message = format!(
                "the change can delete records of topic {}, and that was not confirmed; review it \
                 with `tidemark cluster defaults --dry-run`",
                quote(&topic.name)
            );
            return Err(Failure::new(ErrorCode::InvalidConfig, message));
        }
        Ok(after)
    }

    pub(crate) fn decide_topic_defaults(
        &self,
        change: &ChangeTopicDefaults,
    ) -> Result<Vec<Record>, Failure> {
        let after = self.after_defaults_change(change)?;
        if after.topic_defaults == self.topic_defaults {
            return Ok(Vec::new());
        }
        let mut records = old_data::raised_minimums(self, &after.topic_defaults);
        records.push(Record::TopicDefaultsChanged(TopicDefaults::clone(&after.topic_defaults)));
        // The racks are not part of a topic's configuration, so their change copies no topic.
        let changed =
            if after.topic_defaults.get(LEADER_RACKS) == self.topic_defaults.get(LEADER_RACKS) {
                after.topics_unshared(self)
            } else {
                after.topics_by_id().collect()
            };
        for changed in changed {
            let topic = self.topic_by_id(changed.id).expect("both images have the same topics");
            records.extend(partition_records(
                self,
                topic,
                &changed.config,
                after.leader_racks(changed),
            ));
        }
        Ok(records)
    }

    fn next_defaults(&self, change: &ChangeTopicDefaults) -> Result<TopicDefaults, Failure> {
        let mut next = TopicDefaults::clone(&self.topic_defaults);
        match change {
            ChangeTopicDefaults::Alter { changes, .. } => {
                let written = changes.iter().map(|(name, value)| (&**name, value.as_deref()));
                for (name, value) in TopicDefaults::changes(written)? {
                    match value {
                        Some(value) => drop(next.dynamic.insert(name, value)),
                        None => self.remove_default(&mut next, &name),
                    }
                }
            }
            ChangeTopicDefaults::Publish { run, configured } => {
                self.require_run(run.broker_id, run.broker_epoch)?;
                let configured = canonical(configured)?;
                next.by_broker.insert(run.broker_id, configured);
                next.by_broker.retain(|_, configured| !configured.is_empty());
                next = self.with_agreed_values(next);
            }
            ChangeTopicDefaults::Copy { mirror, defaults } => {
                if self.mirror_of_defaults() == Some(mirror.as_str()) {
                    next.copied = canonical(defaults)?;
                    next.copied.retain(|name, _| is_mirrored_setting(name));
                }
            }
        }
        Ok(self.with_overrides(next))
    }

    fn remove_default(&self, defaults: &mut TopicDefaults, name: &str) {
        defaults.dynamic.remove(name);
        if !defaults.by_broker.values().any(|configured| configured.contains_key(name)) {
            defaults.configured.remove(name);
        }
        if defaults.copied.contains_key(name) && self.mirror_of_defaults().is_none() {
            defaults.copied.remove(name);
        }
    }

    /// This image with other defaults. Refuses those that give a topic settings which it could not set
    /// itself.
    pub(super) fn with_topic_defaults(&self, defaults: TopicDefaults) -> Result<Self, Failure> {
        let (mut after, effective) = (self.clone(), defaults.effective());
        if effective == self.topic_defaults.effective() {
            after.set_topic_defaults(defaults)?;
            return Ok(after);
        }
        settings::check_together(&effective)?;
        after
            .apply(after.metadata_index, &old_data::raised_minimums(self, &defaults))
            .expect("each record gives an existing topic a value that it has in effect");
        after.set_topic_defaults(defaults)?;
        for changed in after.topics_unshared(self) {
            check_durability(self.require_topic(&changed.name)?, &changed.config)?;
        }
        let check = |image: &Self, topic: &Topic| {
            let given = image.effective_settings(topic).given;
            settings::check_together(&given).and_then(|()| image.check_tiering(topic, &given))
        };
        for topic in self.topics() {
            if let Err(failure) = check(&after, topic)
                && check(self, topic).is_ok()
            {
                let message = format!(
                    "topic {} would inherit a value that conflicts with its state or its own \
                     settings; set that value on the topic first: {}",
                    quote(&topic.name),
                    failure.message
                );
                return Err(Failure::new(ErrorCode::InvalidConfig, message));
            }
        }
        Ok(after)
    }
}

fn canonical(defaults: &TopicSettings) -> Result<TopicSettings, Failure> {
    TopicDefaults::canonical(defaults.iter().map(|(name, value)| (&**name, &**value)))
}
