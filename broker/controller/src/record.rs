//! Records of the metadata log. Every node applies them in the same order.
//!
//! `docs/design/compatibility.md` explains how to add a record.
//!
//! Variants are stored by name, and fields by position. A new field goes at the end, with a
//! default. An older build stops at a variant that it does not know: if it skipped the record, its
//! metadata would diverge from that of the other nodes.

mod entry;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerEpoch, BrokerId, DirectoryId, LeaderEpoch, PartitionIndex, TimestampMs, TopicId,
    TopicPartition,
    findings::Findings,
    messagepack::MessageError,
    messages::{Rule, TopicSettings},
};

pub use self::entry::LogEntry;
pub use crate::definitions::IncarnationId;
use crate::{
    access::AccessChange,
    command::Answer,
    definitions::Listeners,
    feature_level::FeatureLevel,
    image::{
        Partition, Topic,
        balancing::{Cancellation, Settings},
        mirrors::{
            CopyName, IdGuard, Mirror, MirroredTopic, OwnSettings, Promotion, UnreadSchemas,
        },
        step::Step,
        tiering::Tiering,
        topic_defaults::TopicDefaults,
    },
    settings,
};

/// Records to commit together, and the response to send afterwards. Without records nothing changes.
pub type Decision = (Vec<Record>, Answer);

/// One change of the metadata. The records of a decision are committed together or not at all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// A broker process started. It is fenced, and its broker epoch is the index of this entry. A
    /// broker that was draining stays so.
    BrokerRegistered {
        broker_id: BrokerId,
        incarnation: IncarnationId,
        directory: DirectoryId,
        host: String,
        port: u16,
        rack: Option<String>,
        /// See [`RegisterBroker::supports_access`](crate::RegisterBroker::supports_access).
        #[serde(default)]
        supports_access: bool,
    },
    /// The state of a broker after a change.
    BrokerChanged {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
        fenced: bool,
        in_controlled_shutdown: bool,
        draining: bool,
        #[serde(default)]
        read_only: bool,
        /// See [`RegisterBroker::supports_access`](crate::RegisterBroker::supports_access).
        #[serde(default)]
        supports_access: bool,
    },
    /// The broker is removed. It holds no replicas.
    BrokerUnregistered { broker_id: BrokerId },
    /// The topic exists, without partitions yet. `settings` is [`Topic::settings`].
    TopicCreated {
        id: TopicId,
        name: String,
        settings: TopicSettings,
        /// `None`: written by release 0.1.0.
        #[serde(default)]
        given: Option<TopicSettings>,
    },
    /// Partitions were added, from index `first_partition` on. All replicas of an empty log are in
    /// sync, so every replica starts in the ISR, and the first one leads in leader epoch 0. If some
    /// of the brokers are not eligible, a `PartitionsChanged` in the same entry removes them from
    /// the ISR.
    PartitionsAdded {
        topic_id: TopicId,
        first_partition: PartitionIndex,
        /// The replicas of each partition, in order of preference.
        replicas: Vec<Vec<BrokerId>>,
    },
    /// Partitions of one topic, after a change.
    PartitionsChanged { topic_id: TopicId, changes: Vec<PartitionChange> },
    /// All settings of a topic that differ from their default, after a change.
    TopicSettingsChanged {
        topic_id: TopicId,
        settings: TopicSettings,
        /// `None`: written by release 0.1.0.
        #[serde(default)]
        given: Option<TopicSettings>,
    },
    /// The topic, its partitions and their data are deleted.
    TopicDeleted { topic_id: TopicId },
    /// See [`crate::Image::replication_throttle`].
    ReplicationThrottled { bytes_per_second: Option<u64> },
    /// Producer ids below `next` are allocated to brokers and are never allocated again.
    ProducerIdsAllocated { next: u64 },
    /// Users and rules change, in this order.
    AccessChanged { changes: Vec<AccessChange> },
    /// The cluster's feature level rises. It comes before the records that need the level.
    LevelRaised { level: FeatureLevel },
    /// All additional listeners of a broker, after a change.
    ListenersChanged { broker_id: BrokerId, listeners: Listeners },
    /// The tiering state of some partitions of one topic, after a change.
    TieringChanged { topic_id: TopicId, partitions: Vec<(PartitionIndex, Tiering)> },
    /// A broker asks for its replicas to be offloaded, or stops asking.
    DiskSpaceChanged { broker_id: BrokerId, is_short: bool },
    /// A mirror changes, or something that it copies.
    MirrorChanged(MirrorRecord),
    /// All settings of a group, after a change.
    GroupSettingsChanged { group: String, settings: TopicSettings },
    /// See [`crate::Image::founding_level`].
    Founded { level: FeatureLevel },
    /// See [`crate::Image::has_promoted`].
    FirstPromotion,
    /// All cluster-wide topic defaults, after a change.
    TopicDefaultsChanged(TopicDefaults),
    /// The settings that the source of a mirror's copy inherits, after a change.
    InheritedAtSource { topic_id: TopicId, names: BTreeSet<String> },
    /// The continuous balancer is configured, has begun or cancelled moves, or must leave partitions alone.
    BalancingChanged(BalancingRecord),
}

