//! Repair: the request with which a corrupt replica reads records of another one.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{LeaderEpoch, Offset, TopicPartition};

/// Reads or verifies the first batches of a range of a replica in any role, committed or not. The
/// replica limits how much one request covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReadReplicaRequest {
    pub partition: TopicPartition,
    pub offset: Offset,
    /// Exclusive. The first batch may reach beyond it, and so may a verification.
    pub end_offset: Offset,
    /// Verify the batches as the disk has them, and send none.
    pub verify_only: bool,
    /// Asks the replica to compact its log below this offset soon, however little that would remove.
    #[serde(default)]
    pub compact_below: Offset,
}

impl ReadReplicaRequest {
    pub fn new(partition: TopicPartition, offsets: Range<Offset>, verify_only: bool) -> Self {
        Self {
            partition,
            offset: offsets.start,
            end_offset: offsets.end,
            verify_only,
            compact_below: 0,
        }
    }
}

/// Payload: whole batches, from the one that has the requested offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReadReplicaResponse {
    /// The end of what was read or verified. The requested offset if that is corrupt or not in the
    /// log.
    pub next_offset: Offset,
    pub log_start_offset: Offset,
    pub log_end_offset: Offset,
    /// The first offset of the whole log that is known to be corrupt.
    pub damaged_from: Option<Offset>,
    /// The epoch in which this replica leads, if it does.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Compaction has removed every record that one below this offset supersedes.
    pub cleaned_end: Offset,
    /// Tombstones and transaction markers below this offset may be missing.
    pub removals_end: Offset,
    /// See [`ReplicaLog::deleted_below`](super::ReplicaLog::deleted_below).
    #[serde(default)]
    pub deleted_below: Option<Offset>,
    /// The aborted transactions with batches among those that were read.
    #[serde(default)]
    pub aborted: Vec<super::AbortedRecords>,
    /// Those whose marker this replica does not have yet.
    #[serde(default)]
    pub open: Vec<super::AbortedRecords>,
    /// The transactional batches below this offset that are in neither list are committed.
    #[serde(default)]
    pub outcomes_end: Offset,
}
