//! The [feature level](crate::feature_level) that each command and record requires, and the record
//! that raises the level. `machine/levels.rs` checks that all nodes support it.

use tidemark_protocol::{BrokerId, Failure, messages::TopicSettings};

use super::alter_topic;
use crate::{
    access::{AccessChange, USER_NAME_BYTES_MAX},
    balancing::BALANCING,
    command::Command,
    feature_level::{Feature, FeatureLevel},
    group_settings::SHARE_GROUPS,
    image::Image,
    leader_racks::RACK_PREFERENCE,
    listeners::LISTENERS,
    record::Record,
    settings,
    tiering::TIERING,
    topic_defaults::TOPIC_DEFAULTS,
};

const ACCESS_CONTROL: Feature = Feature::new(FeatureLevel::V2, "users, ACLs and quotas");
/// Nodes of level 2 stop at an ACL with either of these.
const LONG_PRINCIPALS: Feature = Feature::new(FeatureLevel::V3, "ACLs for names above 128 bytes");
const CIDR_HOSTS: Feature = Feature::new(FeatureLevel::V3, "ACLs for CIDR blocks");

/// The feature that a change of users, ACLs or quotas needs.
fn of_access_change(change: &AccessChange) -> Feature {
    match change {
        AccessChange::AddRule(rule) if rule.user.len() > USER_NAME_BYTES_MAX => LONG_PRINCIPALS,
        AccessChange::AddRule(rule) if rule.host.contains('/') => CIDR_HOSTS,
        _ => ACCESS_CONTROL,
    }
}

/// The feature that a topic setting needs. Takes its canonical name and value.
fn of_setting(name: String, value: &str) -> Option<Feature> {
    if name == settings::LEADER_RACKS {
        return Some(RACK_PREFERENCE);
    }
    if settings::needs_tiering(&name, value) {
        return Some(Feature::setting(TIERING.level(), name));
    }
    if settings::SCHEMAS.iter().any(|it| it.name == name) {
        return Some(Feature::setting(settings::REGISTRY.level(), name));
    }
    settings::is_newer_than_first_release(&name, value)
        .then(|| Feature::setting(FeatureLevel::V2, name))
}

fn highest(features: impl IntoIterator<Item = Feature>) -> Option<Feature> {
    features.into_iter().max_by_key(Feature::level)
}

/// The level that a topic's settings need.
pub(crate) fn level_of_settings(given: &TopicSettings) -> FeatureLevel {
    let features = given.clone().into_iter().filter_map(|(name, value)| of_setting(name, &value));
    features.map(|feature| feature.level()).max().unwrap_or_default()
}

impl Command {
    /// The feature with the highest level among those that the command uses.
    pub fn required_feature(&self) -> Option<Feature> {
        match self {
            Self::ChangeAccess { changes } => {
                highest(changes.iter().map(of_access_change)).or(Some(ACCESS_CONTROL))
            }
            Self::CreateTopic(command) => {
                let given =
                    settings::canonical(command.given.as_ref().unwrap_or(&command.settings));
                highest(
                    given.ok()?.into_iter().filter_map(|(name, value)| of_setting(name, &value)),
                )
            }
            Self::AlterTopic(command) => {
                let changes = alter_topic::changes(command).ok()?.into_iter();
                highest(changes.filter_map(|(name, value)| of_setting(name, &value?)))
            }
            _ => None,
        }
    }
}

impl Record {
    /// The lowest level at which every node understands the record.
    pub(crate) fn required_level(&self) -> FeatureLevel {
        match self {
            Self::AccessChanged { changes } => {
                highest(changes.iter().map(of_access_change)).unwrap_or(ACCESS_CONTROL).level()
            }
            Self::TopicCreated { given: Some(given), .. }
            | Self::TopicSettingsChanged { given: Some(given), .. } => level_of_settings(given),
            Self::ListenersChanged { .. } => LISTENERS.level(),
            Self::TieringChanged { .. } | Self::DiskSpaceChanged { .. } => TIERING.level(),
            Self::MirrorChanged(record) => record.required_level(),
            Self::Founded { .. } | Self::FirstPromotion => FeatureLevel::V4,
            Self::TopicDefaultsChanged(_) | Self::InheritedAtSource { .. } => TOPIC_DEFAULTS.level(),
            Self::BalancingChanged(_) => BALANCING.level(),
            Self::GroupSettingsChanged { .. } => SHARE_GROUPS.level(),
            Self::BrokerRegistered { .. }
            | Self::BrokerChanged { .. }
            | Self::BrokerUnregistered { .. }
            | Self::TopicCreated { given: None, .. }
            | Self::PartitionsAdded { .. }
            | Self::PartitionsChanged { .. }
            | Self::TopicSettingsChanged { given: None, .. }
            | Self::TopicDeleted { .. }
            | Self::ReplicationThrottled { .. }
            | Self::ProducerIdsAllocated { .. }
            // It needs no earlier raise.
            | Self::LevelRaised { .. } => FeatureLevel::V1,
        }
    }
}

impl Image {
    /// Puts a raise of the level in front of records that need one. It is derived from the records,
    /// so a command that is refused or changes nothing leaves the level alone.
    pub(crate) fn raise_level_for(&self, records: &mut Vec<Record>) {
        let required = records.iter().map(Record::required_level).max().unwrap_or_default();
        // Level 2 has no record of its own: its nodes could not read one.
        if required > self.feature_level.max(FeatureLevel::V2) {
            records.insert(0, Record::LevelRaised { level: required });
        }
    }

    /// A broker of the first release, as far as the metadata says. A controller of that release takes
    /// each broker that registers for one.
    pub fn first_release_broker(&self) -> Option<BrokerId> {
        self.brokers().find(|broker| !broker.supports_access).map(|broker| broker.id)
    }

    /// Refuses what a node of the first release does not know. The active controller checks it, and
    /// before that the broker that asks it, `me`: that controller may be of the first release itself.
    pub fn check_upgraded(&self, me: Option<BrokerId>, command: &Command) -> Result<(), Failure> {
        let Some(feature) = command.required_feature() else { return Ok(()) };
        let Some(broker) = self.first_release_broker() else { return Ok(()) };
        let is_mistaken = me.and_then(|me| self.broker(me)).is_some_and(|me| !me.supports_access);
        let node = if is_mistaken {
            "the active controller".to_owned()
        } else {
            format!("broker {broker}")
        };
        Err(feature.unsupported_by(&node))
    }
}
