//! Finds out which batches between two index entries are damaged, once their checksum chain has failed.
//!
//! Invariants:
//! - A batch counts as intact only if its offset continues the log, its CRC is valid, and the epoch
//!   history has its epoch. Nothing is claimed for a deleted batch, so its damage harms no other.
//! - New index entries are derived only from intact batches. They enclose the damage, so that the
//!   chain confirms the batches around it again, and no reader has to know about it.
//! - If no damaged or deleted batch explains the failure, the bytes are not those of this segment,
//!   and all of them count as damaged.

use std::ops::Range;

use tidemark_protocol::{Offset, batch::BatchHeader};

use crate::{
    disk::{Disk, DiskError},
    epochs::EpochHistory,
    index::IndexEntry,
    segment::chain_difference_before,
    walk::Walk,
};

/// Bytes of intact batches for each new index entry, where the index has none.
const INTERVAL_BYTES: u64 = 64 << 10;

/// What a survey checks batches against.
pub(super) struct Known<'a> {
    pub from: IndexEntry,
    pub until: IndexEntry,
    /// The offsets of the log. The history may not have the epochs of later batches yet.
    pub offsets: Range<Offset>,
    pub epochs: &'a EpochHistory,
}

impl Known<'_> {
    fn has_epoch(&self, header: &BatchHeader) -> bool {
        let offset = header.last_offset();
        !self.offsets.contains(&offset)
            || self.epochs.epoch_at(offset).is_none_or(|epoch| epoch == header.leader_epoch)
    }

    fn all_damaged(&self) -> Survey {
        let damaged = std::iter::once(self.from.offset..self.until.offset).collect();
        Survey { entries: Vec::new(), damaged }
    }
}

/// The result of a survey.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// New boundaries, in order.
    pub entries: Vec<IndexEntry>,
    /// In order. They may be deleted offsets.
    pub damaged: Vec<Range<Offset>>,
}

/// A boundary, and the number of batches since the last damaged or deleted one.
#[derive(Clone, Copy)]
struct Counted {
    entry: IndexEntry,
    batches: u64,
}

impl Survey {
    /// Reads and verifies all batches between the two boundaries.
    pub(super) fn run<D: Disk>(walk: &mut Walk<D>, known: &Known<'_>) -> Result<Self, DiskError> {
        let (until, log_start) = (known.until, known.offsets.start);
        let mut survey = Self::default();
        // The boundaries of the intact, live batches since the last other one.
        let mut run = vec![Counted { entry: known.from, batches: 0 }];
        let mut at = run[0];
        while at.entry.position < until.position {
            let intact = walk.intact(&at.entry)?.filter(|(header, _)| known.has_epoch(header));
            let next = if let Some((_, next)) = intact {
                next
            } else {
                let next = walk.after_damage(at.entry, Some(until), log_start, known.epochs)?;
                let next = next.unwrap_or(until);
                survey.damaged.push(at.entry.offset..next.offset);
                // A search by time must not pass records whose timestamps are unknown.
                let is_live = next.offset > log_start;
                let max_timestamp = if is_live { until } else { at.entry }.max_timestamp;
                IndexEntry { max_timestamp, ..next }
            };
            let order = next.position.cmp(&until.position);
            if order.is_gt() || next.offset.cmp(&until.offset) != order {
                return Ok(known.all_damaged());
            }
            if next.offset <= log_start || intact.is_none() {
                if next.offset > log_start {
                    survey.entries.extend(run.iter().chain([&at]).map(|it| it.entry));
                }
                at = Counted { entry: next, batches: 0 };
                run = vec![at];
            } else {
                at = Counted { entry: next, batches: at.batches + 1 };
                if run.last().is_some_and(|it| next.position >= it.entry.position + INTERVAL_BYTES)
                {
                    run.push(at);
                }
            }
        }
        let mut difference = at.entry.chain ^ until.chain;
        if difference != 0 && run[0].entry.position == known.from.position {
            return Ok(known.all_damaged());
        }
        // The last run gets the checksums that lead to the known one.
        for earlier in run.into_iter().rev() {
            difference = chain_difference_before(difference, at.batches - earlier.batches);
            survey
                .entries
                .push(IndexEntry { chain: earlier.entry.chain ^ difference, ..earlier.entry });
            at = earlier;
        }
        survey
            .entries
            .retain(|it| known.from.position < it.position && it.position < until.position);
        Ok(survey)
    }
}
