//! The journal's files: creates them ahead of need, reuses them behind the tail, and removes them.
//!
//! ```text
//! journal-state       run id, tail and file sizes; it exists exactly while a replay may be necessary
//! journal/0000        frames
//! journal/committed   the commit mark
//! needs-replay        an empty file that exists only together with the files in `journal/`
//! ```
//!
//! Files are filled with zeros and synced before they are used. A commit then only overwrites
//! allocated blocks, so its fsync needs no commit of the file system's own journal.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, MutexGuard, PoisonError, atomic::Ordering},
};

use serde::{Deserialize, Serialize};

use super::{Journal, JournalFile, State, commit_mark};
use crate::{
    DataDir,
    disk::{Disk, DiskError, DiskFile, PAGE_BYTES},
    state_file::{self, Kind},
};

pub(super) const STATE_FILE: &str = "journal-state";
pub(super) const DIR: &str = "journal";
/// Shows that there was a journal after it has been deleted whole. Its name does not match
/// `journal*`, so that such a pattern in a command or in a copy's exclusions leaves it in place.
pub(super) const MARKER_FILE: &str = "needs-replay";
/// Where the files of a corrupt journal are kept, for inspection.
pub(super) const CORRUPT_DIR: &str = "journal-corrupt";
/// An operator creates it to let a single broker start with what is left of a damaged journal.
pub(super) const ACCEPT_LOSS_FILE: &str = "accept-journal-loss";
const FILE_BYTES_MIN: u64 = 16 << 10;
/// Zeros are synced in pieces of this size, so that commits never queue behind a large write.
const FILL_BYTES: u64 = 1 << 20;

/// The content of [`STATE_FILE`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StoredState {
    pub run_id: u64,
    /// The sequence number of the first frame to replay.
    pub tail: u64,
    pub file_bytes: Vec<u64>,
}

/// What is known to be on disk.
pub(super) struct Stored<D: Disk> {
    state: StoredState,
    /// A new file, after an attempt to list it in the state file has failed. It must stay, because
    /// the attempt may have taken effect.
    unlisted: Option<JournalFile<D>>,
}

impl<D: Disk> Stored<D> {
    pub(super) fn new(run_id: u64) -> Self {
        Self { state: StoredState { run_id, tail: 0, file_bytes: Vec::new() }, unlisted: None }
    }
}

pub(super) fn file_path(root: &Path, number: usize) -> PathBuf {
    root.join(DIR).join(format!("{number:04}"))
}

/// The size of the first file. Later ones double the journal, up to [`largest_file_bytes`] each.
pub(super) fn first_file_bytes(capacity_bytes: u64) -> u64 {
    (capacity_bytes / 512).next_multiple_of(PAGE_BYTES).max(FILE_BYTES_MIN)
}

fn largest_file_bytes(capacity_bytes: u64) -> u64 {
    (capacity_bytes / 32).next_multiple_of(PAGE_BYTES).max(FILE_BYTES_MIN)
}

impl<D: Disk> Journal<D> {
    /// Whether [`Self::advance_tail`] would free a file, or [`Self::grow`] would add one.
    pub fn needs_maintenance(&self) -> bool {
        let state = self.state();
        self.frees_a_file(&state) || self.next_file_bytes(&state).is_some()
    }

    /// Stores a later tail, if that frees a file for reuse or leaves nothing to replay. Blocks on
    /// the disk. After an error the journal keeps working with the files that are free.
    pub fn advance_tail(&self) -> Result<(), DiskError> {
        let mut stored = self.stored();
        let state = self.state();
        let tail = self.possible_tail(&state);
        let is_useful = self.frees_a_file(&state) || tail == state.next_sequence;
        if state.is_closed || !is_useful {
            return Ok(());
        }
        drop(state);
        assert!(tail >= stored.state.tail, "the tail never retreats");
        if tail > stored.state.tail {
            let advanced = StoredState { tail, ..stored.state.clone() };
            self.store(&mut stored, advanced)?;
            self.shared.stored_tail.store(tail, Ordering::Release);
        }
        let mut state = self.state();
        while state.active.len() > 1 && state.active[0].last_sequence < tail {
            let freed = state.active.pop_front().expect("there are several");
            state.free.push_back(freed.file);
        }
        Ok(())
    }

    /// Adds a file, if free space in the journal is short and its capacity allows it. Blocks on the
    /// disk. After an error the journal keeps working with the files that it has.
    pub fn grow(&self, data_dir: &DataDir<D>) -> Result<(), DiskError> {
        let mut stored = self.stored();
        let Some(bytes) = self.next_file_bytes(&self.state()) else { return Ok(()) };
        let number = stored.state.file_bytes.len();
        if number == 0 {
            data_dir.mark_journaled()?;
        }
        let file = match stored.unlisted.take() {
            Some(file) => file,
            None => self.create_file(number, bytes)?,
        };
        let mut grown = stored.state.clone();
        grown.file_bytes.push(file.bytes);
        if let Err(error) = self.store(&mut stored, grown) {
            stored.unlisted = Some(file);
            return Err(error);
        }
        let mut state = self.state();
        state.allocated_bytes += file.bytes;
        state.free.push_back(file);
        Ok(())
    }

