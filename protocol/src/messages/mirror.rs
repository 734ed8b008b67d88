//! Mirrors, which copy topics from another cluster with their offsets.

use serde::{Deserialize, Serialize};

use crate::{
    BrokerId, LeaderEpoch, Offset, TimestampMs, TopicPartition,
    message::{AddedApi, AddedRequest},
    messages::OffsetToCommit,
};

/// What a mirror copies, and from where.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorConfig {
    /// The name of a file in the brokers' `sources_dir`, without `.toml`.
    pub source: String,
    /// Names in which `*` matches anything. Empty: all topics.
    pub topics: Vec<String>,
    pub exclude: Vec<String>,
    /// Bytes per second for the whole cluster.
    pub throttle: Option<u64>,
    /// Whether ACLs and quotas are copied too.
    pub copies_access: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangeMirrorRequest {
    pub name: String,
    pub action: MirrorAction,
    pub timeout_ms: u32,
}

impl ChangeMirrorRequest {
    pub fn new(name: String, action: MirrorAction, timeout_ms: u32) -> Self {
        Self { name, action, timeout_ms }
    }
}

/// Every action can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MirrorAction {
    /// Inspects the source, and changes nothing.
    Check { config: MirrorConfig, adopt: bool },
    /// Checks, and then creates the mirror or replaces its configuration, unless a finding blocks
    /// that. With `adopt`, existing topics of the same names become copies.
    Start { config: MirrorConfig, adopt: bool },
    /// Makes copies writable; all of them if `topics` is empty, which also ends the mirror. Without
    /// `force`, only the mirror's supervisor accepts it.
    Promote { topics: Vec<String>, force: bool },
    /// Deletes the mirror, and its topics that are not promoted.
    Delete,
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
}

impl AddedRequest for ChangeMirrorRequest {
    const API: AddedApi = AddedApi::ChangeMirror;
    type Response = ChangeMirrorResponse;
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
}

/// Asks any broker about all mirrors.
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

impl AddedRequest for DescribeMirrorsRequest {
    const API: AddedApi = AddedApi::DescribeMirrors;
    type Response = DescribeMirrorsResponse;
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
}

/// Asks the leader of a mirrored partition to compare a part of it with the source.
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

impl AddedRequest for VerifyMirrorRequest {
    const API: AddedApi = AddedApi::VerifyMirror;
    type Response = VerifyMirrorResponse;
}

/// A node asks another about the partitions of a mirror that it leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorProgressRequest {
    pub name: String,
    /// The last partition of the previous page.
    pub after: Option<TopicPartition>,
}

impl MirrorProgressRequest {
    pub fn new(name: String, after: Option<TopicPartition>) -> Self {
        Self { name, after }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorProgressResponse {
    /// At most 10,000, in order.
    pub partitions: Vec<(TopicPartition, CopyProgress)>,
    /// Only the supervisor knows it.
    pub offsets_age_ms: Option<u64>,
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
}

impl AddedRequest for MirrorProgressRequest {
    const API: AddedApi = AddedApi::MirrorProgress;
    type Response = MirrorProgressResponse;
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
}

/// A mirror's supervisor passes the source's group offsets to their coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorOffsetsRequest {
    pub name: String,
    /// The supervisor's leader epoch, and the number of its reading. Earlier ones are refused.
    pub sequence: (LeaderEpoch, u64),
    /// The coordinator waits until it has this much metadata.
    pub metadata_index: u64,
    pub groups: Vec<(String, Vec<OffsetToCommit>)>,
}

impl MirrorOffsetsRequest {
    pub fn new(
        name: String,
        sequence: (LeaderEpoch, u64),
        metadata_index: u64,
        groups: Vec<(String, Vec<OffsetToCommit>)>,
    ) -> Self {
        Self { name, sequence, metadata_index, groups }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorOffsetsResponse {
    /// Groups that have committed other offsets in this cluster, which are kept.
    pub local_groups: Vec<String>,
}

impl AddedRequest for MirrorOffsetsRequest {
    const API: AddedApi = AddedApi::MirrorOffsets;
    type Response = MirrorOffsetsResponse;
}
