//! What a manifest keeps for restores to an earlier time: earlier log starts, and replaced manifests.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{Offset, TimestampMs};

use super::{Entry, Manifest, is_default};
use crate::{Bucket, BucketError, layout};

/// The maximum number of earlier log starts in a manifest, and also of superseded manifests.
pub(super) const HISTORY_MAX: usize = 256;
/// This many of the newest log starts are never merged, because a restore may have to undo exactly
/// those.
const EXACT_STARTS: usize = 64;

/// The time of an event, by the object store's clock and by the partition leader's wall clock.
///
/// A restore compares the wanted time with the leader's clock. History expires only when it is old
/// enough by both clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    pub store_ms: TimestampMs,
    /// The time by the leader's wall clock, or 0 if that is unknown.
    pub wall_ms: TimestampMs,
}

impl Moment {
    pub fn new(store_ms: TimestampMs, wall_ms: TimestampMs) -> Self {
        Self { store_ms, wall_ms }
    }
}

/// An earlier log start, with the time at which it was replaced: `until_ms` by the store's clock,
/// and `wall_ms` by the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PastStart {
    pub(crate) start: Offset,
    pub(crate) until_ms: TimestampMs,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) wall_ms: TimestampMs,
    /// Whether a trim, rather than retention, may have replaced this log start.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) is_trim: bool,
}

/// An earlier manifest that is kept, because the next manifest replaced its records: at `at_ms` by
/// the store's clock, and at `wall_ms` by the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Superseded {
    pub(crate) number: u64,
    pub(crate) at_ms: TimestampMs,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) wall_ms: TimestampMs,
    /// The [`Manifest::complete_ms`] of the superseded manifest when it was replaced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) complete_ms: TimestampMs,
}

impl Manifest {
    /// Keeps the earlier log starts within [`HISTORY_MAX`] by merging the two shortest neighbouring
    /// periods. The merged period keeps the lower start, so a restore gets more records, never
    /// fewer. The first period is never extended, so that it can expire.
    fn thin_out_starts(&mut self) {
        let gap = |at: &usize| self.starts[*at].until_ms.abs_diff(self.starts[at - 2].until_ms);
        if self.starts.len() > HISTORY_MAX
            && let Some(at) = (2..self.starts.len() - EXACT_STARTS).min_by_key(gap)
        {
            let later = self.starts.remove(at);
            let earlier = &mut self.starts[at - 1];
            let is_trim = earlier.is_trim || later.is_trim;
            *earlier = PastStart { start: earlier.start, is_trim, ..later };
        }
    }

    fn forget_before(&mut self, wall_ms: TimestampMs, store_ms: TimestampMs) {
        self.history_ms = self.history_ms.max(if wall_ms == 0 { store_ms } else { wall_ms });
    }

    fn forget(&mut self, superseded: Superseded) {
        self.forget_before(superseded.wall_ms, superseded.at_ms);
        self.forgotten = self.forgotten.max(superseded.number);
    }

    /// Deletes the records below `start`, if that is above the present start.
    pub fn delete_below(&mut self, start: Offset, at: Moment, is_trim: bool) {
        if start > self.end {
            self.start_over(start, at);
        } else if start > self.start {
            let Moment { store_ms: until_ms, wall_ms } = at;
            self.starts.push(PastStart { start: self.start, until_ms, wall_ms, is_trim });
            self.start = start;
            self.thin_out_starts();
        }
    }

    /// Empties the manifest and continues at `offset`.
    pub fn start_over(&mut self, offset: Offset, now: Moment) {
        self.supersede(now);
        (self.start, self.end) = (offset, offset);
        (self.chapters, self.entries, self.starts) = (Vec::new(), Vec::new(), Vec::new());
        (self.verifying, self.damaged) = (None, BTreeSet::new());
    }

