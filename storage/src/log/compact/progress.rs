//! How far a log is compacted, and how that survives a restart.
//!
//! A tombstone below the cleaned end may be dropped, so a wrong end would bring a deleted key back. A stored
//! end therefore counts only if every segment below it is one that the checkpoint describes. A later pass, a
//! repair or a truncation makes compaction start from the beginning.

use std::sync::Weak;

use tidemark_protocol::Offset;

use crate::{
    checkpoint::{Checkpoint, Cleaned, SealedSegment},
    disk::Disk,
    log::Log,
};

/// The progress of compaction.
#[derive(Debug, Default)]
pub(in crate::log) struct Progress {
    pub(super) cleaned: Cleaned,
    /// See [`Log::request_compaction`].
    pub(in crate::log) requested_end: Offset,
    /// The number of truncations at that time. After another one the progress starts from 0.
    pub(super) truncations: u64,
    /// Alive while there is a job or a result that was not installed yet.
    pub(super) under_way: Weak<()>,
}

impl Progress {
    pub(super) fn new(cleaned: Cleaned, truncations: u64) -> Self {
        Self { cleaned, truncations, ..Self::default() }
    }
}

/// The progress in a checkpoint, with the state of the log for which it holds.
pub(in crate::log) struct Stored {
    progress: Progress,
    incarnation: u64,
    sealed: Vec<SealedSegment>,
}

impl Stored {
    pub(in crate::log) fn of(checkpoint: &Checkpoint) -> Option<Self> {
        let progress = Progress::new(checkpoint.compaction?, checkpoint.truncations);
        Some(Self {
            progress,
            incarnation: checkpoint.incarnation,
            sealed: checkpoint.sealed.clone(),
        })
    }
}

impl<D: Disk> Log<D> {
    /// Below this offset every key has at most one record, and aborted transactions have none. It is
    /// 0 after a truncation or a repair, or if no checkpoint had it, until a pass is installed.
    pub fn cleaned_end(&self) -> Offset {
        self.cleaned().map_or(0, |cleaned| cleaned.end)
    }

    pub(in crate::log) fn cleaned(&self) -> Option<Cleaned> {
        let is_current = self.compaction.truncations == self.truncations.count();
        Some(self.compaction.cleaned).filter(|cleaned| is_current && cleaned.end > 0)
    }

    /// Continues from the stored progress, if it holds for the log that was recovered.
    pub(in crate::log) fn resume_compaction(&mut self, stored: Stored) {
        let (segments, end) = (self.shared.segments.load_full(), stored.progress.cleaned.end);
        let is_unchanged = segments.iter().take_while(|it| it.base < end).all(|segment| {
            let known = stored.sealed.binary_search_by_key(&segment.base, |it| it.base);
            known.is_ok_and(|at| segment.sealed() == Some(stored.sealed[at].end))
        });
        if is_unchanged
            && stored.incarnation == self.meta.incarnation
            && end <= self.log_end_offset()
        {
            self.compaction = stored.progress;
        }
    }
}
