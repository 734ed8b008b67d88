//! An in-memory disk with deterministic, seeded fault injection.
//!
//! It keeps two images: the state that the process sees, and the state that would survive a power
//! loss. A page reaches the second image when it is synced, a name when its directory is synced.
//! [`SimDisk::power_loss`] keeps or loses each unsynced page and name independently, and may also
//! tear a page sector by sector. Every mutating operation is counted, so that a test can stop a
//! workload at each of them in turn ([`SimDisk::stop_at`]).
//!
//! It makes one assumption, which every log that appends to an already synced page relies on: a
//! torn sector may hold arbitrary bytes where the old and new contents differ, but bytes that are
//! equal in both stay intact ("powersafe overwrite").
//!
//! Operations have no latency. File timestamps come from [`SimDisk::set_time`].

mod file;
mod image;
mod refusals;

use std::{
    collections::VecDeque,
    fmt, io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemark_protocol::random::Random;

use self::{
    file::Handle,
    image::{Image, InodeId, NameChange},
};
pub use self::{file::SimFile, refusals::Refusals};
use super::{DirEntry, Disk, DiskError, DiskFile, Operation, PAGE_BYTES, Result, Space};

/// A simulated disk. Clones are handles to the same disk. A new one has only the directory `/`.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

/// The faults to simulate, apart from crashes. None by default.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// The number of syncs that fail, each with `EIO`. Their pages count as clean afterwards, and
    /// each has its old or its new content, as on real file systems.
    pub failing_syncs: u32,
    /// The number of syncs that succeed before those that fail.
    pub sound_syncs: u32,
    /// Allocations beyond this total fail. `None`: no limit.
    pub capacity_bytes: Option<u64>,
    /// Reading any byte of these files fails with `EIO`.
    pub unreadable: Vec<PathBuf>,
}

/// How often simulated faults have happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    pub failed_syncs: u64,
    /// Operations that failed because the disk was full.
    pub refused_full: u64,
    /// Pages that lost their unsynced content in a power loss.
    pub lost_pages: u64,
    /// Pages that kept only some sectors of it, or got garbage.
    pub torn_pages: u64,
}

struct State {
    image: Image,
    fault_counts: FaultCounts,
    faults: Faults,
    refusals: Refusals,
    /// The number of operations that were refused.
    refused: u64,
    rng: Random,
    /// The number of crashes so far. Handles from before the last one do not work any more.
    generation: u64,
    /// The number of operations so far that changed something, or would have.
    operations: u64,
    stop_at: Option<u64>,
    /// The operation at which the disk stopped.
    stopped: Option<(Operation, PathBuf)>,
    locks: Vec<PathBuf>,
    /// The latest operations, for the report of a failed test.
    trace: VecDeque<(u64, Operation, PathBuf)>,
}

const TRACE_ENTRIES: usize = 32;

