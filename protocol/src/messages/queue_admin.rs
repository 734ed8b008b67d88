//! Administration of queues (share groups): settings, records by state, redrive and skip.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::data::wire_enum;
use crate::{Offset, TimestampMs, TopicId, TopicPartition};

/// Changes the settings of a share group, which need not exist yet. Without changes it only reads them.
/// Any broker answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueSettingsRequest {
    pub group: String,
    /// `None` restores the default.
    pub changes: BTreeMap<String, Option<String>>,
    pub timeout_ms: u32,
}

impl QueueSettingsRequest {
    pub fn new(group: String, changes: BTreeMap<String, Option<String>>, timeout_ms: u32) -> Self {
        Self { group, changes, timeout_ms }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueSettingsResponse {
    /// The settings that are set, after the change.
    pub given: BTreeMap<String, String>,
    /// The defaults of all settings.
    pub defaults: BTreeMap<String, String>,
}

/// Asks a share group's coordinator for its records by state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeQueueRequest {
    pub group: String,
}

impl DescribeQueueRequest {
    pub fn new(group: String) -> Self {
        Self { group }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeQueueResponse {
    pub partitions: Vec<QueuePartition>,
    /// For partitions of dead-letter topics: the offset below which all letters were redriven.
    pub redriven: Vec<(TopicPartition, Offset)>,
    /// For restored partitions: the id of the topic that each came from, and the end of the restored
    /// records. Dead letters from before the restore have that id.
    #[serde(default)]
    pub origins: Vec<(TopicPartition, TopicId, Offset)>,
}

/// One partition as one share group sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueuePartition {
    pub partition: TopicPartition,
    /// Every record below it is finished or kept.
    pub start_offset: Offset,
    /// The end of what the leader has looked at. Records from here on count as available.
    pub frontier: Offset,
    /// The high watermark. `None` if the leader has not answered.
    pub end_offset: Option<Offset>,
    pub records: RecordCounts,
    /// Why some or all records are not being delivered.
    pub stall: Option<QueueStall>,
    /// The offset of the first kept record.
    #[serde(default)]
    pub first_kept: Option<Offset>,
}

impl QueuePartition {
    pub fn new(partition: TopicPartition, start_offset: Offset, frontier: Offset) -> Self {
        let records = RecordCounts::default();
        Self {
            partition,
            start_offset,
            frontier,
            end_offset: None,
            records,
            stall: None,
            first_kept: None,
        }
    }
}

/// The state of a record that is not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
#[non_exhaustive]
pub enum RecordState {
    /// The next fetch may get it.
    Available,
    /// A worker holds its lock.
    Acquired,
    /// It waits for its delivery time, or for the end of a backoff.
    Delayed,
    /// It waits for an earlier record with the same key.
    Blocked,
    /// It has failed, and its dead letter is being written.
    Archiving,
    /// It has failed, and blocks its key until an operator redrives or skips it.
    Parked,
    /// It has failed without a dead letter, and can be redriven while the log has it. It holds up nothing.
    Kept,
}
wire_enum!(RecordState {
    Available = 0,
    Acquired = 1,
    Delayed = 2,
    Blocked = 3,
    Archiving = 4,
    Parked = 5,
    Kept = 6
});

impl RecordState {
    pub const ALL: [Self; 7] = [
        Self::Available,
        Self::Acquired,
        Self::Delayed,
        Self::Blocked,
        Self::Archiving,
        Self::Parked,
        Self::Kept,
    ];

    /// Name for commands, metrics labels and documents.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Available => "available",
            Self::Acquired => "acquired",
            Self::Delayed => "delayed",
            Self::Blocked => "blocked",
            Self::Archiving => "archiving",
            Self::Parked => "parked",
            Self::Kept => "kept",
        }
    }
}

/// The number of records in each [`RecordState`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecordCounts {
    pub available: u64,
    pub acquired: u64,
    pub delayed: u64,
    pub blocked: u64,
    pub archiving: u64,
    pub parked: u64,
    /// They are not part of the lag.
    #[serde(default)]
    pub kept: u64,
}

impl RecordCounts {
    pub fn get(mut self, state: RecordState) -> u64 {
        *self.get_mut(state)
    }

    pub fn get_mut(&mut self, state: RecordState) -> &mut u64 {
        match state {
            RecordState::Available => &mut self.available,
            RecordState::Acquired => &mut self.acquired,
            RecordState::Delayed => &mut self.delayed,
            RecordState::Blocked => &mut self.blocked,
            RecordState::Archiving => &mut self.archiving,
            RecordState::Parked => &mut self.parked,
            RecordState::Kept => &mut self.kept,
        }
    }