impl Record {
    /// The record for other own settings of a topic, without a change of its minimum ISR size.
    pub(crate) fn own_settings_changed(topic: &Topic, given: TopicSettings) -> Self {
        let settings = settings::in_force(&given, topic.minimum.clone());
        Self::TopicSettingsChanged { topic_id: topic.id, settings, given: Some(given) }
    }

    /// The level to which this record raises the cluster, if it does.
    pub(crate) fn raised_level(&self) -> Option<FeatureLevel> {
        match self {
            Self::LevelRaised { level } => Some(*level),
            _ => None,
        }
    }
}

/// One change of a mirror, or of something that it copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorRecord {
    /// `None` also forgets its topics.
    Mirror(String, Option<Mirror>),
    Topic(TopicId, MirroredTopic),
    Halted(TopicPartition, String),
    /// Beside the record that makes these changes.
    Access(String, Vec<AccessChange>),
    /// Likewise: the digest of each user's new credentials, or `None` if the user is removed. It also
    /// carries the [`UpgradeSchedule`](crate::UpgradeSchedule).
    Users(String, Vec<(String, Option<u64>)>),
    /// Adds a name to the `deleted` topics of the mirror's history, or removes it.
    PromotedDeleted {
        mirror: String,
        topic: String,
        is_deleted: bool,
    },
    /// Changes the `fences` of the mirror's history, in this order.
    Fences(String, Vec<(Rule, Option<TimestampMs>)>),
    Fact(Fact),
}

/// Replaces one entry of [`Facts`](crate::image::mirrors::Facts). A snapshot has one for each entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fact {
    Findings(TopicPartition, Findings),
    SourceEpochs(TopicId, LeaderEpoch),
    Promotion(TopicId, Promotion),
    UnreadSchemas(String, Option<UnreadSchemas>),
    OwnSettings(CopyName, Option<OwnSettings>),
    EarlierCleanup(TopicId, TopicSettings),
    /// From feature level 6 on.
    IdGuard(String, IdGuard),
}

/// One change of [`Balancing`](crate::balancing::Balancing).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BalancingRecord {
    Configured(Settings),
    /// It follows the changes of the partitions in its entry.
    Round {
        now_ms: TimestampMs,
        begun: Vec<Step>,
        cancelled: Vec<(TopicPartition, Cancellation)>,
    },
    Held(Vec<TopicPartition>),
}

/// One partition after a change. The change applies to the state with the previous partition epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionChange {
    pub partition: PartitionIndex,
    pub state: Partition,
    /// The new leader may lack committed records.
    pub is_unclean: bool,
}

/// An entry of the log that this build cannot read.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    #[error(
        "the entry needs feature level {found}, but this build supports up to {}; start a newer \
         build",
        FeatureLevel::LATEST
    )]
    Version { found: u8 },
    #[error("the entry cannot be decoded: {0}")]
    Decode(#[from] MessageError),
}
