//! What the leader of a partition knows of its backup, in one leader epoch.

use std::{collections::BTreeMap, time::Instant};

use tidemark_controller::is_recovery_between;
use tidemark_protocol::{LeaderEpoch, Offset, TimestampMs};

use super::{CutPart, Extract, Source, progress::Progress};
use crate::metrics::Metrics;

/// Beyond this many, the two closest deletions are joined, so a restore may undo more.
const DELETIONS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Leadership {
    pub(super) epoch: LeaderEpoch,
    /// A request waits until `confirmed_start` has reached this offset.
    pub(crate) awaited_start: Offset,
    /// The manifest is known to start at this offset or later.
    pub(crate) confirmed_start: Offset,
    /// Those that the manifest lacks, in order.
    pub(crate) deletions: Vec<Deletion>,
    /// Set once this leader is about to offload: the end of the trims that only the cut may have.
    cut_trims_end: Option<Offset>,
    /// Trimmed records that are not copied yet. A restore may have to undo their trim.
    pub(crate) trimmed: Extract,
    /// An upload has found that compaction removed records below this offset, whatever the topic's
    /// cleanup policy is now.
    pub(crate) holes_end: Offset,
    /// Trims until this time cannot be undone.
    pub(crate) not_before_ms: TimestampMs,
    /// When it was last trimmed.
    pub(crate) trimmed_ms: TimestampMs,
    /// `None` until the manifest is loaded.
    pub(crate) source: Option<Source>,
    /// Whether this leader has taken over the manifest, and found it to agree with its log.
    pub(crate) is_reconciled: bool,
    /// Whether the bucket has a later state of the partition than this broker.
    pub(crate) is_outdated: bool,
    pub(crate) progress: Progress,
    /// Its part in the newest consistent cut.
    pub(crate) cut: Option<CutPart>,
    /// Why the last attempt to copy failed.
    pub(crate) problem: Option<String>,
    /// What is wrong with objects of the manifest, by their base offsets.
    pub(crate) damaged: BTreeMap<Offset, String>,
    /// At this instant, every object had been uploaded or read back within this many milliseconds.
    pub(crate) verified: Option<(Instant, u64)>,
    /// When the last sweep that has ended began.
    pub(crate) swept_at: Option<Instant>,
}

/// A rise of the log start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deletion {
    pub(crate) start: Offset,
    pub(crate) at_ms: TimestampMs,
    /// Whether it may be a trim, and not retention.
    pub(crate) is_trim: bool,
}

impl Leadership {
    pub(super) fn new(epoch: LeaderEpoch, is_empty: bool) -> Self {
        Self { epoch, progress: Progress::new(is_empty), ..Self::default() }
    }

    /// Raises [`Self::holes_end`]. Returns whether it was lower.
    pub(crate) fn note_holes(&mut self, end: Offset) -> bool {
        let is_new = end > self.holes_end;
        self.holes_end = self.holes_end.max(end);
        is_new
    }

    /// Whether the partition's recovery point is known.
    pub(crate) fn is_protected(&self) -> bool {
        self.is_reconciled && self.progress.is_settled()
    }

    pub(crate) fn note_deletion(&mut self, deletion: Deletion) {
        let copied_start = self.source.as_ref().map_or(0, |source| source.manifest.start);
        if deletion.start <= self.deletions.last().map_or(copied_start, |last| last.start) {
            return;
        }
        if deletion.is_trim {
            self.trimmed_ms = deletion.at_ms;
        }
        let all = &mut self.deletions;
        all.push(deletion);
        let gap = |at: &usize| all[at + 1].at_ms.abs_diff(all[*at].at_ms);
        if all.len() > DELETIONS_MAX
            && let Some(at) = (1..all.len() - 1).min_by_key(gap)
        {
            let earlier = all.remove(at);
            all[at].is_trim |= earlier.is_trim;
        }
    }

    /// When each trim that the manifest lacks has happened, and its new log start.
    pub(crate) fn trims(&self) -> Vec<(TimestampMs, Offset)> {
        self.deletions.iter().filter(|it| it.is_trim).map(|it| (it.at_ms, it.start)).collect()
    }

    /// Whether a trim may be acknowledged before the manifest has it. After a forced recovery, another
    /// replica may have offloaded records without this leader's knowledge.
    pub(crate) fn may_trim_in_cut(&self) -> bool {
        self.cut_trims_end.is_none() && !is_recovery_between(0, self.epoch)
    }

    /// Makes later trims wait for the manifest, and earlier ones due. Returns whether it has those.
    pub(crate) fn move_trims_to_manifest(&mut self) -> bool {
        let pending_end = self.trims().last().map_or(0, |(_, start)| *start);
        let end = *self.cut_trims_end.get_or_insert(pending_end);
        self.awaited_start = self.awaited_start.max(end);
        self.confirmed_start >= end
    }

    /// Notes that the object at `base` is missing or corrupt. Returns whether that is new.
    pub(crate) fn note_damage(&mut self, base: Offset, problem: &str, metrics: &Metrics) -> bool {
        let is_new = self.damaged.insert(base, problem.to_owned()).is_none();
        if is_new {
            metrics.disk().checksum_failed();
        }
        is_new
    }

    /// Notes that the records from `base` on were deleted before they were copied.
    pub(crate) fn note_gap(&mut self, base: Offset, now_ms: TimestampMs) {
        if self.deletions.iter().any(|it| it.is_trim && it.start > base) {
            self.not_before_ms = now_ms;
        }
    }
}
