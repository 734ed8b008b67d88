//! The write-ahead journal of a data directory: one fsync for the appends to many logs.
//!
//! A log copies newly appended batches into an entry ([`crate::Log::write_to_journal`]). Entries
//! are collected in frames, and a [`CommitJob`] writes and syncs one frame. The batches are durable
//! from then on, although their segment is synced later. After a crash the entries are written to
//! the segments again, before any log is opened. Readers never use the journal.
//!
//! A log with entries that its segment has not synced holds a [`Pin`]. The *tail* is the first frame
//! that a replay reads. It never passes a pin, and a file is reused only when the stored tail is
//! past all its frames. When there is no room, entries are refused and logs sync their segments.
//!
//! See `docs/design/journal.md`.

mod commit_mark;
mod files;
pub(crate) mod format;
mod replay;

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

pub use self::replay::Replayed;
use self::{
    commit_mark::CommitMark,
    files::Stored,
    format::{FRAME_BYTES_MAX, HEADER_BYTES, padded},
};
pub(crate) use self::{files::retire, replay::replay};
use crate::{
    DataDir,
    disk::{Disk, DiskError, DiskFile},
};

/// A log with at least this much to flush syncs its segment. At 3,000 IOPS and 125 MB/s, writing so
/// many bytes twice costs as much as the extra I/O operations of a segment's fsync.
const ENTRY_BYTES_MAX: u64 = 128 << 10;
/// Most bytes that wait for a commit. Beyond it the disk is the bottleneck, and writing batches
/// twice would make that worse.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// A frame is written in pieces of this size, which is the largest operation of a cloud volume.
const PIECE_BYTES: usize = 256 << 10;
/// One frame is filled while another is committed.
const SPARE_BUFFERS_MAX: usize = 2;

/// The write-ahead journal of a data directory. Clones are handles to the same journal.
#[derive(Clone)]
pub struct Journal<D: Disk> {
    shared: Arc<Shared<D>>,
}

struct Shared<D: Disk> {
    disk: D,
    root: PathBuf,
    capacity_bytes: u64,
    /// Random, and in every frame header, so that record contents cannot imitate a frame.
    run_id: u64,
    state: Mutex<State<D>>,
    /// Held during I/O on the state file, and taken before `state`.
    stored: Mutex<Stored<D>>,
    /// Created before the first file of frames.
    commit_mark: OnceLock<D::File>,
    /// All frames below this sequence number are durable.
    committed: AtomicU64,
    committed_bytes: AtomicU64,
    /// The tail in the state file.
    stored_tail: AtomicU64,
    has_failed: AtomicBool,
}

/// Never locked during I/O.
struct State<D: Disk> {
    /// Files with frames, oldest first. New frames go into the last one.
    active: VecDeque<ActiveFile<D>>,
    free: VecDeque<JournalFile<D>>,
    allocated_bytes: u64,
    /// Frames that wait for a commit. The last one takes more entries.
    queue: VecDeque<Frame<D>>,
    queued_bytes: usize,
    next_sequence: u64,
    /// The buffers of committed frames, for reuse.
    spare: Vec<Vec<u8>>,
    is_committing: bool,
    /// The number of pins for each sequence number.
    pins: BTreeMap<u64, usize>,
    pin_count: usize,
    /// A log has offered an entry. Until then no file is created.
    is_wanted: bool,
    is_closed: bool,
}

struct JournalFile<D: Disk> {
    file: Arc<D::File>,
    bytes: u64,
}

struct ActiveFile<D: Disk> {
    file: JournalFile<D>,
    /// The end of the last frame, with its padding.
    end: u64,
    last_sequence: u64,
}

struct Frame<D: Disk> {
    sequence: u64,
    file: Arc<D::File>,
    position: u64,
    /// Room for the header, then the entries.
    bytes: Vec<u8>,
    entries: usize,
}

/// How much of a journal is in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalUsage {
    /// The size of all its files.
    pub allocated_bytes: u64,
    /// The part that cannot take new frames until logs are synced.
    pub used_bytes: u64,
}

impl<D: Disk> Journal<D> {
    /// An empty journal that grows up to `capacity_bytes` on demand; 0 disables it. It does no I/O.
    /// `run_id` must be random.
    ///
    /// # Panics
    /// If the directory was not recovered first, see [`DataDir::recover`], or has a journal already.
    pub fn new(data_dir: &DataDir<D>, capacity_bytes: u64, run_id: u64) -> Self {
        data_dir.claim_journal();
        let state = State {
            active: VecDeque::new(),
            free: VecDeque::new(),
            allocated_bytes: 0,
            queue: VecDeque::new(),
            queued_bytes: 0,
            next_sequence: 0,
            spare: Vec::new(),
            is_committing: false,
            pins: BTreeMap::new(),
            pin_count: 0,
            is_wanted: false,
            is_closed: false,
        };
        let shared = Shared {
            disk: data_dir.disk().clone(),
            root: data_dir.root().to_owned(),
            capacity_bytes,
            run_id,
            state: Mutex::new(state),
            stored: Mutex::new(Stored::new(run_id)),
            commit_mark: OnceLock::new(),
            committed: AtomicU64::new(0),
            committed_bytes: AtomicU64::new(0),
            stored_tail: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
        };
        Self { shared: Arc::new(shared) }
    }

