//! The real disk with fault injection for files whose path contains a given string: fsyncs block or
//! fail, or the directory cannot be listed yet. Storage's simulated disk covers data loss and lack
//! of space.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, Condvar, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use tidemark_storage::{
    Disk, DiskError, DiskFile, RealDisk,
    disk::{DirEntry, FileSlice, MappedFile, Operation, RealLock, Result, Space},
};

/// How long a test waits for calls to block.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The fault of files whose path contains a text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fault {
    #[default]
    None,
    /// Syncs wait until the fault changes.
    SyncsWait(&'static str),
    SyncsFail(&'static str),
    /// Directory listings wait until the fault changes.
    ListsWait(&'static str),
    /// What is read past the page cache has zeros for bytes.
    StoredIsLost(&'static str),
}

/// Clones share the fault.
#[derive(Clone, Debug, Default)]
pub struct FaultyDisk {
    real: RealDisk,
    switch: Arc<FaultSwitch>,
}

#[derive(Debug, Default)]
struct FaultSwitch {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    fault: Fault,
    /// Number of failed syncs.
    failures: usize,
    /// Number of calls that wait for the fault to change.
    waiting: usize,
}

impl FaultyDisk {
    pub fn set(&self, fault: Fault) {
        self.switch.lock().fault = fault;
        self.switch.changed.notify_all();
    }

    pub fn failures(&self) -> usize {
        self.switch.lock().failures
    }

    /// Completes when so many calls wait for the fault to change.
    pub async fn holds_up(&self, calls: usize) {
        let switch = Arc::clone(&self.switch);
        let wait = move || {
            let is_missing = |state: &mut State| state.waiting < calls;
            let waited = switch.changed.wait_timeout_while(switch.lock(), WAIT_TIMEOUT, is_missing);
            waited.expect("no panic while it is held").1.timed_out()
        };
        let timed_out = tokio::task::spawn_blocking(wait).await.expect("it does not panic");
        assert!(!timed_out, "fewer than {calls} calls wait for this disk");
    }

    fn file(&self, path: &Path, real: MappedFile) -> FaultyFile {
        FaultyFile { real, path: path.to_owned(), switch: Arc::clone(&self.switch) }
    }
}

impl FaultSwitch {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while it is held")
    }

    fn wait_while(&self, held_up: impl Fn(Fault) -> bool) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        state.waiting += 1;
        self.changed.notify_all();
        let waited = self.changed.wait_while(state, |state| held_up(state.fault));
        let mut state = waited.expect("no panic while it is held");
        state.waiting -= 1;
        state
    }

    fn before_sync(&self, path: &Path) -> Result<()> {
        let affects = |part| path.to_string_lossy().contains(part);
        let mut state =
            self.wait_while(|fault| matches!(fault, Fault::SyncsWait(part) if affects(part)));
        if matches!(state.fault, Fault::SyncsFail(part) if affects(part)) {
            state.failures += 1;
            let source = io::Error::from_raw_os_error(5);
            return Err(DiskError::Io {
                operation: Operation::Sync,
                path: path.to_owned(),
                source,
            });
        }
        Ok(())
    }
}

impl Disk for FaultyDisk {
    type File = FaultyFile;
    type Lock = RealLock;

    fn create(&self, path: &Path, reserve_bytes: u64, capacity_bytes: u64) -> Result<FaultyFile> {
        Ok(self.file(path, self.real.create(path, reserve_bytes, capacity_bytes)?))
    }

    fn open(&self, path: &Path, capacity_bytes: u64) -> Result<FaultyFile> {
        Ok(self.file(path, self.real.open(path, capacity_bytes)?))
    }

    fn shrink(&self, path: &Path, len: u64) -> Result<()> {
        self.real.shrink(path, len)
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        self.real.exists(path)
    }

    fn modified_ms(&self, path: &Path) -> Result<u64> {
        self.real.modified_ms(path)
    }

    fn list(&self, dir: &Path) -> Result<Vec<DirEntry>> {
        let affects = |part| dir.to_string_lossy().contains(part);
        let held_up = |fault| matches!(fault, Fault::ListsWait(part) if affects(part));
        drop(self.switch.wait_while(held_up));
        self.real.list(dir)
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        self.real.create_dir(path)
    }

    fn create_private_dir(&self, path: &Path) -> Result<()> {
        self.real.create_private_dir(path)
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        self.real.remove_dir(path)
    }

    fn unlink(&self, path: &Path) -> Result<()> {
        self.real.unlink(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.real.rename(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        self.real.sync_dir(dir)
    }

    fn read_file(&self, path: &Path, max_bytes: usize) -> Result<Option<Vec<u8>>> {
        self.real.read_file(path, max_bytes)
    }

    fn write_file(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        self.real.write_file(path, bytes)
    }

    fn space(&self, path: &Path) -> Result<Space> {
        self.real.space(path)
    }

    fn lock(&self, path: &Path) -> Result<RealLock> {
        self.real.lock(path)
    }
}

#[derive(Debug)]
pub struct FaultyFile {
    real: MappedFile,
    path: PathBuf,
    switch: Arc<FaultSwitch>,
}

impl DiskFile for FaultyFile {
    fn len(&self) -> u64 {
        self.real.len()
    }

    fn grow(&self, len: u64) -> Result<()> {
        self.real.grow(len)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        self.real.write_at(offset, bytes)
    }

    fn append_at(&self, offset: u64, parts: &[&[u8]]) -> Result<()> {
        self.real.append_at(offset, parts)
    }

    fn zero(&self, range: Range<u64>) -> Result<()> {
        self.real.zero(range)
    }

    fn slice(&self, range: Range<u64>) -> Bytes {
        self.real.slice(range)
    }

    fn file_slice(&self, range: Range<u64>) -> FileSlice {
        self.real.file_slice(range)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<()> {
        self.real.read_at(offset, into)
    }

    fn read_stored(&self, range: Range<u64>) -> Result<Bytes> {
        let stored = self.real.read_stored(range)?;
        let affects = |part| self.path.to_string_lossy().contains(part);
        let is_lost =
            matches!(self.switch.lock().fault, Fault::StoredIsLost(part) if affects(part));
        Ok(if is_lost { vec![0; stored.len()].into() } else { stored })
    }

    fn sync(&self, range: Range<u64>) -> Result<()> {
        self.switch.before_sync(&self.path)?;
        self.real.sync(range)
    }

    fn populate_read(&self, range: Range<u64>) -> Result<()> {
        self.real.populate_read(range)
    }

    fn is_resident(&self, range: Range<u64>) -> bool {
        self.real.is_resident(range)
    }
}
