//! The `removals` file: the offset up to which tombstones may be missing.
//!
//! Compaction drops a tombstone some time after the records that it deleted. A replica that was
//! offline, and whose log ends before that tombstone, still has those records and would never learn
//! of their deletion. The log therefore stores the offset after the last tombstone that it dropped,
//! and a follower whose log ends before that offset must start over (see
//! `docs/design/replication.md`). The offset is made durable before the tombstones are
//! dropped. It is stored twice, and the higher copy counts, because a lost write leaves a valid, lower one.
//!
//! The offset exceeds the log end only while the log is being copied from a leader that lacks these
//! tombstones.

use std::{path::Path, sync::atomic::Ordering};

use tidemark_protocol::{Offset, batch::batches};

use super::Log;
use crate::{
    disk::{DirEntry, Disk, DiskError},
    error::{OpenError, StorageError},
    file_names::{REMOVALS_COPY_FILE, REMOVALS_FILE},
    state_file::{self, Kind},
};

const REMOVALS_BYTES_MAX: usize = 64;

impl<D: Disk> Log<D> {
    /// Tombstones below this offset may be missing: compaction dropped them, here or in the log
    /// that this one is a copy of. 0 if none are missing.
    pub fn removals_end(&self) -> Offset {
        self.shared.removals_end.load(Ordering::Relaxed)
    }

    /// Records that tombstones below `end` may be missing. Durable when it returns `Ok`. Does
    /// nothing if that is recorded already.
    pub fn note_removals(&mut self, end: Offset) -> Result<(), StorageError> {
        if self.shared.is_fenced() {
            return Err(StorageError::Fenced);
        }
        if end <= self.removals_end() {
            return Ok(());
        }
        if !self.dir_exists {
            self.shared.create_dir()?;
            self.dir_exists = true;
        }
        self.make_dir_durable()?;
        self.write_removals(end)?;
        self.shared.removals_end.store(end, Ordering::Release);
        Ok(())
    }

    /// Lowers [`Self::removals_end`] to the log end. It may be higher if this log was being copied
    /// from a former leader, but batches that are written from now on lack no tombstone. Must be
    /// called when a new leader epoch begins, on leaders and followers. Otherwise an in-sync
    /// replica would be taken for one that lacks tombstones, and would have to start over.
    pub fn forget_removals_ahead(&mut self) -> Result<(), StorageError> {
        Ok(self.clip_removals(self.log_end_offset())?)
    }

    /// The log ends at `end` now, so no tombstone from there on can be missing.
    pub(super) fn clip_removals(&self, end: Offset) -> Result<(), DiskError> {
        if self.removals_end() <= end {
            return Ok(());
        }
        self.shared.removals_end.store(end, Ordering::Release);
        self.write_removals(end)
    }

    /// Replaces a lost offset with an upper bound: the end of the last batch that lacks records.
    /// Segments that begin after `last_base` are not searched.
    pub(super) fn derive_removals(&self, last_base: Offset) -> Result<(), DiskError> {
        let (reader, mut end) = (self.reader(), 0);
        let segments = self.shared.segments.load_full();
        for segment in segments.iter().rev().filter(|segment| segment.base <= last_base) {
            reader.verify(segment.base..segment.last().offset, |bytes| {
                let headers = batches(bytes).map_while(Result::ok).map(|batch| batch.header);
                let thinned = headers.filter(|it| it.record_count <= it.last_offset_delta);
                end = thinned.last().map_or(end, |header| header.next_offset());
            })?;
            if end > 0 {
                break;
            }
        }
        self.shared.removals_end.store(end, Ordering::Release);
        self.write_removals(end)
    }

    pub(super) fn write_removals(&self, end: Offset) -> Result<(), DiskError> {
        [REMOVALS_FILE, REMOVALS_COPY_FILE].into_iter().try_for_each(|name| {
            state_file::write(self.shared.disk(), &self.shared.path(name), Kind::Removals, &end)
        })
    }
}

/// Reads the offset that is stored in a log's directory.
pub(super) fn stored<D: Disk>(
    disk: &D,
    dir: &Path,
    names: &[DirEntry],
) -> Result<Offset, OpenError> {
    if !names.iter().any(|entry| entry.name == REMOVALS_FILE) {
        return Ok(0);
    }
    let path = dir.join(REMOVALS_FILE);
    let stored = state_file::read(disk, &path, Kind::Removals, REMOVALS_BYTES_MAX)?;
    let path = dir.join(REMOVALS_COPY_FILE);
    let copy = state_file::read_cache(disk, &path, Kind::Removals, REMOVALS_BYTES_MAX);
    Ok(stored.max(copy).unwrap_or(0))
}
