//! The part of a partition that is in the bucket. See `docs/design/object-storage.md`.
//!
//! The local log knows nothing of it: its start is the local start. Records below that are either
//! deleted or offloaded, and the floor in the metadata tells which.

mod cache;
mod extract;
mod leadership;
mod progress;
mod read;

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use tidemark_bucket::Manifest;
use tidemark_controller::{Tiering, is_recovery_between};
use tidemark_protocol::{ErrorCode, Failure, LeaderEpoch, Offset};

pub(crate) use self::{
    cache::Cache,
    extract::Extract,
    leadership::{Deletion, Leadership},
    progress::Sample,
};
use super::view::PartitionView;

/// What to do if the download of a restored partition meets a damaged object.
pub(crate) const DOWNLOAD_CURE: &str = "the restore cannot continue: put the object back, or delete \
    it and the topic, and restore again to get the records before it";

/// The bucket's share of a [`PartitionView`]. Without offloaded records, readers load one flag.
#[derive(Debug, Default)]
pub(crate) struct Remote {
    /// Copies of the tiering state, for the data path.
    has_records: AtomicBool,
    import_end: AtomicU64,
    /// Whether this leader has yet to check that no forced recovery has lost the floor.
    is_floor_unchecked: AtomicBool,
    /// Incremented before and after each compaction is installed.
    compactions: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    tiering: Tiering,
    /// The metadata that `tiering` is from.
    metadata_index: u64,
    /// Whether this broker has a bucket, to which the partition may have been offloaded.
    has_bucket: bool,
    /// `None` unless this broker leads the partition.
    leadership: Option<Box<Leadership>>,
}

/// Where offloaded records are read from.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) dir: Arc<str>,
    pub(crate) manifest: Arc<Manifest>,
    pub(crate) cache: Arc<Cache>,
}

impl Remote {
    pub(crate) fn tiering(&self) -> Tiering {
        self.lock().tiering
    }

    /// Takes the state from the metadata at `metadata_index`, unless it has a newer one.
    pub(crate) fn set_tiering(&self, metadata_index: u64, tiering: Tiering) {
        let mut state = self.lock();
        if metadata_index >= state.metadata_index {
            (state.metadata_index, state.tiering) = (metadata_index, tiering);
            self.has_records.store(tiering.is_remote, Ordering::Release);
            self.import_end.store(tiering.import_end(), Ordering::Release);
        }
    }

    /// See [`Tiering::import_end`].
    pub(crate) fn import_end(&self) -> Offset {
        self.import_end.load(Ordering::Acquire)
    }

    /// Forgets what was known in another leader epoch: an unclean election reuses offsets.
    pub(super) fn set_leader_epoch(&self, epoch: Option<LeaderEpoch>, is_empty: bool) {
        let leadership = epoch.map(|epoch| Box::new(Leadership::new(epoch, is_empty)));
        let mut state = self.lock();
        state.leadership = leadership;
        let is_recovered = epoch.is_some_and(|epoch| is_recovery_between(0, epoch));
        self.is_floor_unchecked.store(state.has_bucket && is_recovered, Ordering::Release);
    }

    /// Called before the partition has a leader, if a copier will follow each leader here.
    pub(crate) fn set_has_bucket(&self) {
        self.lock().has_bucket = true;
    }

    pub(crate) fn has_bucket(&self) -> bool {
        self.lock().has_bucket
    }

    pub(crate) fn is_floor_unchecked(&self) -> bool {
        self.is_floor_unchecked.load(Ordering::Acquire)
    }

    /// Records that the leader in `epoch` can rely on the floor.
    pub(crate) fn set_floor_checked(&self, epoch: LeaderEpoch) {
        self.lead(Some(epoch), |_| self.is_floor_unchecked.store(false, Ordering::Release));
    }

    /// Visits the leader's state, if this broker leads, and in `epoch` if one is given.
    pub(crate) fn lead<T>(
        &self,
        epoch: Option<LeaderEpoch>,
        visit: impl FnOnce(&mut Leadership) -> T,
    ) -> Option<T> {
        let mut state = self.lock();
        let leadership = state.leadership.as_deref_mut();
        leadership.filter(|it| epoch.is_none_or(|epoch| epoch == it.epoch)).map(visit)
    }

