//! The stored progress of a share group, as it travels between a partition's leader, which decides, and
//! the group's coordinator, which stores. See `docs/design/queues.md`.

use serde::{Deserialize, Serialize};

use super::{QueuePartition, RecordState, data::wire_enum};
use crate::{Failure, LeaderEpoch, Offset, TimestampMs, TopicPartition};

/// Most ranges in a [`QueuePage`].
pub const PAGE_RANGES_MAX: usize = 64;

/// The stored state of unfinished records. Locks and keys are not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
#[non_exhaustive]
pub enum StoredState {
    Available,
    Delayed,
    /// Archiving, because a worker has rejected it.
    Rejected,
    /// Archiving, because it has reached the delivery limit.
    Exhausted,
    /// It has failed, and waits for an operator. Also see [`StoredRange::is_kept`].
    Parked,
}
wire_enum!(StoredState { Available = 0, Delayed = 1, Rejected = 2, Exhausted = 3, Parked = 4 });

impl From<StoredState> for RecordState {
    fn from(state: StoredState) -> Self {
        match state {
            StoredState::Available => Self::Available,
            StoredState::Delayed => Self::Delayed,
            StoredState::Rejected | StoredState::Exhausted => Self::Archiving,
            StoredState::Parked => Self::Parked,
        }
    }
}

/// Consecutive unfinished records in the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoredRange {
    pub start: Offset,
    pub count: u32,
    pub state: StoredState,
    /// Deliveries that have ended.
    pub deliveries: u16,
    /// When a delayed record is due, 2^63 - 1 for a parked one that is kept, and otherwise 0. An available record
    /// with another value stands for that many deleted ones, whose report no worker has confirmed.
    pub due_ms: TimestampMs,
}

impl StoredRange {
    pub const NEVER_MS: TimestampMs = TimestampMs::MAX;

    pub fn new(start: Offset, count: u32, state: StoredState) -> Self {
        Self { start, count, state, deliveries: 0, due_ms: 0 }
    }

    pub fn end(&self) -> Offset {
        self.start.saturating_add(self.count.into())
    }

    /// Kept records are stored as parked ones that are never due, so that every release holds on to them.
    pub fn is_kept(&self) -> bool {
        self.state == StoredState::Parked && self.due_ms == Self::NEVER_MS
    }
}

/// Ranges that are stored as one record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueuePage {
    pub number: u32,
    /// In ascending order. An empty list deletes the page.
    pub ranges: Vec<StoredRange>,
}

impl QueuePage {
    pub fn new(number: u32, ranges: Vec<StoredRange>) -> Self {
        Self { number, ranges }
    }
}

/// A leader takes over a share group's progress in its partition, and fences all earlier openings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OpenQueueRequest {
    pub group: String,
    pub partition: TopicPartition,
    pub leader_epoch: LeaderEpoch,
    /// To read on instead: the fence and the `next_page` of the last response.
    pub resume: Option<(u64, u32)>,
}

impl OpenQueueRequest {
    pub fn new(group: String, partition: TopicPartition, leader_epoch: LeaderEpoch) -> Self {
        Self { group, partition, leader_epoch, resume: None }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OpenQueueResponse {
    pub fence: u64,
    /// Below it, what no page lists is finished. From it on, everything is new.
    pub frontier: Offset,
    /// The epoch of the leader that wrote the frontier. `None` after a start or a reset.
    pub frontier_epoch: Option<LeaderEpoch>,
    /// The number of ranges in all pages.
    pub range_count: u64,
    pub pages: Vec<QueuePage>,
    /// `None` in the last response.
    pub next_page: Option<u32>,
}

/// Stores progress of share groups that belong to one partition of `__groups`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WriteQueuesRequest {
    pub writes: Vec<QueueWrite>,
}

/// The changes of one group in one partition. They are stored together or not at all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueWrite {
    pub group: String,
    pub partition: TopicPartition,
    pub fence: u64,
    /// Counts the writes under this fence, from 1. The number of the last stored write changes nothing,
    /// and only confirms the fence.
    pub number: u64,
    pub frontier: Offset,
    pub pages: Vec<QueuePage>,
    /// When a worker or an operator last used the queue under this fence, or 0. `None`: unknown.
    #[serde(default)]
    pub used_ms: Option<TimestampMs>,
}

impl QueueWrite {
    pub fn new(group: String, partition: TopicPartition, fence: u64, number: u64) -> Self {
        Self { group, partition, fence, number, frontier: 0, pages: Vec::new(), used_ms: None }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WriteQueuesResponse {
    /// In the order of the request. A refused write is never stored.
    pub writes: Vec<Result<(), Failure>>,
}

/// A coordinator asks a leader for the current state of a share group's partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MeasureQueuesRequest {
    pub group: String,
    /// Each with its fence and its stored state. The leader drops what it has opened under an older
    /// fence, and opens a partition that has archiving records, or kept ones that its log no longer has.
    pub partitions: Vec<(u64, QueuePartition)>,
}

impl MeasureQueuesRequest {
    pub fn new(group: String, partitions: Vec<(u64, QueuePartition)>) -> Self {
        Self { group, partitions }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MeasureQueuesResponse {
    /// In the order of the request.
    pub partitions: Vec<QueuePartition>,
}
