//! A log's checkpoint, which records how much of it is known to be durable. It is small enough to
//! be written for ten thousand logs every second.
//!
//! With a checkpoint, recovery reads only the data after the recovery point. A checkpoint is also a
//! lower bound: a log that is shorter, without a truncation recorded since, is corrupt.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{LeaderEpoch, Offset};

use crate::{
    compaction::Tombstones, epochs::EpochStart, index::IndexEntry, segment::first_entry,
    summary::Summary,
};

/// What is known to be durable in one log. Made by [`crate::Log::checkpoint`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The incarnation of the log that this describes.
    pub(crate) incarnation: u64,
    pub log_start: Offset,
    /// Everything from the log start up to here is durable, in a segment or in the journal.
    pub flushed_offset: Offset,
    /// All segments before the one of the recovery point.
    pub(crate) sealed: Vec<SealedSegment>,
    /// Where the synced part ends. `None`: nothing is synced.
    pub(crate) recovery_point: Option<RecoveryPoint>,
    /// Truncations of the log so far.
    pub(crate) truncations: u64,
    /// The leader-epoch history.
    pub(crate) epochs: Vec<EpochStart>,
    /// A summary of the batches, up to `flushed_offset` at most. The caller sets it, and only if it
    /// is small: all checkpoints share one file.
    #[serde(default)]
    pub summary: Option<Summary>,
    /// Exclusive end of the records that the replica knows to be committed, and the leader epoch in
    /// which it learned that. The caller sets it.
    #[serde(default)]
    pub committed: Option<(Offset, LeaderEpoch)>,
    /// How far compaction has come. It holds only for exactly the segments in `sealed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) compaction: Option<Cleaned>,
    /// The log was closed after this checkpoint and nothing was written since, so recovery reads
    /// nothing. Set when the data directory has the marker of a clean shutdown; never stored.
    #[serde(skip)]
    pub clean: bool,
}

/// What the passes of compaction have found so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cleaned {
    /// Every key has at most one record below this offset.
    pub end: Offset,
    pub tombstones: Tombstones,
}

/// A complete segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SealedSegment {
    pub base: Offset,
    pub end: IndexEntry,
}

/// A position at the end of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoveryPoint {
    pub segment_base: Offset,
    pub at: IndexEntry,
    /// Where the batch that ends here starts. Recovery checks that it is still there.
    pub last_batch: u64,
    /// When the segment's first batch was appended, if that is known.
    pub created_ms: Option<u64>,
    /// The segment takes no more batches.
    pub rolled: bool,
}

impl RecoveryPoint {
    /// The start of a segment, if nothing is known about it.
    pub(crate) fn at_start(base: Offset, salt: u32) -> Self {
        Self {
            segment_base: base,
            at: first_entry(base, salt),
            last_batch: 0,
            created_ms: None,
            rolled: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messagepack;

    use super::*;

    /// The nine fields that release 0.4.0 knows.
    const RELEASED: [u8; 9] = [1, 0, 9, 0x90, 0xc0, 0, 0x90, 0xc0, 0xc0];
    const PROGRESS: [u8; 7] = [0x92, 8, 0x94, 100, 3, 5, 0xc0];

    fn decode(bytes: &[u8]) -> Checkpoint {
        messagepack::decode(bytes, bytes.len()).unwrap()
    }

    #[test]
    fn the_progress_of_compaction_is_an_optional_last_field_with_a_stable_form() {
        assert_eq!(decode(&[&[0x99][..], &RELEASED].concat()).compaction, None);
        let stored = [&[0x9a][..], &RELEASED, &PROGRESS].concat();
        let tombstones = Tombstones {
            delete_horizon: Some(100),
            dropped_end: 3,
            held_end: Some(5),
            marker_horizon: None,
        };
        assert_eq!(decode(&stored).compaction, Some(Cleaned { end: 8, tombstones }));
        let mut written = Vec::new();
        messagepack::encode(&decode(&stored), &mut written).unwrap();
        assert_eq!(written, stored);
    }
}
