//! The in-memory copy of the durable entries, which the Raft library reads.
//!
//! It holds the entries after the older of the two snapshots, a few megabytes. Entries are added
//! only once they are on disk, so recreating the library on this store is equivalent to a crash.

use std::collections::VecDeque;

use raft::{
    Error, GetEntriesContext, RaftState, Storage, StorageError,
    eraftpb::{ConfState, Entry, HardState, Snapshot},
};

use super::entry;

/// Position and voters of a snapshot, without its image.
#[derive(Clone, Debug, Default)]
pub(super) struct SnapshotPosition {
    pub raft_index: u64,
    pub term: u64,
    pub conf: ConfState,
}

#[derive(Debug, Default)]
pub(super) struct Store {
    /// Index and term of the entry before the first.
    before: (u64, u64),
    /// Without gaps.
    entries: VecDeque<Entry>,
    pub hard_state: HardState,
    /// The configuration after the last applied entry.
    pub conf: ConfState,
    /// The newest one.
    pub snapshot: Option<SnapshotPosition>,
}

impl Store {
    /// An empty store that continues after the entry with this index and term.
    pub(super) fn new(index: u64, term: u64) -> Self {
        Self { before: (index, term), ..Self::default() }
    }

    pub(super) fn first(&self) -> u64 {
        self.before.0 + 1
    }

    pub(super) fn last(&self) -> u64 {
        self.before.0 + self.entries.len() as u64
    }

    /// Term of an entry; known also for the one before the first.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.before.0 {
            return Some(self.before.1);
        }
        self.get(index).map(|entry| entry.term)
    }

    pub(super) fn get(&self, index: u64) -> Option<&Entry> {
        let place = index.checked_sub(self.first())?;
        self.entries.get(usize::try_from(place).ok()?)
    }

    /// Appends durable entries. They replace all existing ones from the first of them on.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let kept = first.index.checked_sub(self.first());
        let kept = kept.and_then(|kept| usize::try_from(kept).ok());
        let kept = kept.expect("entries in a snapshot are committed and never replaced");
        assert!(kept <= self.entries.len(), "entry {} leaves a gap", first.index);
        self.entries.truncate(kept);
        self.entries.extend(entries.iter().cloned());
    }

    /// Deletes the entries up to and including `through`; does nothing if that entry is unknown.
    pub(super) fn compact(&mut self, through: u64) {
        let Some(term) = self.term_at(through) else { return };
        let count = through - self.before.0;
        self.entries.drain(..usize::try_from(count).expect("at most the number of entries"));
        self.before = (through, term);
    }

    /// Continues after a snapshot from another controller.
    pub(super) fn restart(&mut self, position: SnapshotPosition) {
        self.before = (position.raft_index, position.term);
        self.entries.clear();
        self.conf = position.conf.clone();
        self.hard_state.commit = self.hard_state.commit.max(position.raft_index);
        self.snapshot = Some(position);
    }
}

impl Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first() {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let mut room = max_size.into().unwrap_or(u64::MAX);
        let mut found = Vec::new();
        for index in low..high {
            let entry = self.get(index).ok_or(Error::Store(StorageError::Unavailable))?;
            let bytes = entry::bytes(entry) as u64;
            if bytes > room && !found.is_empty() {
                break;
            }
            room = room.saturating_sub(bytes);
            found.push(entry.clone());
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.term_at(index) {
            Some(term) => Ok(term),
            None if index < self.before.0 => Err(Error::Store(StorageError::Compacted)),
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Without the image, which [`super::transfer`] sends.
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        let unavailable = Error::Store(StorageError::SnapshotTemporarilyUnavailable);
        let position = self.snapshot.as_ref().ok_or(unavailable)?;
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = position.raft_index;
        metadata.term = position.term;
        metadata.set_conf_state(position.conf.clone());
        Ok(snapshot)
    }
}