    pub fn capacity_bytes(&self) -> u64 {
        self.shared.capacity_bytes
    }

    /// Whether the frame with this sequence number is durable.
    pub fn is_committed(&self, sequence: u64) -> bool {
        sequence < self.shared.committed.load(Ordering::Acquire)
    }

    /// The bytes of all frames that were committed so far, with their padding.
    pub fn committed_bytes(&self) -> u64 {
        self.shared.committed_bytes.load(Ordering::Relaxed)
    }

    /// Whether a commit has failed. No further frame becomes durable then.
    pub fn has_failed(&self) -> bool {
        self.shared.has_failed.load(Ordering::Acquire)
    }

    pub fn usage(&self) -> JournalUsage {
        let state = self.state();
        let allocated_bytes = state.allocated_bytes;
        JournalUsage { allocated_bytes, used_bytes: allocated_bytes - state.free_bytes() }
    }

    /// A job that commits the oldest waiting frame. `None` if no frame waits, if the journal has
    /// failed, or while an earlier job exists. Only one frame is in flight at a time, so a valid
    /// frame on disk proves that all earlier ones were durable.
    pub fn commit_job(&self) -> Option<CommitJob<D>> {
        let mut state = self.state();
        if state.is_committing || self.has_failed() {
            return None;
        }
        let frame = state.queue.pop_front()?;
        state.is_committing = true;
        Some(CommitJob { journal: self.clone(), frame: Some(frame) })
    }

    /// Most bytes of batches in one entry.
    pub(crate) fn entry_bytes_max(&self) -> u64 {
        ENTRY_BYTES_MAX.min(files::first_file_bytes(self.shared.capacity_bytes) / 2)
    }

    /// Has `encode` append an entry of `entry_bytes` to a frame, and returns the frame's sequence
    /// number. `pin` is set if it is empty, unless there are `pins_max` pins already. `None`: the
    /// entry was refused.
    pub(crate) fn append(
        &self,
        entry_bytes: usize,
        encode: impl FnOnce(&mut Vec<u8>),
        pin: &mut Option<Pin<D>>,
        pins_max: usize,
    ) -> Option<u64> {
        let mut state = self.state();
        state.is_wanted = true;
        if state.is_closed
            || self.has_failed()
            || state.queued_bytes + entry_bytes > QUEUED_BYTES_MAX
            || (pin.is_none() && state.pin_count >= pins_max)
        {
            return None;
        }
        let sequence = state.enqueue(entry_bytes, encode)?;
        if pin.is_none() {
            // Under the same lock as the entry, or the tail could pass it in between.
            *state.pins.entry(sequence).or_default() += 1;
            state.pin_count += 1;
            *pin = Some(Pin { journal: self.clone(), sequence });
        }
        Some(sequence)
    }

    fn state(&self) -> MutexGuard<'_, State<D>> {
        // Nothing between its changes can panic but a broken invariant.
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<D: Disk> fmt::Debug for Journal<D> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Journal").field("root", &self.shared.root).finish_non_exhaustive()
    }
}

