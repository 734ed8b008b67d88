//! Mirrors, which copy topics from another cluster with their offsets.

use serde::{Deserialize, Serialize};

use crate::{
    BrokerId, LeaderEpoch, Offset, PartitionIndex, TimestampMs, TopicPartition,
    messages::{OffsetToCommit, Rule},
    wildcard,
};

/// What a mirror copies, and from where.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorConfig {
    /// The name of a file in the brokers' `sources_dir`, without its extension.
    pub source: String,
    /// Names in which `*` matches anything. Empty: all topics.
    pub topics: Vec<String>,
    pub exclude: Vec<String>,
    /// Bytes per second for the whole cluster.
    pub throttle: Option<u64>,
    /// Whether ACLs and quotas are copied too.
    pub copies_access: bool,
    /// The groups that are copied. Without a pattern the field is left out.
    #[serde(default, skip_serializing_if = "GroupPatterns::is_empty")]
    pub groups: GroupPatterns,
}

impl MirrorConfig {
    /// The flags of `tidemark mirror start` that are set here and absent from `new`.
    pub fn dropped_by(&self, new: &Self) -> Vec<String> {
        let lists = [
            ("--topics", &self.topics, &new.topics),
            ("--exclude", &self.exclude, &new.exclude),
            ("--groups", &self.groups.include, &new.groups.include),
            ("--exclude-groups", &self.groups.exclude, &new.groups.exclude),
        ];
        let lists = lists.into_iter().filter(|(_, old, new)| !old.is_empty() && new.is_empty());
        let mut flags: Vec<_> =
            lists.map(|(flag, old, _)| format!("{flag} '{}'", old.join(","))).collect();
        let throttle = self.throttle.filter(|_| new.throttle.is_none());
        flags.extend(throttle.map(|bytes| format!("--throttle {bytes}")));
        flags.extend((self.copies_access && !new.copies_access).then(|| "--access".to_owned()));
        flags
    }
}

/// Group ids in which `*` matches anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupPatterns {
    /// Empty: all groups.
    pub include: Vec<String>,
    pub exclude: Vec<String>,
}

impl GroupPatterns {
    /// Whether there is no pattern, so that all groups are included.
    pub fn is_empty(&self) -> bool {
        self.include.is_empty() && self.exclude.is_empty()
    }

    pub fn includes(&self, group: &str) -> bool {
        let names = |patterns: &[String]| patterns.iter().any(|it| wildcard::matches(it, group));
        (self.include.is_empty() || names(&self.include)) && !names(&self.exclude)
    }
}

/// Checks, starts, promotes or deletes a mirror. It requires the ACL `alter cluster`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangeMirrorRequest {
    pub name: String,
    pub action: MirrorAction,
    pub timeout_ms: u32,
    /// The findings that do not block the action. A client of 0.5.0 sends `None`; see
    /// [`Self::waivers`].
    #[serde(default)]
    waivers: Option<Vec<MirrorWaiver>>,
}

impl ChangeMirrorRequest {
    pub fn new(
        name: String,
        action: MirrorAction,
        waivers: &[MirrorWaiver],
        timeout_ms: u32,
    ) -> Self {
        Self { name, action, timeout_ms, waivers: Some(waivers.to_vec()) }
    }

    /// A client of 0.5.0 cannot send any. It asks about dropped options and diverged topics itself, and
    /// has its own field for local access.
    pub fn waivers(&self) -> Vec<MirrorWaiver> {
        self.waivers.clone().unwrap_or_else(|| {
            let keeps_access = self.action.promotion().is_some_and(|options| !options.is_fail_back);
            let mut waivers = vec![MirrorWaiver::DroppedOptions, MirrorWaiver::DivergedRecords];
            waivers.extend(keeps_access.then_some(MirrorWaiver::LocalAccess));
            waivers
        })
    }
}

/// The operator's answer to a finding, which then does not block the action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MirrorWaiver {
    /// Everybody may read the copies of a secured source.
    OpenCluster,
    /// The new configuration may lack options of the stored one.
    DroppedOptions,
    /// This cluster may allow more than the source.
    LocalAccess,
    /// The client saves [`ChangeMirrorResponse::older_records`] before the adoption.
    OlderRecords,
    /// The client saves the records of diverged topics before it replaces them.
    DivergedRecords,
    /// No copied record names a schema id that may mean another schema here.
    SchemaIds,
}

