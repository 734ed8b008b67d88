//! Backups in a bucket: their status, and restoring from them.

use serde::{Deserialize, Serialize};

use crate::{PartitionIndex, TimestampMs, TopicId};

/// Asks a broker about the backup of the partitions that it leads.
///
/// A client asks every broker, and takes the greatest lag. It requires the ACL `describe cluster`,
/// or `alter cluster` with `copy_now`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeBucketRequest {
    /// Whether to start copying everything now, without waiting for `bucket_lag`. The response does
    /// not wait for the copy.
    pub copy_now: bool,
    /// With `copy_now`: partitions and metadata count as `unprotected` until their objects have been
    /// looked for in the bucket within this time. A cut is taken too, and `lag_ms` is at least its age.
    #[serde(default)]
    pub checked_within_ms: Option<u64>,
    /// Asks only for `target_lag_ms`, `lag_ms`, `led_partitions` and `unprotected` of this topic, which the
    /// caller must be allowed to describe.
    #[serde(default)]
    pub topic: Option<TopicId>,
}

impl DescribeBucketRequest {
    pub fn new(copy_now: bool) -> Self {
        Self { copy_now, checked_within_ms: None, topic: None }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeBucketResponse {
    /// The broker's `bucket_url`.
    pub url: Option<String>,
    /// Its `bucket_lag`.
    pub target_lag_ms: u64,
    /// The recovery point: the bucket has everything that was committed this long ago, except in
    /// `unprotected` partitions.
    pub lag_ms: u64,
    /// The number of partitions of listed topics that the broker leads, so that a client can tell
    /// whether every one has a leader. The first unfenced broker adds the leaderless partitions
    /// with `copy_to_bucket=false`.
    pub led_partitions: u32,
    /// How many of the led partitions the broker copies.
    pub partitions: u32,
    /// How many of the copied partitions have an unknown recovery point, because the bucket has not
    /// caught up with them since this broker became their leader.
    pub unprotected: u32,
    /// The size of the copied partitions in the bucket.
    pub size_bytes: u64,
    /// Some of the reasons why copying fails.
    pub problems: Vec<String>,
    /// The same as `consistent_lag_ms`.
    #[serde(default)]
    pub cut_lag_ms: Option<u64>,
    /// Every object of its partitions was uploaded or read back within this time.
    #[serde(default)]
    pub verified_age_ms: Option<u64>,
    /// Objects that were found missing or corrupt, and are not replaced yet.
    #[serde(default)]
    pub damaged_objects: u64,
    /// What the operator should know, although nothing fails.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// From the active controller's node: the newest consistent cut has everything up to this long ago.
    #[serde(default)]
    pub consistent_lag_ms: Option<u64>,
}

/// One step of a restore from the broker's bucket. Every step can be repeated.
///
/// It requires the ACL `alter cluster`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "they are independent fields of a message")]
pub struct RestoreRequest {
    /// The id of the cluster whose backup is read, or its URL. `None`: this cluster when planning for
    /// one topic, and otherwise the only other cluster with topics in the bucket.
    pub source: Option<String>,
    /// The point in time. `None`: everything that was copied.
    pub at_ms: Option<TimestampMs>,
    pub step: RestoreStep,
    pub timeout_ms: u32,
    /// It is ignored.
    #[serde(default)]
    unused: Option<TimestampMs>,
    /// Whether a step continues after damage, and lists it in `shortfalls`. Otherwise it fails.
    #[serde(default)]
    pub accepts_shortfalls: bool,
    /// Whether to restore what an earlier restore from this source has restored, even if that undoes a
    /// later change.
    #[serde(default)]
    pub ignores_receipts: bool,
    /// Whether `Topics` imports the topics' subjects even if the whole registry was restored before.
    #[serde(default)]
    pub imports_subjects: bool,
    /// The str `Unspecified`; the str `Latest`, which omits the shortfalls about consistency; or a
    /// map from `Consistent` to [opt u64], the number of a consistent cut or `None` for the newest
    /// up to `at_ms`.
    #[serde(default)]
    pub state: RestoredState,
    /// Whether the backup of a cluster that enforced its ACLs may be restored although this one does not.
    #[serde(default)]
    pub allows_open: bool,
    /// The number of the cut that `Latest` extends, or 0 for none. `None`: the newest one up to `at_ms`.
    #[serde(default)]
    pub base_cut: Option<u64>,
    /// Whether topics may be restored although schema ids of their source mean something else here.
    #[serde(default)]
    pub allows_id_overlap: bool,
}

/// Which state of the backup is restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RestoredState {
    /// Like `Latest`, with a shortfall where that may be inconsistent.
    #[default]
    Unspecified,
    /// The starts and the group progress of a cut, with every later record that was copied, or those up to `at_ms`.
    Latest,
    /// The consistent cut with this number, or the newest one up to `at_ms`.
    Consistent { number: Option<u64> },
}

impl RestoreStep {
    pub const fn only_reads(&self) -> bool {
        matches!(
            self,
            Self::Plan { .. }
                | Self::PlanTopic { .. }
                | Self::Survey { .. }
                | Self::SurveyGroups { .. }
        )
    }
}

impl RestoreRequest {
    pub fn new(
        source: Option<String>,
        at_ms: Option<TimestampMs>,
        step: RestoreStep,
        timeout_ms: u32,
    ) -> Self {
        Self {
            source,
            at_ms,
            step,
            timeout_ms,
            unused: None,
            accepts_shortfalls: false,
            ignores_receipts: false,
            imports_subjects: false,
            state: RestoredState::Unspecified,
            allows_open: false,
            base_cut: None,
            allows_id_overlap: false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RestoreStep {
    /// Lists a page of the topics whose names sort after this one. An empty page is the last.
    /// Changes nothing.
    Plan { after: String },
    /// Finds one topic by its name or its id. It may be deleted. Changes nothing.
    PlanTopic { name: String },
    /// Creates these topics of the backup under these names, with their schemas if the backup is another
    /// cluster's.
    Topics { topics: Vec<(TopicId, String)> },
    /// Adds the group settings, ACLs and quotas, and the users if their credentials can be
    /// decrypted.
    Access,
    /// Restores the offsets and the queue progress in one partition of the backup's groups, for one
    /// restored topic or for all. Those that exist already are kept.
    Groups { partition: PartitionIndex, topic: Option<TopicId> },
    /// Imports the schema registry with its ids, and its settings. Existing schemas are kept.
    Schemas,
    /// Inspects the backups of these topics, as `Topics` would restore them. Changes nothing.
    Survey { topics: Vec<(TopicId, String)> },
    /// Finds those of these groups that `Groups` would restore once the topics exist. Changes nothing.
    SurveyGroups { partition: PartitionIndex, topic: Option<TopicId>, groups: Vec<String> },
}

/// Each step fills in its own fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreResponse {
    /// The id of the source.
    pub cluster_id: String,
    /// When the source last wrote its metadata to the bucket.
    pub catalog_ms: TimestampMs,
    /// The topics that the step has planned or restored.
    pub topics: Vec<BackupTopic>,
    /// The number of steps that restore groups.
    pub group_partitions: u32,
    /// The source's users that this cluster lacks. Passwords are backed up only with a key.
    pub missing_users: Vec<String>,
    /// How many ACLs and quotas, offsets, or schema versions were restored.
    pub restored: u64,
    /// Groups whose offsets were not restored, because they have members, or those that `SurveyGroups` has found.
    pub active_groups: Vec<String>,
    /// Always true. The CLI of 0.5.0 skips the step `Survey` without it.
    #[serde(default)]
    pub can_survey: bool,
    /// The time as of which group offsets and log starts are restored. `None`: the newest.
    #[serde(default)]
    pub cut_ms: Option<TimestampMs>,
    /// What the backup should have, and lacks.
    #[serde(default)]
    pub shortfalls: Vec<String>,
    /// What else the operator should know.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// In how many partitions the progress of share groups was restored.
    #[serde(default)]
    pub queue_partitions: u64,
    /// How many users were restored with their passwords.
    #[serde(default)]
    pub users: u64,
    /// The number of the consistent cut that the step has used.
    #[serde(default)]
    pub consistent_cut: Option<u64>,
    /// Whether that cut is much earlier than `at_ms`, or without it, than records that the step has seen.
    #[serde(default)]
    pub is_cut_outdated: bool,
    /// False from release 0.5.0, which does not check that a deleted topic was uploaded whole.
    #[serde(default)]
    pub checks_deletions: bool,
}

/// A topic of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "they are independent fields of a message")]
pub struct BackupTopic {
    /// The topic's id in the source.
    pub id: TopicId,
    pub name: String,
    pub partitions: u32,
    /// In the source, and as restored: at most one replica for each broker.
    pub replication_factors: (u16, u16),
    pub is_deleted: bool,
    /// Whether a topic of this name exists that was not restored from this one.
    pub is_name_taken: bool,
    /// From `Survey` and `Topics`: the sum of its partitions' offset ranges.
    pub records: u64,
    /// From `Survey` and `Topics`: its greatest timestamp.
    pub max_timestamp_ms: Option<TimestampMs>,
    /// Whether an earlier restore has created it.
    #[serde(default)]
    pub is_restored: bool,
    /// How many offsets are back because trims after the cut were undone.
    #[serde(default)]
    pub untrimmed: u64,
    /// The limits of retention that were removed, as `NAME=VALUE`.
    #[serde(default)]
    pub suspended: Vec<String>,
    /// Whether its partitions serve only once their leaders have downloaded them.
    #[serde(default)]
    pub is_downloaded: bool,
    /// How many offsets the backup has after the consistent cut.
    #[serde(default)]
    pub left_out: u64,
}

impl BackupTopic {
    pub fn new(
        id: TopicId,
        name: String,
        partitions: u32,
        replication_factors: (u16, u16),
    ) -> Self {
        Self {
            id,
            name,
            partitions,
            replication_factors,
            is_deleted: false,
            is_name_taken: false,
            records: 0,
            max_timestamp_ms: None,
            is_restored: false,
            untrimmed: 0,
            suspended: Vec::new(),
            is_downloaded: false,
            left_out: 0,
        }
    }
}