impl SimDisk {
    /// An empty disk. All its random choices follow from the seed.
    pub fn new(seed: u64) -> Self {
        let state = State {
            image: Image::new(),
            fault_counts: FaultCounts::default(),
            faults: Faults::default(),
            refusals: Refusals::default(),
            refused: 0,
            rng: Random::new(seed),
            generation: 0,
            operations: 0,
            stop_at: None,
            stopped: None,
            locks: Vec::new(),
            trace: VecDeque::with_capacity(TRACE_ENTRIES),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// An independent copy of the disk in its current state, with another seed. It has no open
    /// files.
    #[must_use]
    pub fn fork(&self, seed: u64) -> Self {
        let state = self.lock_state();
        let fork = State {
            image: state.image.clone(),
            fault_counts: FaultCounts::default(),
            faults: state.faults.clone(),
            refusals: Refusals::default(),
            refused: 0,
            rng: Random::new(seed),
            generation: state.generation + 1,
            operations: state.operations,
            stop_at: state.stop_at,
            stopped: state.stopped.clone(),
            locks: Vec::new(),
            trace: state.trace.clone(),
        };
        drop(state);
        Self { state: Arc::new(Mutex::new(fork)) }
    }

    /// Simulates the death of the process: handles and locks stop working, and the page cache is
    /// kept. If the disk had stopped, it works again.
    pub fn crash(&self) {
        self.lock_state().restart();
    }

    /// Simulates a power loss: like [`SimDisk::crash`], but unsynced data is kept, lost or torn.
    pub fn power_loss(&self) {
        let mut state = self.lock_state();
        state.restart();
        let State { image, rng, fault_counts, .. } = &mut *state;
        image.lose_power(rng, fault_counts);
    }

    /// Sets the time that files get when they change from now on, in milliseconds since the Unix
    /// epoch. Until the first call, files count as changed just now.
    pub fn set_time(&self, now_ms: u64) {
        self.lock_state().image.now_ms = now_ms;
    }

    /// The number of operations so far that changed something. [`SimDisk::stop_at`] counts the same
    /// ones.
    pub fn operations(&self) -> u64 {
        self.lock_state().operations
    }

    /// Stops the disk at the operation with this number, counted from 0. That operation and all
    /// later ones fail, reads included, until [`SimDisk::crash`] or [`SimDisk::power_loss`]. If it
    /// is a write, a random part of it is carried out.
    pub fn stop_at(&self, operation: u64) {
        self.lock_state().stop_at = Some(operation);
    }

    /// The operation at which the disk has stopped, if it has.
    pub fn stopped(&self) -> Option<String> {
        let state = self.lock_state();
        state.stopped.as_ref().map(|(operation, path)| format!("{operation} {}", path.display()))
    }

    /// Whether the disk has stopped. Cheaper than [`SimDisk::stopped`], for frequent calls.
    pub fn is_stopped(&self) -> bool {
        self.lock_state().stopped.is_some()
    }

    /// The allocated bytes.
    pub fn used_bytes(&self) -> u64 {
        self.lock_state().image.used_bytes()
    }

    /// Changes the faults from now on.
    pub fn set_faults(&self, faults: Faults) {
        self.lock_state().faults = faults;
    }

    /// The number of [`Faults::failing_syncs`] that have not happened yet.
    pub fn failing_syncs(&self) -> u32 {
        self.lock_state().faults.failing_syncs
    }

    /// Flips one bit of a file, in the page cache and on the medium. Panics if there is no such
    /// byte, because the test would then prove nothing.
    pub fn bit_rot(&self, path: &Path, offset: u64, bit: u8) {
        let mut state = self.lock_state();
        let inode = state.image.file_at(path).expect("the file to rot exists");
        state.image.flip_bit(inode, offset, bit, true);
    }

    /// Flips one bit of a file on the medium only. Reads see it after [`SimDisk::evict`] or a power
    /// loss. Panics if there is no such byte.
    pub fn bit_rot_on_medium(&self, path: &Path, offset: u64, bit: u8) {
        let mut state = self.lock_state();
        let inode = state.image.file_at(path).expect("the file to rot exists");
        state.image.flip_bit(inode, offset, bit, false);
    }

    /// Drops all clean pages from the page cache, as a kernel does when it needs memory.
    pub fn evict(&self) {
        self.lock_state().image.evict();
    }

    /// How often simulated faults have happened so far.
    pub fn fault_counts(&self) -> FaultCounts {
        self.lock_state().fault_counts
    }

    /// The latest operations, oldest first.
    pub fn trace(&self) -> Vec<String> {
        let state = self.lock_state();
        let lines = state
            .trace
            .iter()
            .map(|(number, operation, path)| format!("{number}: {operation} {}", path.display()));
        lines.collect()
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        // The panic of one test thread must not cause others with a less useful message.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts an operation that changes something, and performs it unless the disk has stopped.
    fn change<T>(
        &self,
        operation: Operation,
        path: &Path,
        perform: impl FnOnce(&mut State) -> Result<T>,
    ) -> Result<T> {
        let mut state = self.lock_state();
        state.count(operation, path)?;
        state.check_refusal(operation, path)?;
        perform(&mut state)
    }

    fn query<T>(&self, perform: impl FnOnce(&State) -> Result<T>) -> Result<T> {
        let state = self.lock_state();
        state.check_running()?;
        perform(&state)
    }

    fn handle(&self, state: &mut State, inode: InodeId, path: &Path, capacity: u64) -> SimFile {
        state.image.open(inode);
        let capacity_bytes = capacity.max(state.image.len(inode));
        SimFile::new(
            Handle::new(self.clone(), state.generation, inode, path.into()),
            capacity_bytes,
        )
    }

    /// Makes reads of these bytes fail until they are written again, as bad sectors do. A slice of
    /// them panics, because a mapping would raise SIGBUS. Panics if there are no such bytes.
    pub fn make_unreadable(&self, path: &Path, range: Range<u64>) {
        let mut state = self.lock_state();
        let inode = state.image.file_at(path).expect("the file to damage exists");
        state.image.make_unreadable(inode, range);
    }

    /// What remains of the ranges that [`SimDisk::make_unreadable`] was given for a file.
    pub fn unreadable(&self, path: &Path) -> Vec<Range<u64>> {
        let state = self.lock_state();
        state.image.file_at(path).map_or(Vec::new(), |it| state.image.unreadable(it).to_vec())
    }

    /// The bytes of a file that are unreadable, and on which a read of the open file has failed.
    pub fn failed_reads(&self, path: &Path) -> Vec<Range<u64>> {
        let state = self.lock_state();
        state.image.file_at(path).map_or(Vec::new(), |inode| state.image.failed_reads(inode))
    }

    /// Whether there are [`Self::failed_reads`].
    pub fn has_failed_read(&self, path: &Path) -> bool {
        !self.failed_reads(path).is_empty()
    }

    /// The content of a file, including its unreadable bytes. It is empty if there is no such file.
    pub fn content(&self, path: &Path) -> Vec<u8> {
        let State { image, .. } = &*self.lock_state();
        image.file_at(path).map_or(Vec::new(), |inode| image.read(inode, 0..image.len(inode)))
    }

    /// Replaces the content of a closed file durably, whatever faults the disk has. Panics if there
    /// is no such file.
    pub fn overwrite(&self, path: &Path, content: &[u8]) {
        let State { image, .. } = &mut *self.lock_state();
        let inode = image.file_at(path).expect("the file to overwrite exists");
        assert!(!image.is_open(inode), "the file to overwrite is closed");
        let len = content.len() as u64;
        image.shrink(inode, 0);
        image.grow(inode, len);
        image.write(inode, 0, content);
        image.sync(inode, 0..len);
    }

    /// Shortens a file durably, also while it is open. Its handles then keep their length, and
    /// cannot read beyond `len`. Panics unless the file is longer.
    pub fn truncate(&self, path: &Path, len: u64) {
        let mut state = self.lock_state();
        let inode = state.image.file_at(path).expect("the file to truncate exists");
        state.image.truncate(inode, len);
    }

    /// Deletes a file or a whole directory durably. Open files stay usable. Panics if there is no
    /// such name.
    pub fn delete(&self, path: &Path) {
        let mut state = self.lock_state();
        let (dir, name) = state.image.parent_of(Operation::Unlink, path).expect("it has a parent");
        state.image.delete(dir, &name);
    }

    /// All files with their lengths, sorted by path.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        self.lock_state().image.files()
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.lock_state();
        out.debug_struct("SimDisk")
            .field("operations", &state.operations)
            .field("stopped", &state.stopped)
            .field("faults", &state.faults)
            .finish_non_exhaustive()
    }
}

impl State {
    fn restart(&mut self) {
        self.generation += 1;
        self.stop_at = None;
        self.stopped = None;
        self.locks.clear();
        self.image.close_all();
    }

    fn check_running(&self) -> Result<()> {
        match &self.stopped {
            None => Ok(()),
            Some((operation, path)) => {
                let source = io::Error::other("the simulated process has stopped");
                Err(DiskError::Io { operation: *operation, path: path.clone(), source })
            }
        }
    }

    fn count(&mut self, operation: Operation, path: &Path) -> Result<()> {
        self.check_running()?;
        if self.trace.len() == TRACE_ENTRIES {
            self.trace.pop_front();
        }
        self.trace.push_back((self.operations, operation, path.to_owned()));
        if self.stop_at == Some(self.operations) {
            self.stopped = Some((operation, path.to_owned()));
            return self.check_running();
        }
        self.operations += 1;
        Ok(())
    }

    fn free_bytes(&self) -> u64 {
        self.faults.capacity_bytes.map_or(u64::MAX, |capacity_bytes| {
            capacity_bytes.saturating_sub(self.image.used_bytes())
        })
    }

    fn check_space(&mut self, operation: Operation, path: &Path, bytes: u64) -> Result<()> {
        if bytes.next_multiple_of(PAGE_BYTES) > self.free_bytes() {
            self.fault_counts.refused_full += 1;
            return Err(DiskError::Full { operation, path: path.to_owned() });
        }
        Ok(())
    }

    fn check_readable(&self, path: &Path, inode: InodeId, range: &Range<u64>) -> Result<()> {
        let is_listed = self.faults.unreadable.iter().any(|unreadable| unreadable == path);
        if is_listed || !self.image.is_readable(inode, range) {
            let source = io::Error::from(rustix::io::Errno::IO);
            return Err(DiskError::Io { operation: Operation::Read, path: path.into(), source });
        }
        Ok(())
    }

    fn create(&mut self, operation: Operation, path: &Path, bytes: u64) -> Result<InodeId> {
        let (dir, name) = self.image.parent_of(operation, path)?;
        if self.image.lookup(dir, &name).is_some() {
            return Err(DiskError::Exists { operation, path: path.to_owned() });
        }
        self.check_space(operation, path, bytes)?;
        let inode = self.image.new_file(bytes);
        self.image.change_names(NameChange::Link { dir, name, inode });
        Ok(inode)
    }
}

impl Disk for SimDisk {
    type File = SimFile;
    type Lock = SimLock;

    fn create(&self, path: &Path, reserve_bytes: u64, capacity_bytes: u64) -> Result<SimFile> {
        self.change(Operation::Create, path, |state| {
            let inode = state.create(Operation::Create, path, reserve_bytes)?;
            Ok(self.handle(state, inode, path, capacity_bytes))
        })
    }

    fn open(&self, path: &Path, capacity_bytes: u64) -> Result<SimFile> {
        let mut state = self.lock_state();
        state.check_running()?;
        let inode = state.image.existing_file(Operation::Open, path)?;
        Ok(self.handle(&mut state, inode, path, capacity_bytes))
    }

    fn shrink(&self, path: &Path, len: u64) -> Result<()> {
        self.change(Operation::Shrink, path, |state| {
            let inode = state.image.existing_file(Operation::Shrink, path)?;
            if state.image.is_open(inode) {
                return Err(DiskError::InUse { operation: Operation::Shrink, path: path.into() });
            }
            state.image.shrink(inode, len);
            Ok(())
        })
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        self.query(|state| Ok(state.image.resolve(path).is_some()))
    }

    fn modified_ms(&self, path: &Path) -> Result<u64> {
        self.query(|state| {
            let inode = state.image.existing_file(Operation::Stat, path)?;
            Ok(state.image.modified_ms(inode))
        })
    }

    fn list(&self, dir: &Path) -> Result<Vec<DirEntry>> {
        self.query(|state| state.image.list(dir))
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        self.change(Operation::CreateDir, path, |state| {
            let operation = Operation::CreateDir;
            let (dir, name) = state.image.parent_of(operation, path)?;
            if state.image.lookup(dir, &name).is_some() {
                return Err(DiskError::Exists { operation, path: path.to_owned() });
            }
            let inode = state.image.new_dir();
            state.image.change_names(NameChange::Link { dir, name, inode });
            Ok(())
        })
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        self.change(Operation::RemoveDir, path, |state| {
            state.image.check_empty_dir(path)?;
            let (dir, name) = state.image.parent_of(Operation::RemoveDir, path)?;
            state.image.change_names(NameChange::Unlink { dir, name });
            Ok(())
        })
    }

    fn unlink(&self, path: &Path) -> Result<()> {
        self.change(Operation::Unlink, path, |state| {
            state.image.existing_file(Operation::Unlink, path)?;
            let (dir, name) = state.image.parent_of(Operation::Unlink, path)?;
            state.image.change_names(NameChange::Unlink { dir, name });
            Ok(())
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.change(Operation::Rename, from, |state| {
            let operation = Operation::Rename;
            let (from_dir, from_name) = state.image.parent_of(operation, from)?;
            let inode = state
                .image
                .lookup(from_dir, &from_name)
                .ok_or_else(|| DiskError::NotFound { operation, path: from.to_owned() })?;
            let (to_dir, to_name) = state.image.parent_of(operation, to)?;
            let change = NameChange::Rename { from_dir, from_name, to_dir, to_name, inode };
            state.image.change_names(change);
            Ok(())
        })
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        self.change(Operation::SyncDir, dir, |state| state.image.sync_dir(dir))
    }

    fn read_file(&self, path: &Path, max_bytes: usize) -> Result<Option<Vec<u8>>> {
        self.query(|state| {
            let Some(inode) = state.image.file_at(path) else { return Ok(None) };
            let len = state.image.len(inode);
            state.check_readable(path, inode, &(0..len))?;
            if len > max_bytes as u64 {
                return Err(DiskError::TooLarge { path: path.to_owned(), max_bytes });
            }
            Ok(Some(state.image.read(inode, 0..len)))
        })
    }

    fn write_file(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".tmp");
        let temporary = PathBuf::from(temporary);
        if self.exists(&temporary)? {
            self.unlink(&temporary)?;
        }
        let file = self.create(&temporary, bytes.len() as u64, 0)?;
        file.write_at(0, bytes)?;
        file.sync(0..file.len())?;
        drop(file);
        self.rename(&temporary, path)?;
        self.sync_dir(path.parent().unwrap_or(Path::new("/"))).map_err(|error| match error {
            DiskError::Full { operation, path } => {
                DiskError::Io { operation, path, source: io::ErrorKind::StorageFull.into() }
            }
            other => other,
        })
    }

    fn space(&self, _path: &Path) -> Result<Space> {
        self.query(|state| {
            Ok(Space {
                total_bytes: state.faults.capacity_bytes.unwrap_or(u64::MAX),
                free_bytes: state.free_bytes(),
            })
        })
    }

    fn lock(&self, path: &Path) -> Result<SimLock> {
        self.change(Operation::Lock, path, |state| {
            if state.locks.iter().any(|locked| locked == path) {
                return Err(DiskError::Locked { path: path.to_owned() });
            }
            if state.image.file_at(path).is_none() {
                state.create(Operation::Lock, path, 0)?;
            }
            state.locks.push(path.to_owned());
            Ok(SimLock { disk: self.clone(), generation: state.generation, path: path.into() })
        })
    }
}

/// A lock on a simulated file; a crash releases it.
#[derive(Debug)]
pub struct SimLock {
    disk: SimDisk,
    generation: u64,
    path: Box<Path>,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.lock_state();
        if state.generation == self.generation {
            state.locks.retain(|locked| **locked != *self.path);
        }
    }
}