    /// Adds the committed manifest to the history. Call it before any of its records are replaced,
    /// so that a restore can still read them.
    pub fn supersede(&mut self, Moment { store_ms: at_ms, wall_ms }: Moment) {
        let is_kept = self.superseded.last().is_some_and(|last| last.number == self.number);
        if !self.entries.is_empty() && !is_kept {
            if self.superseded.len() == HISTORY_MAX {
                let oldest = self.superseded.remove(0);
                self.forget(oldest);
            }
            let number = self.number;
            let complete_ms = self.complete_ms;
            self.superseded.push(Superseded { number, at_ms, wall_ms, complete_ms });
        }
    }

    /// The lowest log start in the manifest's history, or the current start if there is no history.
    pub(crate) fn oldest_start(&self) -> Offset {
        self.starts.first().map_or(self.start, |past| past.start)
    }

    /// The first offset in the manifest's objects, which may be below the log start.
    pub(crate) fn first_offset(&self) -> Offset {
        self.spans().next().map_or(self.end, |first| first.base)
    }

    /// By the store's clock, every object was uploaded at this time or later. `None` without objects.
    pub fn oldest_upload_ms(&self) -> Option<TimestampMs> {
        self.spans().map(|span| span.copied_ms).min()
    }

    /// Begins a backup at `offset`. The earlier records were deleted by `deleted_ms`, before they
    /// were copied, so a restore to an earlier time reports a shortfall.
    pub fn begin_at(&mut self, offset: Offset, deleted_ms: TimestampMs, now: Moment) {
        self.start_over(offset, now);
        self.forget_before(deleted_ms, now.store_ms);
    }

    /// Forgets the log starts and superseded manifests that are not later than `before` on both
    /// clocks, so that a sweep deletes their objects.
    pub async fn expire_history(
        &mut self,
        bucket: &Bucket,
        dir: &str,
        before: Moment,
    ) -> Result<(), BucketError> {
        let is_old = |(wall_ms, store_ms): &(TimestampMs, TimestampMs)| {
            *store_ms <= before.store_ms && *wall_ms <= before.wall_ms
        };
        let starts = self.starts.iter().map(|past| (past.wall_ms, past.until_ms));
        let expired: Vec<_> = starts.take_while(is_old).collect();
        self.starts.drain(..expired.len());
        for (wall_ms, store_ms) in expired {
            self.forget_before(wall_ms, store_ms);
        }
        let superseded = self.superseded.extract_if(.., |it| is_old(&(it.wall_ms, it.at_ms)));
        superseded.collect::<Vec<_>>().into_iter().for_each(|it| self.forget(it));
        let oldest = self.oldest_start();
        self.forget_below(oldest);
        if let Some(first) = self.chapters.first_mut().filter(|first| first.base < oldest) {
            let entries = bucket.chapter(first).await?;
            let kept = Entry::from_offset(&entries, oldest);
            if kept.len() < entries.len() {
                *first = bucket.put_page(dir, kept).await?;
            }
        }
        if !self.borrowed.is_empty() {
            let entries = bucket.entries(self).await?;
            let names = self.chapters.iter().chain(&entries).map(|entry| entry.object.as_str());
            let dirs: BTreeSet<_> = names.filter_map(layout::partition_of).collect();
            self.borrowed.retain(|source| dirs.contains(source.as_str()));
        }
        Ok(())
    }

    /// Forgets the superseded manifests that are missing or corrupt, or have a missing or corrupt
    /// page. Returns the errors that showed the damage.
    pub async fn forget_damaged_history(
        &mut self,
        bucket: &Bucket,
        dir: &str,
    ) -> Result<Vec<BucketError>, BucketError> {
        let mut problems = Vec::new();
        for superseded in std::mem::take(&mut self.superseded) {
            let read = async {
                bucket.entries(&bucket.manifest_numbered(dir, superseded.number).await?).await
            };
            match read.await {
                Ok(_) => self.superseded.push(superseded),
                Err(error) if error.is_damage() => {
                    self.forget(superseded);
                    problems.push(error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(problems)
    }
}