/// Every action can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MirrorAction {
    /// Inspects the source, and changes nothing.
    Check { config: MirrorConfig, adopt: bool },
    /// Checks, and then creates the mirror or replaces its configuration, unless a finding blocks
    /// that. With `adopt`, existing topics of the same names become copies, and access is copied if the
    /// source's mirror copied it.
    Start { config: MirrorConfig, adopt: bool },
    /// Makes copies writable; all of them if `topics` is empty, which also ends the mirror. Without
    /// `force`, only the mirror's supervisor accepts it.
    Promote { topics: Vec<String>, force: bool },
    /// Deletes the mirror, and its topics that are not promoted.
    Delete,
    /// Reports the blockers and warnings of `Promote`, and promotes nothing.
    CheckPromotion { topics: Vec<String>, force: bool },
    /// Like `Delete`, and removes the copied ACLs and quotas that no promoted topic may need.
    DeleteWithAccess,
    /// Like `Promote` and `CheckPromotion`, with further options.
    PromoteWith(PromotionOptions),
    /// Like `Start` with `adopt`, for a source that was promoted from this cluster.
    FailBack {
        config: MirrorConfig,
        dry_run: bool,
        /// The promotion that is to follow. What would block that blocks this too.
        #[serde(default)]
        promotion: Option<PromotionOptions>,
    },
    /// Forgets the stored findings about these topics, or all of the mirror's if `topics` is empty,
    /// and returns them as warnings.
    Accept { topics: Vec<String> },
}

