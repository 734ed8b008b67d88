//! The part of an image that describes mirrors, their copies and their promotions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    LeaderEpoch, Offset, TimestampMs, TopicId, TopicPartition,
    findings::Findings,
    messages::{MirrorConfig, QuotaEntity, Rule, TopicSettings},
    shared_map::SharedMap,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    pub config: MirrorConfig,
    /// The id of the source. The mirror copies from no other cluster.
    pub cluster_id: String,
    /// Tells mirrors of the same name apart.
    pub started_ms: TimestampMs,
    /// Whether it takes no new topics, and ends when all are promoted.
    pub is_ending: bool,
}

/// The ACLs and quotas that a mirror has created. It changes no others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedAccess {
    pub rules: BTreeSet<Rule>,
    pub quotas: BTreeSet<QuotaEntity>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorPhase {
    Copying,
    /// Leaders copy nothing more, and append their barriers.
    Promoting,
    /// An ordinary topic, which the mirror leaves alone.
    Promoted,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirroredTopic {
    pub mirror: String,
    /// `None` if the source has no topic ids.
    pub source_id: Option<TopicId>,
    pub phase: MirrorPhase,
    /// When it became a copy. Offsets that groups committed here before are replaced.
    pub since_ms: TimestampMs,
    /// A time at which the source had nothing that the topic lacks. `None` for an adopted topic that
    /// has yet to catch up.
    pub complete_ms: Option<TimestampMs>,
}

/// What a mirror remembers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// Topics that were deleted here after their promotion. They are not copied again.
    pub(crate) deleted: BTreeSet<String>,
    /// When an `Allow` rule for writes was removed, or a `Deny` rule added, to follow the source.
    pub(crate) fences: BTreeMap<Rule, TimestampMs>,
}

/// By user: its mirror, and the digest of the credentials that it has copied. A user whose credentials
/// differ has been changed here. The table also holds the [`UpgradeSchedule`](crate::UpgradeSchedule).
pub(crate) type CopiedUsers = BTreeMap<String, (String, u64)>;

/// The part of an image that concerns mirrors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mirrors {
    pub(crate) by_name: Arc<BTreeMap<String, Mirror>>,
    pub(crate) access: Arc<BTreeMap<String, CopiedAccess>>,
    pub(crate) topics: SharedMap<TopicId, MirroredTopic>,
    /// With the reason.
    pub(crate) halted: SharedMap<TopicPartition, String>,
    pub(crate) history: Arc<BTreeMap<String, History>>,
    /// It has a section of its own in a snapshot.
    pub(crate) users: Arc<CopiedUsers>,
    pub(crate) facts: Facts,
}

/// The latest promotion of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// The id of the cluster of which it was a copy.
    pub source: String,
    pub copied_access: bool,
    /// The leader epoch that began with it in all partitions.
    pub epoch: LeaderEpoch,
    /// Partitions that were added later are missing.
    pub partitions: Vec<PromotedPartition>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotedPartition {
    /// The first offset that clients could write.
    pub offset: Offset,
    /// By how much this and all earlier promotions have raised the epoch.
    pub skipped_epochs: LeaderEpoch,
}

/// A mirror cannot read the schemas of its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadSchemas {
    pub since_ms: TimestampMs,
    pub is_accepted: bool,
}

/// Keeps a mirror from copying records whose schema ids may mean other schemas here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdGuard {
    pub clearance: Clearance,
    /// Whether the operator has vouched that the records name no id that both clusters use.
    pub allows_overlap: bool,
}

/// Which records a mirror may copy, by the last comparison of the two registries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Clearance {
    /// All: the source's brokers cannot tell whether its registry has changed.
    #[default]
    Unlimited,
    /// Those that were written while all ids of the source were below this one. All ids that mean something
    /// else here are above it.
    Below(u32),
    /// Those that were written while the source's registry had at most this revision.
    UpTo(u64),
    /// None, because an id has two meanings.
    Withheld,
}

/// What a deleted copy had and its source does not give, for the next copy of that name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnSettings {
    pub(crate) given: TopicSettings,
    pub(crate) replication_factor: u16,
}

/// The names of a mirror and of a topic.
pub(crate) type CopyName = (String, String);

/// What the metadata knows of mirrors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Facts {
    pub(crate) findings: SharedMap<TopicPartition, Findings>,
    /// A bound on the source's leader epochs. A topic whose source has low epochs needs no entry.
    pub(crate) source_epochs: SharedMap<TopicId, LeaderEpoch>,
    /// It outlives the mirror.
    pub(crate) promotions: SharedMap<TopicId, Arc<Promotion>>,
    pub(crate) unread_schemas: SharedMap<String, UnreadSchemas>,
    pub(crate) id_guards: SharedMap<String, IdGuard>,
    pub(crate) own_settings: SharedMap<CopyName, OwnSettings>,
    /// The cleanup and retention settings that a topic had before its adoption.
    pub(crate) earlier_cleanup: SharedMap<TopicId, TopicSettings>,
}
