//! What an adoption deletes, and whether a fail-back goes in the right direction.
//!
//! Invariants:
//!
//! 1. Every record that this cluster would keep is named if it is below the source's log start, or if the
//!    source's settings would delete it.
//! 2. A fail-back never takes the cluster that was promoted last for the one that was left.

use std::ops::Range;

use tidemark_protocol::{LeaderEpoch, Offset, risk::DataRisk};

/// The offsets that a partition loses by following the source's log start. `kept` begins at the first
/// record that its own retention keeps, because it would delete the earlier ones anyway.
pub fn older_records(kept: Range<Offset>, source_start: Offset) -> Option<Range<Offset>> {
    Some(kept.start..source_start.min(kept.end)).filter(|it| !it.is_empty())
}

/// The records that a topic's own settings keep, but its source's settings would delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unkept {
    OlderThanMs(u64),
    /// Any records: their keys or sizes decide which ones.
    Any,
}

impl Unkept {
    /// `risks` are those of the change from the topic's settings to the source's.
    pub fn of(risks: &[DataRisk]) -> Option<Self> {
        let mut unkept = None;
        for risk in risks {
            match risk {
                DataRisk::RetentionMs(ms) => unkept = Some(Self::OlderThanMs(*ms)),
                DataRisk::RetentionBytes(_)
                | DataRisk::Compaction
                | DataRisk::CompactionLagMs(_) => {
                    return Some(Self::Any);
                }
                // Each cluster has its own elections and durability, and a tombstone has no value to save.
                DataRisk::TombstoneRetentionMs(_)
                | DataRisk::UncleanElection
                | DataRisk::MemoryDurability => {}
            }
        }
        unkept
    }
}

/// The leader epochs in which each cluster last promoted a topic that it had copied from the other.
#[derive(Clone, Copy, Debug)]
pub struct Promotions {
    pub here: Option<LeaderEpoch>,
    pub at_source: Option<LeaderEpoch>,
}

/// Which cluster counts as the one in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InUse {
    Here,
    Source,
    /// Neither cluster has promoted the topic, so the two topics may be unrelated.
    Unknown,
}

impl Promotions {
    pub fn in_use(self) -> InUse {
        match self.at_source {
            theirs if self.here > theirs => InUse::Here,
            Some(_) => InUse::Source,
            None => InUse::Unknown,
        }
    }
}

/// How the source's last batch of a partition compares with the batch at that offset here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastBatch {
    Equal,
    Different,
    /// The partition is empty, or one cluster has deleted that batch.
    Uncompared,
}

/// Whether the source has nothing that a partition lacked at its promotion. `promoted_at` is past the
/// barrier, and past the abort markers of a forced promotion, whose offsets the source may have used since.
pub fn ends_at_promotion(source_end: Offset, promoted_at: Offset, last: LastBatch) -> bool {
    let barrier = promoted_at.saturating_sub(1);
    match last {
        LastBatch::Equal => source_end <= barrier,
        LastBatch::Different => false,
        LastBatch::Uncompared => source_end == barrier,
    }
}