impl MirrorAction {
    /// The options of an action that promotes, or checks a promotion.
    pub fn promotion(&self) -> Option<PromotionOptions> {
        match self {
            Self::Promote { topics, force } | Self::CheckPromotion { topics, force } => {
                let topics = topics.clone();
                let force = *force;
                let dry_run = matches!(self, Self::CheckPromotion { .. });
                Some(PromotionOptions { topics, force, dry_run, ..PromotionOptions::default() })
            }
            Self::PromoteWith(options) => Some(options.clone()),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PromotionOptions {
    /// Empty: all topics.
    pub topics: Vec<String>,
    pub force: bool,
    pub dry_run: bool,
    pub restored_writes: RestoredWrites,
    /// Whether the topics count as adopted, even if they have all been replaced since.
    pub is_fail_back: bool,
}

/// Which of the source's restrictions of writes in the last 24 hours a promotion reverts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RestoredWrites {
    /// None, and any that exist block a planned promotion. Earlier releases also call it `Recent`.
    #[default]
    #[serde(alias = "Recent")]
    Ask,
    /// Those of these principals.
    Users(Vec<String>),
}

impl RestoredWrites {
    pub fn users(&self) -> &[String] {
        match self {
            Self::Ask => &[],
            Self::Users(users) => users,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangeMirrorResponse {
    /// The id of the source.
    pub cluster_id: String,
    /// The topics that the action is about, or the first 10,000.
    pub topics: Vec<MirrorTopic>,
    /// The number of groups with offsets in them.
    pub groups: u32,
    /// Why the action was not carried out.
    pub blockers: Vec<String>,
    pub warnings: Vec<String>,
    /// Those of the warnings that need no action.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Shell commands that grant the source's user the rights that it lacks.
    #[serde(default)]
    pub grants: Vec<String>,
    /// The ACLs that a promotion adds again, or removes if they deny.
    #[serde(default)]
    pub restored_acls: Vec<Rule>,
    /// Whether a blocker stays until somebody acts, so that repeating the request is of no use.
    #[serde(default)]
    pub needs_operator: bool,
    /// The records that an adoption deletes, because the source has deleted them.
    #[serde(default)]
    pub older_records: Vec<OlderRecords>,
    /// Whether a fail-back has been completed already, so that nothing was done.
    #[serde(default)]
    pub is_complete: bool,
}

/// The offsets of a partition that this cluster's retention keeps, and that the source has deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OlderRecords {
    pub topic: String,
    pub partition: PartitionIndex,
    /// The first offset that the retention here keeps.
    pub start: Offset,
    /// The exclusive end of those offsets.
    pub end: Offset,
}

/// A topic of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorTopic {
    pub name: String,
    pub partitions: u32,
    /// Offsets that the source has and this cluster lacks. `None`: a partition's leader has not heard
    /// from the source.
    pub lag_records: Option<u64>,
    /// The copy has everything that the source had this long ago.
    pub lag_ms: u64,
    /// The size of one replica in the source. Only a check finds it out.
    pub size_bytes: Option<u64>,
    /// Partitions with an open transaction.
    pub undecided_partitions: u32,
    pub is_promoting: bool,
    /// Whether the source may lack some of its records: a partition is not known to follow it.
    #[serde(default)]
    pub may_have_own_records: bool,
    /// Whether a partition has stopped until a `resync`. In a check: whether one will.
    #[serde(default)]
    pub is_stopped: bool,
}

/// Asks any broker about all mirrors.
///
/// It requires the ACL `describe cluster`, and `alter cluster` for the text of problems and
/// warnings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeMirrorsRequest {
    pub timeout_ms: u32,
}

impl DescribeMirrorsRequest {
    pub fn new(timeout_ms: u32) -> Self {
        Self { timeout_ms }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeMirrorsResponse {
    pub mirrors: Vec<MirrorStatus>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorStatus {
    pub name: String,
    pub config: MirrorConfig,
    /// The id of the source.
    pub cluster_id: String,
    /// The broker that copies settings and group offsets.
    pub supervisor: Option<BrokerId>,
    /// The topics that are not promoted: at most 10,000 over all mirrors, those with most lag first.
    pub topics: Vec<MirrorTopic>,
    /// How long ago the stored group offsets were read from the source.
    pub offsets_age_ms: Option<u64>,
    /// Why something is not copied.
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
    /// Topics that are missing from `topics`, because of its limit or of the caller's ACLs.
    #[serde(default)]
    pub unlisted_topics: u32,
    /// Whether the caller lacks the ACL `alter cluster`, and sees only the topics that it may describe.
    #[serde(default)]
    pub is_restricted: bool,
    /// The numbers of ACLs and quotas that the mirror has created.
    #[serde(default)]
    pub copied_acls: u32,
    #[serde(default)]
    pub copied_quotas: u32,
}

/// Asks the leader of a mirrored partition to compare a part of it with the source.
///
/// It requires the ACL `alter cluster`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VerifyMirrorRequest {
    pub partition: TopicPartition,
    pub from: Offset,
    pub timeout_ms: u32,
}

impl VerifyMirrorRequest {
    pub fn new(partition: TopicPartition, from: Offset, timeout_ms: u32) -> Self {
        Self { partition, from, timeout_ms }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VerifyMirrorResponse {
    /// Where to continue.
    pub next: Offset,
    /// The copy's high watermark.
    pub end: Offset,
    /// Records that are equal on both sides, including transaction markers.
    pub equal_records: u64,
    /// The first offset that differs.
    pub difference: Option<Offset>,
}

/// A node asks another about the partitions of a mirror that it leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorProgressRequest {
    pub name: String,
    /// The last partition of the previous page.
    pub after: Option<TopicPartition>,
    /// Makes the copies of topics without ids compare their last batch with the source again. They are
    /// not following until they have.
    #[serde(default)]
    pub rechecks: bool,
}

impl MirrorProgressRequest {
    pub fn new(name: String, after: Option<TopicPartition>) -> Self {
        Self { name, after, rechecks: false }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorProgressResponse {
    /// At most 10,000, in order.
    pub partitions: Vec<(TopicPartition, CopyProgress)>,
    /// Only the supervisor knows it.
    pub offsets_age_ms: Option<u64>,
    /// Only the first page has them.
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
}

/// How far a leader has copied a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CopyProgress {
    pub leader_epoch: LeaderEpoch,
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    /// The source's high watermark in its last response.
    pub source_end: Option<Offset>,
    /// The copy has everything that the source had at this time.
    pub complete_ms: Option<TimestampMs>,
    pub lag_ms: u64,
    /// Whether the copy is known to continue where the source does, and has no problem.
    pub is_following: bool,
    /// Whether the barrier of a promotion is committed.
    pub is_sealed: bool,
    /// The copy has followed the source's log start up to here.
    #[serde(default)]
    pub log_start: Option<Offset>,
    /// Whether its keys have yet to be compared with the source's after an interruption.
    #[serde(default)]
    pub is_suspect: bool,
}

/// A mirror's supervisor passes the source's group offsets to their coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorOffsetsRequest {
    pub name: String,
    /// The supervisor's leader epoch, and the number of its reading. Earlier ones get
    /// `StaleRequest`.
    pub sequence: (LeaderEpoch, u64),
    /// The coordinator waits until it has this much metadata.
    pub metadata_index: u64,
    pub groups: Vec<(String, Vec<OffsetToCommit>)>,
    /// Offsets that the source no longer has. Only copied ones are removed.
    #[serde(default)]
    pub removed: Vec<(String, TopicPartition)>,
    /// Whether these are the log starts of topics that are being promoted, and not the source's offsets.
    #[serde(default)]
    pub is_promoting: bool,
}

impl MirrorOffsetsRequest {
    pub fn new(
        name: String,
        sequence: (LeaderEpoch, u64),
        metadata_index: u64,
        groups: Vec<(String, Vec<OffsetToCommit>)>,
    ) -> Self {
        Self { name, sequence, metadata_index, groups, removed: Vec::new(), is_promoting: false }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorOffsetsResponse {
    /// Groups that have committed other offsets in this cluster, which are kept.
    pub local_groups: Vec<String>,
}

/// A mirror's supervisor asks a broker which offsets its groups have in the mirror's topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListMirrorOffsetsRequest {
    pub name: String,
    /// The last entry of the previous page.
    pub after: Option<(String, TopicPartition)>,
    /// If there are any, it asks instead for all offsets below these, whoever has committed them.
    #[serde(default)]
    pub below: Vec<(TopicPartition, Offset)>,
}

impl ListMirrorOffsetsRequest {
    pub fn new(name: String, after: Option<(String, TopicPartition)>) -> Self {
        Self { name, after, below: Vec::new() }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListMirrorOffsetsResponse {
    /// Groups and partitions, in order.
    pub offsets: Vec<(String, TopicPartition)>,
    pub has_more: bool,
    /// Whether it is the answer to `below`, which a broker of 0.5.0 ignores.
    #[serde(default)]
    pub is_below: bool,
}
