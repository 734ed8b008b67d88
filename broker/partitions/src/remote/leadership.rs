//! What the leader of a partition knows of its backup, in one leader epoch.

use std::{collections::BTreeMap, time::Instant};

use tidemark_protocol::{LeaderEpoch, Offset};
use tidemark_runtime::metrics::Metrics;
use tidemark_tiering::deletions::{Deletion, Deletions};

use super::{CutPart, Extract, Source, progress::Progress};

#[derive(Debug, Default)]
pub struct Leadership {
    pub(super) epoch: LeaderEpoch,
    pub deletions: Deletions,
    /// Trimmed records that are not copied yet. A restore may have to undo their trim.
    pub trimmed: Extract,
    /// An upload has found that compaction removed records below this offset, whatever the topic's
    /// cleanup policy is now.
    pub holes_end: Offset,
    /// The deletion of a topic waits until the bucket reaches this offset.
    pub awaited_end: Offset,
    /// `None` until the manifest is loaded.
    pub source: Option<Source>,
    /// Whether this leader has taken over the manifest, and found it to agree with its log.
    pub is_reconciled: bool,
    /// Whether the bucket has a later state of the partition than this broker.
    pub is_outdated: bool,
    pub progress: Progress,
    /// Its part in the newest consistent cut.
    pub cut: Option<CutPart>,
    /// Why the last attempt to copy failed.
    pub problem: Option<String>,
    /// What is wrong with objects of the manifest, by their base offsets.
    pub damaged: BTreeMap<Offset, String>,
    /// The base offset of an object that the store has refused to a consumer.
    pub refused: Option<Offset>,
    /// At this instant, every object had been uploaded or read back within this many milliseconds.
    pub verified: Option<(Instant, u64)>,
    /// When the last sweep that has ended began.
    pub swept_at: Option<Instant>,
}

impl Leadership {
    pub(super) fn new(epoch: LeaderEpoch, is_recovered: bool, is_empty: bool) -> Self {
        let deletions = Deletions::new(is_recovered);
        Self { epoch, deletions, progress: Progress::new(is_empty), ..Self::default() }
    }

    /// Raises [`Self::holes_end`]. Returns whether it was lower.
    pub fn note_holes(&mut self, end: Offset) -> bool {
        let is_new = end > self.holes_end;
        self.holes_end = self.holes_end.max(end);
        is_new
    }

    /// Whether the partition's recovery point is known.
    pub fn is_protected(&self) -> bool {
        self.is_reconciled && self.progress.is_settled()
    }

    pub fn note_deletion(&mut self, deletion: Deletion) {
        let copied_start = self.source.as_ref().map_or(0, |source| source.manifest.start);
        self.deletions.note(deletion, copied_start);
    }

    /// Notes that the object at `base` is missing or corrupt. Returns whether that is new.
    pub fn note_damage(&mut self, base: Offset, problem: &str, metrics: &Metrics) -> bool {
        let is_new = self.damaged.insert(base, problem.to_owned()).is_none();
        if is_new {
            metrics.disk().checksum_failed();
        }
        is_new
    }
}
