//! Writes journal entries back into the segments of a log that is not open.
//!
//! An entry is void if the log's own files show that its bytes were synced or deleted afterwards:
//!
//! | Since the entry, the log was | Shown by |
//! |---|---|
//! | deleted, or deleted and created again | the directory belongs to no partition, or to another incarnation |
//! | truncated or restarted, which syncs it first | `truncations` has another count |
//! | compacted, which takes only synced segments | `compacted` covers the entry's offsets |
//! | trimmed by retention | the segment is missing |
//!
//! So none of these operations writes to the journal, and all work when it is full or has failed.

use std::path::Path;

use serde_bytes::{ByteBuf, Bytes};
use tidemark_protocol::{Offset, batch::BatchHeader};

use super::{
    compact::{REPLACED_BYTES_MAX, ReplacedSegment},
    quarantine,
    recover::EPOCHS_BYTES_MAX,
};
use crate::{
    disk::{Disk, DiskError, DiskFile},
    epochs::EpochHistory,
    error::OpenError,
    file_names::{DEFERRED_FILE, EPOCHS_FILE, META_FILE, REPLACED_FILE, TRUNCATIONS_FILE},
    journal::format::Entry,
    meta::PartitionMeta,
    segment::log_path,
    state_file::{self, Kind},
    truncations::{TRUNCATIONS_BYTES_MAX, Truncations},
};

/// More than the largest journal.
const DEFERRED_BYTES_MAX: usize = 3 << 30;

/// How far the journal proves a log to have been durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Restored {
    pub log: PartitionMeta,
    pub truncations: u64,
    pub end_offset: Offset,
    /// A segment with entries is gone: retention has deleted it, or it was lost.
    pub lacks_segment: bool,
}

/// Applies encoded entries, oldest first, to the log in `dir`. Durable when it returns `Ok`.
///
/// If that fails, the entries are stored in the log's directory, and the log does not open until
/// [`restore_deferred`] has applied them. One broken log so does not keep the others offline.
pub(crate) fn restore_or_defer<D: Disk>(
    disk: &D,
    dir: &Path,
    entries: &[&[u8]],
) -> Result<Option<Restored>, OpenError> {
    let parsed = entries.iter().filter_map(|entry| Entry::parse(&mut &**entry));
    let restored = require_meta(disk, dir).and_then(|()| restore(disk, dir, parsed));
    restored.or_else(|error| {
        tracing::error!(dir = %dir.display(), %error, "cannot replay the journal into a log; opening the log tries again");
        let (path, entries) = (dir.join(DEFERRED_FILE), entries.concat());
        state_file::write(disk, &path, Kind::JournalEntries, &Bytes::new(&entries))?;
        Ok(None)
    })
}

/// A log that was flushed and has lost `partition.meta` may still need its entries.
fn require_meta<D: Disk>(disk: &D, dir: &Path) -> Result<(), OpenError> {
    let path = dir.join(META_FILE);
    if disk.exists(&path)? || !disk.exists(&dir.join(EPOCHS_FILE))? {
        return Ok(());
    }
    Err(OpenError::Damaged { path, reason: "it is missing".to_owned() })
}

/// Applies and removes the entries that [`restore_or_defer`] has stored, if there are any.
pub(super) fn restore_deferred<D: Disk>(disk: &D, dir: &Path) -> Result<(), OpenError> {
    let path = dir.join(DEFERRED_FILE);
    let stored = state_file::read(disk, &path, Kind::JournalEntries, DEFERRED_BYTES_MAX)?;
    let Some(entries): Option<ByteBuf> = stored else { return Ok(()) };
    let mut rest = entries.as_slice();
    restore(disk, dir, std::iter::from_fn(|| Entry::parse(&mut rest)))?;
    disk.unlink(&path)?;
    Ok(disk.sync_dir(dir)?)
}