    /// Records that the leader has deleted records, wherever they are.
    pub(crate) fn delete(&self, deletion: Deletion) {
        self.lead(None, |it| {
            it.deleted_to = it.deleted_to.max(deletion.start);
            it.note_deletion(deletion);
        });
    }

    /// Called by the shard around the installation of a compaction.
    pub(super) fn count_compaction(&self) {
        self.compactions.fetch_add(1, Ordering::SeqCst);
    }

    /// A value that changes with each compaction. `None` while one is being installed.
    pub(crate) fn compaction_mark(&self) -> Option<u64> {
        Some(self.compactions.load(Ordering::SeqCst)).filter(|count| count.is_multiple_of(2))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PartitionView {
    /// The local start, if the bucket may have undeleted records below it. A local start above the
    /// floor comes from a deletion, which covers all older records too, unless the floor was lost.
    pub(crate) fn remote_end(&self) -> Option<Offset> {
        // Loaded first: the floor rises before the local start does.
        let local_start = self.reader.log_start_offset();
        self.may_be_offloaded(local_start).then_some(local_start)
    }

    fn may_be_offloaded(&self, local_start: Offset) -> bool {
        // Loaded first: a lost floor is raised again before it counts as checked.
        (self.remote.is_floor_unchecked() && local_start > 0) || self.is_offloaded(local_start)
    }

    /// Whether a log that starts at `local_start` may be continued downwards by the bucket.
    pub(crate) fn is_offloaded(&self, local_start: Offset) -> bool {
        self.remote.has_records.load(Ordering::Acquire)
            && local_start <= self.remote.tiering().floor
    }

    /// Whether the record at `offset`, if it exists, is only in the bucket.
    pub(crate) fn is_remote(&self, offset: Offset) -> bool {
        self.remote_end().is_some_and(|end| offset < end)
    }

    /// The first offset that consumers can read. It is too low while the manifest is not known, so that
    /// no consumer is told that its offset is out of range.
    pub(crate) fn log_start_offset(&self) -> Offset {
        let local_start = self.reader.log_start_offset();
        if !self.may_be_offloaded(local_start) {
            return local_start;
        }
        let start = self.remote.lead(None, |it| {
            it.deleted_to.max(it.source.as_ref().map_or(0, |source| source.manifest.start))
        });
        start.unwrap_or(0).min(local_start)
    }

    /// Like [`Self::log_start_offset`], but fails while it is not known.
    pub(crate) fn known_log_start_offset(&self) -> Result<Offset, Failure> {
        let start = self.log_start_offset();
        if self.is_remote(start) {
            self.source()?;
            return Ok(self.log_start_offset());
        }
        Ok(start)
    }

    /// Refuses readers and writers of a restored partition whose log ends at `end` until it is complete.
    pub(crate) fn require_imported(&self, end: Offset) -> Result<(), Failure> {
        let import_end = self.remote.import_end();
        if end >= import_end {
            return Ok(());
        }
        let name = self.name();
        let damage = |it: &mut Leadership| Some(it.damaged.range(..import_end).next()?.1.clone());
        if let Some(problem) = self.remote.lead(None, damage).flatten() {
            let message = format!("{name} serves nothing: {problem}; {DOWNLOAD_CURE}");
            return Err(Failure::new(ErrorCode::CorruptData, message));
        }
        let message = format!("{name} is being restored: at offset {end} of {import_end}; retry");
        Err(Failure::new(ErrorCode::NotReady, message))
    }

    /// Only the leader reads from the bucket, and only below a floor that it knows.
    fn source(&self) -> Result<Source, Failure> {
        self.leader_epoch(None)?;
        let is_offloaded = self.is_offloaded(self.reader.log_start_offset());
        let found = self.remote.lead(None, |it| {
            it.source.clone().filter(|_| is_offloaded).ok_or_else(|| it.problem.clone())
        });
        found.unwrap_or(Err(None)).map_err(|problem| {
            let why = problem.as_deref().unwrap_or("retry, or see `tidemark bucket status`");
            let name = self.name();
            let message = format!(
                "older records of {name} may be in the bucket, and the leader has not loaded or \
                 checked their manifest: {why}"
            );
            Failure::new(ErrorCode::NotReady, message)
        })
    }
}

#[cfg(test)]
mod tests;
