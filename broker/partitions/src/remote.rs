//! The part of a partition that is in the bucket. See `docs/design/object-storage.md`.
//!
//! The local log knows nothing of it: its start is the local start. Records below that are either
//! deleted or offloaded, and [`tidemark_tiering::boundary`] decides which.

mod cache;
mod cut_part;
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
use tidemark_tiering::{
    boundary::{Below, Boundary, Floor, Parts, Start},
    deletions::Deletion,
};

pub use self::{
    cache::Cache, cut_part::CutPart, extract::Extract, leadership::Leadership, progress::Sample,
};
use crate::view::PartitionView;

/// What to do if the download of a restored partition meets a damaged object.
pub const DOWNLOAD_CURE: &str = "the restore cannot continue: put the object back, or delete \
    it and the topic, and restore again to get the records before it";

/// The bucket's share of a [`PartitionView`]. Without offloaded records, readers load one flag.
#[derive(Debug, Default)]
pub struct Remote {
    /// For the data path. `false`: whatever is below the local start is deleted.
    may_have_records: AtomicBool,
    /// A copy of the tiering state, for the data path.
    import_end: AtomicU64,
    /// See [`crate::producers::Producers::unknown_end`].
    unknown_producers_end: AtomicU64,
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
    /// Whether this broker has led it since a forced recovery.
    is_recovered: bool,
    /// The leader epochs that promotions have skipped, which show no recovery.
    skipped_epochs: LeaderEpoch,
    boundary: Boundary,
    /// `None` unless this broker leads the partition.
    leadership: Option<Box<Leadership>>,
}

impl State {
    fn floor(&self) -> Floor {
        let Tiering { floor, is_remote, .. } = self.tiering;
        Floor { offset: floor, is_remote, may_be_lost: self.has_bucket && self.is_recovered }
    }
}

/// Where offloaded records are read from.
#[derive(Clone, Debug)]
pub struct Source {
    pub dir: Arc<str>,
    pub manifest: Arc<Manifest>,
    pub cache: Arc<Cache>,
}

impl Remote {
    pub fn tiering(&self) -> Tiering {
        self.lock().tiering
    }

    /// Takes the state from the metadata at `metadata_index`, unless it has a newer one.
    pub fn set_tiering(&self, metadata_index: u64, tiering: Tiering) {
        let mut state = self.lock();
        if metadata_index >= state.metadata_index {
            (state.metadata_index, state.tiering) = (metadata_index, tiering);
            self.publish(&state);
            self.import_end.store(tiering.import_end(), Ordering::Release);
        }
    }

    /// Called before the shard gets the assignment.
    pub fn set_skipped_epochs(&self, skipped_epochs: LeaderEpoch) {
        self.lock().skipped_epochs = skipped_epochs;
    }

    /// See [`Tiering::import_end`].
    pub fn import_end(&self) -> Offset {
        self.import_end.load(Ordering::Acquire)
    }

    /// Forgets what was known in another leader epoch: an unclean election reuses offsets.
    pub(super) fn set_leader_epoch(&self, epoch: Option<LeaderEpoch>, is_empty: bool) {
        let mut state = self.lock();
        let is_recovered = epoch.is_some_and(|it| is_recovery_between(state.skipped_epochs, it));
        state.leadership = epoch.map(|it| Box::new(Leadership::new(it, is_recovered, is_empty)));
        state.is_recovered |= is_recovered;
        self.publish(&state);
    }

    pub fn boundary(&self) -> Boundary {
        self.lock().boundary
    }

    /// Called by the shard, before the local start rises.
    pub(super) fn set_boundary(&self, boundary: Boundary) {
        let mut state = self.lock();
        state.boundary = boundary;
        self.publish(&state);
    }

    /// Called by the shard, whenever it has built the producer state.
    pub(super) fn set_unknown_producers_end(&self, end: Offset) {
        self.unknown_producers_end.store(end, Ordering::Release);
    }