    /// Refuses further entries, and removes the journal from the disk if every log has synced its
    /// entries. Otherwise the next start replays it.
    pub fn close(&self, data_dir: &DataDir<D>) -> Result<(), DiskError> {
        let _stored = self.stored();
        let mut state = self.state();
        state.is_closed = true;
        let is_needed = state.pin_count > 0;
        drop(state);
        if is_needed { Ok(()) } else { retire(data_dir, false) }
    }

    /// Every entry before this frame is synced in its segment, or void.
    fn possible_tail(&self, state: &State<D>) -> u64 {
        let committed = self.shared.committed.load(Ordering::Acquire);
        state.pins.keys().next().map_or(committed, |pinned| committed.min(*pinned))
    }

    fn frees_a_file(&self, state: &State<D>) -> bool {
        state.active.len() > 1 && state.active[0].last_sequence < self.possible_tail(state)
    }

    /// The size of the file to add now, if any.
    fn next_file_bytes(&self, state: &State<D>) -> Option<u64> {
        let capacity_bytes = self.shared.capacity_bytes;
        let largest = largest_file_bytes(capacity_bytes);
        let bytes = state.allocated_bytes.clamp(first_file_bytes(capacity_bytes), largest);
        let is_usable = state.is_wanted && !state.is_closed && !self.has_failed();
        let is_short = || state.free_bytes() <= (state.allocated_bytes / 2).min(2 * largest);
        (is_usable && state.allocated_bytes + bytes <= capacity_bytes && is_short())
            .then_some(bytes)
    }

    fn create_file(&self, number: usize, bytes: u64) -> Result<JournalFile<D>, DiskError> {
        let (disk, root) = (&self.shared.disk, &self.shared.root);
        match disk.create_dir(&root.join(DIR)) {
            Ok(()) | Err(DiskError::Exists { .. }) => {}
            Err(error) => return Err(error),
        }
        if self.shared.commit_mark.get().is_none() {
            unlink(disk, &commit_mark::path(root))?;
            let mark = commit_mark::create(disk, root)?;
            self.shared.commit_mark.get_or_init(|| mark);
        }
        let path = file_path(root, number);
        // A failed attempt may have left it.
        unlink(disk, &path)?;
        let file = disk.create(&path, bytes, bytes)?;
        let mut position = 0;
        while position < bytes {
            let piece = position..bytes.min(position + FILL_BYTES);
            position = piece.end;
            file.zero(piece.clone())?;
            file.sync(piece)?;
        }
        disk.sync_dir(&root.join(DIR))?;
        if number == 0 {
            disk.sync_dir(root)?;
            disk.write_file(&root.join(MARKER_FILE), &[])?;
        }
        Ok(JournalFile { file: Arc::new(file), bytes })
    }

    fn store(&self, stored: &mut Stored<D>, state: StoredState) -> Result<(), DiskError> {
        let path = self.shared.root.join(STATE_FILE);
        state_file::write(&self.shared.disk, &path, Kind::Journal, &state)?;
        stored.state = state;
        Ok(())
    }

    fn stored(&self) -> MutexGuard<'_, Stored<D>> {
        // It changes by single assignments.
        self.shared.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes a journal whose entries are all synced in their segments. It works on a full disk.
/// `is_corrupt`: its files are moved aside instead of deleted.
pub(crate) fn retire<D: Disk>(data_dir: &DataDir<D>, is_corrupt: bool) -> Result<(), DiskError> {
    let (disk, root) = (data_dir.disk(), data_dir.root());
    let dir = root.join(DIR);
    let has_files = disk.exists(&dir)?;
    if has_files {
        // The mark goes first, because it would report the deleted files as lost.
        unlink(disk, &commit_mark::path(root))?;
        // Even if there was no mark: an earlier process may have been killed before this sync.
        disk.sync_dir(&dir)?;
    }
    if has_files || is_corrupt || disk.exists(&root.join(MARKER_FILE))? {
        unlink(disk, &root.join(MARKER_FILE))?;
        unlink(disk, &root.join(STATE_FILE))?;
        // Even if there was none: an earlier process may have been killed before this sync.
        disk.sync_dir(root)?;
    }
    if has_files {
        if is_corrupt {
            remove_files(disk, &root.join(CORRUPT_DIR))?;
            disk.rename(&dir, &root.join(CORRUPT_DIR))?;
        } else {
            remove_files(disk, &dir)?;
        }
        // Files that came back would be replayed.
        disk.sync_dir(root)?;
    }
    if disk.exists(&root.join(ACCEPT_LOSS_FILE))? {
        // It must not apply to a later journal.
        unlink(disk, &root.join(ACCEPT_LOSS_FILE))?;
        disk.sync_dir(root)?;
    }
    Ok(())
}

fn remove_files<D: Disk>(disk: &D, dir: &Path) -> Result<(), DiskError> {
    if !disk.exists(dir)? {
        return Ok(());
    }
    for entry in disk.list(dir)? {
        disk.unlink(&dir.join(entry.name))?;
    }
    disk.remove_dir(dir)
}

fn unlink<D: Disk>(disk: &D, path: &Path) -> Result<(), DiskError> {
    match disk.unlink(path) {
        Err(error) if error.is_not_found() => Ok(()),
        other => other,
    }
}