impl<D: Disk> State<D> {
    /// Adds an entry to the last frame, or to a new one. `None`: no file has room.
    fn enqueue(&mut self, entry_bytes: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Option<u64> {
        let fits = |(frame, active): (&Frame<D>, &ActiveFile<D>)| {
            let bytes = frame.bytes.len() + entry_bytes;
            bytes <= FRAME_BYTES_MAX && frame.position + padded(bytes) <= active.file.bytes
        };
        if !self.queue.back().zip(self.active.back()).is_some_and(fits) {
            self.begin_frame(padded(HEADER_BYTES + entry_bytes))?;
        }
        let frame = self.queue.back_mut().expect("a frame has room");
        let start = frame.bytes.len();
        encode(&mut frame.bytes);
        assert_eq!(frame.bytes.len() - start, entry_bytes, "an entry has its announced length");
        frame.entries += 1;
        self.queued_bytes += entry_bytes;
        let active = self.active.back_mut().expect("the frame is in the last file");
        active.end = frame.position + padded(frame.bytes.len());
        Some(frame.sequence)
    }

    fn begin_frame(&mut self, room_bytes: u64) -> Option<()> {
        let sequence = self.next_sequence;
        if self.active.back().is_none_or(|active| active.end + room_bytes > active.file.bytes) {
            let file = self.free.pop_front()?;
            assert!(room_bytes <= file.bytes, "the largest entry fits the smallest file");
            self.active.push_back(ActiveFile { file, end: 0, last_sequence: sequence });
        }
        let active = self.active.back_mut().expect("a file has room");
        active.last_sequence = sequence;
        let mut bytes = self.spare.pop().unwrap_or_default();
        bytes.clear();
        bytes.resize(HEADER_BYTES, 0);
        let (file, position) = (Arc::clone(&active.file.file), active.end);
        self.queue.push_back(Frame { sequence, file, position, bytes, entries: 0 });
        self.next_sequence += 1;
        Some(())
    }

    fn free_bytes(&self) -> u64 {
        let rest = self.active.back().map_or(0, |active| active.file.bytes - active.end);
        rest + self.free.iter().map(|file| file.bytes).sum::<u64>()
    }
}

/// Keeps the frames from one sequence number on in the journal.
///
/// Dropping it does not release it: the entries of a log that is dropped without a sync are still
/// needed.
pub(crate) struct Pin<D: Disk> {
    journal: Journal<D>,
    sequence: u64,
}

impl<D: Disk> Pin<D> {
    pub(crate) fn release(self) {
        let mut state = self.journal.state();
        let count = state.pins.get_mut(&self.sequence).expect("every pin is counted");
        *count -= 1;
        if *count == 0 {
            state.pins.remove(&self.sequence);
        }
        state.pin_count -= 1;
    }
}

/// Writes and syncs one frame. May be run on any thread. If it is dropped without running, the frame
/// waits for the next job.
pub struct CommitJob<D: Disk> {
    journal: Journal<D>,
    /// Taken when it is durable.
    frame: Option<Frame<D>>,
}

/// What a [`CommitJob`] made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    pub sequence: u64,
    pub entries: usize,
    /// The size of the entries.
    pub bytes: u64,
}

impl<D: Disk> CommitJob<D> {
    /// The size of the frame.
    pub fn bytes(&self) -> u64 {
        self.frame.as_ref().map_or(0, |frame| frame.bytes.len() as u64)
    }

    /// Blocks until the frame is on stable storage.
    ///
    /// # Errors
    /// If the file system has no space to overwrite a file, as a copy-on-write one may, the frame
    /// waits for the next job. After any other error [`Journal::has_failed`] is true.
    pub fn run(mut self) -> Result<Committed, DiskError> {
        let shared = &self.journal.shared;
        let frame = self.frame.as_mut().expect("a job runs once");
        let length = frame.bytes.len();
        format::seal_frame(&mut frame.bytes, shared.run_id, frame.sequence);
        let range = frame.position..frame.position + padded(length);
        let written = write_frame(&*frame.file, range.start, &frame.bytes);
        frame.bytes.truncate(length);
        let may_retry = written.as_ref().is_err_and(DiskError::is_full);
        if let Err(error) = written.and_then(|()| frame.file.sync(range)) {
            shared.has_failed.store(!may_retry, Ordering::Release);
            return Err(error);
        }
        let Frame { sequence, entries, bytes, .. } = self.frame.take().expect("it was there");
        let needed = shared.stored_tail.load(Ordering::Acquire)..sequence + 1;
        let file = shared.commit_mark.get().expect("it is created before the first file");
        CommitMark { run_id: shared.run_id, needed }.write(file);
        shared.committed_bytes.fetch_add(padded(length), Ordering::Relaxed);
        let before = shared.committed.swap(sequence + 1, Ordering::AcqRel);
        assert_eq!(before, sequence, "frames are committed in order");
        let mut state = self.journal.state();
        state.queued_bytes -= length - HEADER_BYTES;
        if state.spare.len() < SPARE_BUFFERS_MAX {
            state.spare.push(bytes);
        }
        Ok(Committed { sequence, entries, bytes: (length - HEADER_BYTES) as u64 })
    }
}

/// The device writes each piece while the next is copied into the page cache.
fn write_frame(file: &impl DiskFile, position: u64, frame: &[u8]) -> Result<(), DiskError> {
    let mut written = position..position;
    for piece in frame.chunks(PIECE_BYTES) {
        file.begin_write_back(written.clone());
        written = written.end..written.end + piece.len() as u64;
        file.write_at(written.start, piece)?;
    }
    Ok(())
}

impl<D: Disk> Drop for CommitJob<D> {
    fn drop(&mut self) {
        let mut state = self.journal.state();
        state.is_committing = false;
        if let Some(frame) = self.frame.take() {
            state.queue.push_front(frame);
        }
    }
}

impl<D: Disk> fmt::Debug for CommitJob<D> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sequence = self.frame.as_ref().map(|frame| frame.sequence);
        out.debug_struct("CommitJob").field("sequence", &sequence).finish_non_exhaustive()
    }
}