    pub fn total(self) -> u64 {
        RecordState::ALL.into_iter().map(|state| self.get(state)).fold(0, u64::saturating_add)
    }

    /// All but the kept records. They are the group's lag.
    pub fn outstanding(self) -> u64 {
        Self { kept: 0, ..self }.total()
    }
}

impl std::ops::AddAssign for RecordCounts {
    fn add_assign(&mut self, other: Self) {
        for state in RecordState::ALL {
            *self.get_mut(state) = self.get(state).saturating_add(other.get(state));
        }
    }
}

/// Why delivery has stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueStall {
    /// A fixed word for programs. `docs/operations/queues.md` lists them.
    pub reason: String,
    /// The cause and the cure, for people.
    pub message: String,
}

impl QueueStall {
    pub fn new(reason: &str, message: impl Into<String>) -> Self {
        Self { reason: reason.to_owned(), message: message.into() }
    }
}

/// Asks a partition's leader for the unfinished records that it has looked at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListQueueRecordsRequest {
    pub group: String,
    pub partition: TopicPartition,
    pub from: Offset,
    /// `None`: all states except [`RecordState::Kept`].
    pub state: Option<RecordState>,
    /// At most 1,000 are listed.
    pub max_records: u32,
}

impl ListQueueRecordsRequest {
    pub fn new(group: String, partition: TopicPartition, max_records: u32) -> Self {
        Self { group, partition, from: 0, state: None, max_records }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListQueueRecordsResponse {
    /// In ascending order. Fewer than were asked for do not mean that there are no more.
    pub records: Vec<UnfinishedRecord>,
}

/// One record of a [`ListQueueRecordsResponse`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UnfinishedRecord {
    pub offset: Offset,
    pub state: RecordState,
    /// Deliveries so far, including one in progress. A kept record has 0 if its range was merged with
    /// others, and it may be one that has not failed.
    pub delivery_count: u16,
    /// When a delayed record is due, or when the lock of an acquired one expires.
    pub until_ms: Option<TimestampMs>,
    /// Of an acquired record, without its random half. See [`crate::queue::is_lease_of`].
    pub lease: Option<u64>,
    /// The first [`Self::KEY_BYTES_MAX`] bytes.
    #[serde(with = "serde_bytes")]
    pub key: Option<Vec<u8>>,
}

impl UnfinishedRecord {
    pub const KEY_BYTES_MAX: usize = 256;

    pub fn new(offset: Offset, state: RecordState, delivery_count: u16) -> Self {
        Self { offset, state, delivery_count, until_ms: None, lease: None, key: None }
    }

    /// As much of a key as a list has.
    pub fn listed_part_of(key: &[u8]) -> &[u8] {
        &key[..key.len().min(Self::KEY_BYTES_MAX)]
    }
}

/// What an operator does to records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
#[non_exhaustive]
pub enum RecordChange {
    /// Makes finished and failed records available again, with a delivery count of 0.
    Requeue,
    /// Finishes records without delivering them, and without dead letters.
    Skip,
}
wire_enum!(RecordChange { Requeue = 0, Skip = 1 });

/// Requeues or skips records at their partition's leader. It is answered when the change is on stable
/// storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangeQueueRecordsRequest {
    pub group: String,
    pub partition: TopicPartition,
    pub change: RecordChange,
    pub offsets: Vec<Offset>,
    /// Report the result without changing anything.
    pub dry_run: bool,
    /// With [`RecordChange::Requeue`], also make delayed records due.
    #[serde(default)]
    pub ends_delays: bool,
}

impl ChangeQueueRecordsRequest {
    pub fn new(
        group: String,
        partition: TopicPartition,
        change: RecordChange,
        offsets: Vec<Offset>,
    ) -> Self {
        Self { group, partition, change, offsets, dry_run: false, ends_delays: false }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangeQueueRecordsResponse {
    /// The offsets whose state has changed, in ascending order.
    pub changed: Vec<Offset>,
    /// Records below it are deleted, and cannot be requeued.
    pub log_start_offset: Offset,
    /// Further offsets that cannot be requeued, because the log has no record for the group there, as
    /// after compaction. In ascending order.
    #[serde(default)]
    pub absent: Vec<Offset>,
    /// Those of `absent` whose records exist, but belong to aborted transactions.
    #[serde(default)]
    pub aborted: Vec<Offset>,
}

/// Tells a share group's coordinator that its dead letters below an offset were redriven.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CommitRedriveRequest {
    pub group: String,
    /// Of the dead-letter topic.
    pub partition: TopicPartition,
    pub offset: Offset,
}

impl CommitRedriveRequest {
    pub fn new(group: String, partition: TopicPartition, offset: Offset) -> Self {
        Self { group, partition, offset }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CommitRedriveResponse {}