fn restore<'a, D: Disk>(
    disk: &D,
    dir: &Path,
    entries: impl Iterator<Item = Entry<'a>>,
) -> Result<Option<Restored>, OpenError> {
    let Some(log) = PartitionMeta::read_any(disk, dir)? else {
        // If a crash interrupted the deletion, a power loss could bring the log back without its
        // entries.
        return match disk.sync_dir(dir) {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(None),
        };
    };
    let path = dir.join(TRUNCATIONS_FILE);
    let truncations = state_file::read(disk, &path, Kind::Truncations, TRUNCATIONS_BYTES_MAX)?;
    let truncations = truncations.as_ref().map_or(0, Truncations::count);
    let entries: Vec<_> = entries.filter(|entry| entry.header.log == log).collect();
    if entries.iter().any(|entry| entry.header.truncations > truncations) {
        let reason = "it is missing, or older than the journal".to_owned();
        return Err(OpenError::Damaged { path, reason });
    }
    let path = dir.join(REPLACED_FILE);
    let replaced: Option<Vec<ReplacedSegment>> =
        state_file::read(disk, &path, Kind::Compacted, REPLACED_BYTES_MAX)?;
    let compacted_end = replaced.iter().flatten().map(|segment| segment.end.offset).max();
    let is_live = |Entry { header, .. }: &Entry<'_>| {
        let is_compacted = compacted_end.is_some_and(|end| header.end_offset <= end);
        header.truncations == truncations && !is_compacted
    };
    let live: Vec<_> = entries.into_iter().filter(is_live).collect();
    let (mut restored, mut lacks_segment) = (Vec::new(), false);
    for segment in live.chunk_by(|one, next| one.header.segment_base == next.header.segment_base) {
        match write_segment(disk, dir, segment) {
            Err(error) if error.is_not_found() => lacks_segment = true,
            written => {
                restored.extend(written.map(|()| segment)?.iter().filter_map(Entry::offsets));
            }
        }
    }
    quarantine::lift(disk, dir, restored.into_iter())?;
    if let Some(newest) = live.last().and_then(|last| BatchHeader::parse(last.batches).ok()) {
        invalidate_outdated_epochs(disk, dir, &newest)?;
    }
    let end_offset = live.last().map(|last| last.header.end_offset);
    Ok(end_offset.map(|end_offset| Restored { log, truncations, end_offset, lacks_segment }))
}

/// An epoch is stored before its first journal entry, whose checksum covers it. So an `epochs` file that
/// lacks it has lost a write. It is emptied, which makes every later recovery rebuild it.
fn invalidate_outdated_epochs<D: Disk>(
    disk: &D,
    dir: &Path,
    journaled: &BatchHeader,
) -> Result<(), DiskError> {
    let path = dir.join(EPOCHS_FILE);
    let stored = state_file::read_cache(disk, &path, Kind::Epochs, EPOCHS_BYTES_MAX);
    let history = stored.and_then(EpochHistory::from_entries);
    match history.and_then(|history| history.epoch_at(journaled.last_offset())) {
        Some(epoch) if epoch < journaled.leader_epoch => disk.write_file(&path, &[]),
        _ => Ok(()),
    }
}

/// Writes even bytes that seem to be there: after a failed fsync they may be only in the page cache.
fn write_segment<D: Disk>(disk: &D, dir: &Path, entries: &[Entry<'_>]) -> Result<(), DiskError> {
    let start = entries.iter().map(|entry| entry.header.position).min().unwrap_or(0);
    let end = entries.iter().map(Entry::end_position).max().unwrap_or(0);
    let file = disk.open(&log_path(dir, entries[0].header.segment_base), end)?;
    // A power loss may have undone the file's growth.
    file.grow(end)?;
    for entry in entries {
        file.write_at(entry.header.position, entry.batches).map_err(|error| {
            // A write to part of an unreadable page fails, and so would every later attempt.
            let read = file.populate_read(entry.header.position..entry.end_position());
            read.err().filter(DiskError::is_unreadable).unwrap_or(error)
        })?;
    }
    file.sync(start..end)
}