    fn publish(&self, state: &State) {
        let Floor { is_remote, may_be_lost, .. } = state.floor();
        let may_have_records = is_remote || may_be_lost || !state.boundary.offloaded().is_empty();
        self.may_have_records.store(may_have_records, Ordering::Release);
    }

    /// Called before the partition has a leader, if a copier will follow each leader here.
    pub fn set_has_bucket(&self) {
        self.lock().has_bucket = true;
    }

    pub fn has_bucket(&self) -> bool {
        self.lock().has_bucket
    }

    /// Visits the leader's state, if this broker leads, and in `epoch` if one is given.
    pub fn lead<T>(
        &self,
        epoch: Option<LeaderEpoch>,
        visit: impl FnOnce(&mut Leadership) -> T,
    ) -> Option<T> {
        let mut state = self.lock();
        let leadership = state.leadership.as_deref_mut();
        leadership.filter(|it| epoch.is_none_or(|epoch| epoch == it.epoch)).map(visit)
    }

    /// Notes a deletion for the manifest.
    pub(super) fn note_deletion(&self, deletion: Deletion) {
        self.lead(None, |it| it.note_deletion(deletion));
    }

    /// Called by the shard around the installation of a compaction.
    pub(super) fn count_compaction(&self) {
        self.compactions.fetch_add(1, Ordering::SeqCst);
    }

    /// A value that changes with each compaction. `None` while one is being installed.
    pub fn compaction_mark(&self) -> Option<u64> {
        Some(self.compactions.load(Ordering::SeqCst)).filter(|count| count.is_multiple_of(2))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PartitionView {
    /// The local start, and what has become of the records below it.
    pub fn below(&self) -> (Offset, Below) {
        // Loaded first: the floor and the boundary change before the local start does.
        let local_start = self.reader.log_start_offset();
        if !self.remote.may_have_records.load(Ordering::Acquire) {
            return (local_start, Below::Deleted);
        }
        let state = self.remote.lock();
        (local_start, state.boundary.below(local_start, state.floor()))
    }

    /// The local start with its reason. Only a leader can rely on it.
    pub fn start(&self) -> Start {
        let (local_start, below) = self.below();
        below.start(local_start)
    }

    /// The local start, if the bucket may have undeleted records below it.
    pub fn remote_end(&self) -> Option<Offset> {
        let (local_start, below) = self.below();
        (below != Below::Deleted).then_some(local_start)
    }

    /// Whether the log is continued downwards by the bucket, on this replica or on another.
    pub fn is_offloaded(&self) -> bool {
        matches!(self.below().1, Below::Offloaded { .. })
    }

    /// The offset from which the disk can replace an object. A log that has dropped a tombstone cannot,
    /// because an offloaded record may have the value that it deleted.
    pub fn replaceable_start(&self) -> Offset {
        let removals_end = if self.is_offloaded() { self.reader.removals_end() } else { 0 };
        self.remote_end().unwrap_or(0).max(removals_end)
    }

    /// Whether the record at `offset`, if it exists, is only in the bucket.
    pub fn is_remote(&self, offset: Offset) -> bool {
        self.remote_end().is_some_and(|end| offset < end)
    }

    /// Whether consumers get the record at `offset` from the bucket, even if the disk has that offset.
    pub fn is_read_remotely(&self, offset: Offset) -> bool {
        let Some(local_start) = self.remote_end() else { return false };
        let junction = || {
            let manifest = self.source().ok()?.manifest;
            self.junction(&manifest).ok().filter(|_| self.log_start_offset() < local_start)
        };
        offset < local_start
            || (offset < self.reader.removals_end() && junction().is_some_and(|at| offset < at))
    }

    /// See [`Parts::junction`].
    pub fn junction(&self, manifest: &Manifest) -> Result<Offset, Failure> {
        let (local_start, removals_end) =
            (self.reader.log_start_offset(), self.reader.removals_end());
        Parts { local_start, removals_end, listed_end: manifest.end }.junction().ok_or_else(|| {
            let message = format!(
                "this leader of {name} has dropped tombstones that the bucket lacks, so its offloaded \
                 records are not served and its backup waits; elect another replica with `tidemark \
                 partition transfer-leader {name}`, or give those records up with `tidemark topic \
                 trim {} --partition {} --before {local_start}`",
                self.topic,
                self.id.partition,
                name = self.name(),
            );
            Failure::new(ErrorCode::NotReady, message)
        })
    }

    /// Why this replica, as the leader, does not serve all offloaded records.
    pub fn remote_trouble(&self) -> Option<String> {
        self.remote_end().filter(|end| self.log_start_offset() < *end)?;
        if !self.remote.has_bucket() {
            return Some(
                "its oldest records are in the bucket, but the broker has no `bucket_url`".into(),
            );
        }
        let is_unserved = self.source().and_then(|it| self.junction(&it.manifest)).is_err();
        let replaceable_start = self.replaceable_start();
        self.remote.lead(None, |it| {
            let damage = it.damaged.range(..replaceable_start).next().map(|(_, problem)| problem);
            damage.or(it.problem.as_ref().filter(|_| is_unserved || it.refused.is_some())).cloned()
        })?
    }

    /// Whether this replica may not know all producers of offloaded records. Restored records have none.
    pub fn lacks_producers(&self) -> bool {
        let end = self.remote.unknown_producers_end.load(Ordering::Acquire);
        let is_needed = || match self.below().1 {
            Below::Deleted => false,
            Below::Offloaded { from } | Below::Unclear { from } => {
                from.max(self.remote.tiering().origin.map_or(0, |(_, end)| end)) < end
            }
        };
        end > 0 && is_needed()
    }

    /// Whether a snapshot of its producers could lack some, and so must not be stored. Unlike a leader, a
    /// follower may have an outdated floor, by which a start without a record looks like a deletion.
    pub(crate) fn may_lack_producers(&self) -> bool {
        let is_unexplained = || {
            let (local_start, state) = (self.reader.log_start_offset(), self.remote.lock());
            state.has_bucket && state.boundary.explain(local_start).deleted_below.is_none()
        };
        let has_unknown = self.remote.unknown_producers_end.load(Ordering::Acquire) > 0;
        self.lacks_producers()
            || (has_unknown && self.leader_epoch(None).is_err() && is_unexplained())
    }

    /// The first offset that consumers can read. It is too low while the manifest is not known, so that
    /// no consumer is told that its offset is out of range.
    pub fn log_start_offset(&self) -> Offset {
        let (local_start, below) = self.below();
        if below == Below::Deleted {
            return local_start;
        }
        let listed_from = self.remote.lead(None, |it| Some(it.source.as_ref()?.manifest.start));
        below.log_start(local_start, listed_from.flatten().unwrap_or(0))
    }

    /// The size of the objects with records that are only in the bucket. `None` until this leader has
    /// read the manifest.
    pub fn offloaded_bytes(&self) -> Option<u64> {
        let Some(local_start) = self.remote_end() else { return Some(0) };
        let manifest = self.source().ok()?.manifest;
        let spans = manifest.spans();
        let offloaded = spans.filter(|span| span.end > manifest.start && span.base < local_start);
        Some(offloaded.map(|span| span.bytes).sum())
    }

    /// Like [`Self::log_start_offset`], but fails while it is not known.
    pub fn known_log_start_offset(&self) -> Result<Offset, Failure> {
        let start = self.log_start_offset();
        if self.is_remote(start) {
            self.source()?;
            return Ok(self.log_start_offset());
        }
        Ok(start)
    }

    /// Refuses readers and writers of a restored partition whose log ends at `end` until it is complete.
    pub fn require_imported(&self, end: Offset) -> Result<(), Failure> {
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

    /// Only the leader reads from the bucket, and only records that it knows to be offloaded.
    fn source(&self) -> Result<Source, Failure> {
        self.leader_epoch(None)?;
        let is_offloaded = self.is_offloaded();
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
