//! One segment: a file of consecutive batches, which is opened when needed, and its index.
//!
//! The log's owner, which appends to the last segment, shares the segments with readers. Readers
//! may touch only published bytes: those below [`Segment::end`]. A `Segment` never becomes shorter:
//! a truncation replaces it in the list by another `Segment` for the same file.

mod open_file;

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwapOption;
use tidemark_protocol::{Offset, TimestampMs, batch::BatchHeader};

pub(crate) use self::open_file::OpenFile;
use crate::{
    disk::{Disk, DiskError, DiskFile, Operation},
    index::{
        IndexEntry, IndexFile, NO_MAX_TIMESTAMP, SparseIndex,
        memory::{Evictable, LoadedIndex},
    },
    segment_files::{Closable, SegmentFiles},
    state_file::{self, Kind},
    walk::{Walk, WalkError},
};

/// The first allocation of a segment's file. The file of a small partition stays this small.
const FIRST_ALLOCATION_BYTES: u64 = 16 << 10;
/// Most bytes that are allocated ahead of the writer.
const ALLOCATION_STEP_BYTES: u64 = 16 << 20;

/// Bytes of batches for each entry of an index that is rebuilt from the batches.
const REBUILT_INTERVAL_BYTES: u64 = 4096;
/// Far more than the index of a 2 GiB segment with one entry per KiB.
pub(crate) const INDEX_FILE_BYTES_MAX: usize = 128 << 20;

/// `NNNNNNNNNNNNNNNNNNNN.log` in the log's directory.
pub(crate) fn log_path(dir: &Path, base: Offset) -> PathBuf {
    dir.join(format!("{base:020}.log"))
}

/// The base offset in a file name with the given extension.
pub(crate) fn base_of(name: &str, extension: &str) -> Option<Offset> {
    let digits = name.strip_suffix(extension)?.strip_suffix('.')?;
    (digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit()))
        .then(|| digits.parse().ok())
        .flatten()
}

/// The running checksum after one more batch header.
pub(crate) fn chain(previous: u32, header: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(previous);
    hasher.update(&header[..BatchHeader::BYTES]);
    hasher.finalize()
}

/// Given how two running checksums differ after `headers` equal headers, how they differed before.
/// A CRC is linear, so that does not depend on the headers.
pub(crate) fn chain_difference_before(difference: u32, headers: u64) -> u32 {
    const POLYNOMIAL: u32 = 0xEDB8_8320;
    let undo_bit = |it: u32| if it >> 31 == 0 { it << 1 } else { (it ^ POLYNOMIAL) << 1 | 1 };
    (0..headers * 8 * BatchHeader::BYTES as u64).fold(difference, |it, _| undo_bit(it))
}

pub(crate) struct Segment<D: Disk> {
    pub base: Offset,
    path: PathBuf,
    files: SegmentFiles<D>,
    /// How far the file may grow while it is open.
    capacity_bytes: u64,
    /// Bytes of published batches.
    end: AtomicU64,
    max_timestamp: AtomicI64,
    /// Where `recent` begins. Everything before it is described by `older`, once that is loaded.
    pub recent_from: IndexEntry,
    pub recent: SparseIndex,
    older: LoadedIndex,
    /// Further boundaries in order, around damage; see `log/read/survey.rs`.
    surveyed: ArcSwapOption<Vec<IndexEntry>>,
    /// A rebuild of `older` has met damage, and no survey has looked for it yet.
    needs_survey: AtomicBool,
    /// The boundary at `end`. Its checksum covers the headers after the last index entry.
    last: Mutex<IndexEntry>,
    /// Where the segment ends, once it takes no more batches.
    sealed: OnceLock<IndexEntry>,
    /// The running checksum of an empty segment.
    pub salt: u32,
    file: ArcSwapOption<OpenFile<D>>,
    /// The file that was closed while a reader or a flush still held it. A file must have only one handle,
    /// because a read through another one would bring back pages that this one counts as verified.
    lingering: Mutex<Weak<OpenFile<D>>>,
    used: AtomicBool,
    /// The segment has unflushed data, so its file must stay open.
    pinned: AtomicBool,
    /// The segment's files are about to be replaced by others with the same names.
    retired: AtomicBool,
}

impl<D: Disk> fmt::Debug for Segment<D> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Segment")
            .field("path", &self.path)
            .field("end", &self.end)
            .finish_non_exhaustive()
    }
}

/// The initial state of a [`Segment`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentStart {
    /// Where the index of this process begins. For a segment that is only read, this is its end.
    pub recent_from: IndexEntry,
    /// Published bytes.
    pub end: u64,
    pub max_timestamp: TimestampMs,
    pub salt: u32,
    pub capacity_bytes: u64,
}

impl SegmentStart {
    /// An empty segment that this process is about to write.
    pub(crate) fn empty(base: Offset, salt: u32, capacity_bytes: u64) -> Self {
        Self {
            recent_from: first_entry(base, salt),
            end: 0,
            max_timestamp: NO_MAX_TIMESTAMP,
            salt,
            capacity_bytes,
        }
    }
}

/// The boundary before the first batch of a segment.
pub(crate) fn first_entry(base: Offset, salt: u32) -> IndexEntry {
    IndexEntry { offset: base, position: 0, chain: salt, max_timestamp: NO_MAX_TIMESTAMP }
}

/// Boundaries in order. Of those with the same position, the first one stays.
pub(crate) fn merged(mut entries: Vec<IndexEntry>) -> Vec<IndexEntry> {
    entries.sort_by_key(|entry| entry.position);
    entries.dedup_by_key(|entry| entry.position);
    entries
}

impl<D: Disk> Segment<D> {
    /// Describes an existing file, without opening it.
    pub(crate) fn new(files: &SegmentFiles<D>, dir: &Path, base: Offset, at: SegmentStart) -> Self {
        assert_eq!(at.end, at.recent_from.position, "a segment begins without recent batches");
        Self {
            base,
            path: log_path(dir, base),
            files: files.clone(),
            capacity_bytes: at.capacity_bytes,
            end: AtomicU64::new(at.end),
            max_timestamp: AtomicI64::new(at.max_timestamp),
            recent_from: at.recent_from,
            recent: SparseIndex::new(base, Arc::clone(&files.indexes)),
            older: LoadedIndex::new(Arc::clone(&files.indexes)),
            surveyed: ArcSwapOption::empty(),
            needs_survey: AtomicBool::new(false),
            last: Mutex::new(at.recent_from),
            sealed: OnceLock::new(),
            salt: at.salt,
            file: ArcSwapOption::empty(),
            lingering: Mutex::default(),
            used: AtomicBool::new(true),
            pinned: AtomicBool::new(false),
            retired: AtomicBool::new(false),
        }
    }

    /// Creates the file, with space for the first `bytes`.
    pub(crate) fn create(
        files: &SegmentFiles<D>,
        dir: &Path,
        base: Offset,
        at: SegmentStart,
        bytes: u64,
    ) -> Result<Arc<Self>, DiskError> {
        let segment = Arc::new(Self::new(files, dir, base, at));
        let reserve = bytes.max(FIRST_ALLOCATION_BYTES).min(at.capacity_bytes).max(bytes);
        let file = files.disk().create(&segment.path, reserve, at.capacity_bytes)?;
        segment.install(file);
        Ok(segment)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn capacity_bytes(&self) -> u64 {
        self.capacity_bytes
    }

    /// Bytes of published batches.
    pub(crate) fn end(&self) -> u64 {
        self.end.load(Ordering::Acquire)
    }

    /// Makes batches visible to readers. Their bytes must have been written.
    pub(crate) fn publish(&self, end: IndexEntry) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        *last = end;
        self.max_timestamp.store(end.max_timestamp, Ordering::Relaxed);
        self.end.store(end.position, Ordering::Release);
    }

    /// The boundary after the last published batch.
    pub(crate) fn last(&self) -> IndexEntry {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn max_timestamp(&self) -> TimestampMs {
        self.max_timestamp.load(Ordering::Relaxed)
    }

    /// Records where the segment ends, for good.
    pub(crate) fn seal(&self, end: IndexEntry) {
        let sealed = self.sealed.get_or_init(|| end);
        assert_eq!(*sealed, end, "a segment is sealed once");
    }

    /// Where the segment ends, if it takes no more batches.
    pub(crate) fn sealed(&self) -> Option<IndexEntry> {
        self.sealed.get().copied()
    }

    /// The file, if it is open.
    pub(crate) fn open_file(&self) -> Option<Arc<OpenFile<D>>> {
        let file = self.file.load_full()?;
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
        Some(file)
    }

    /// The file. Opens it if necessary.
    pub(crate) fn file(self: &Arc<Self>) -> Result<Arc<OpenFile<D>>, DiskError> {
        if let Some(file) = self.open_file() {
            return Ok(file);
        }
        let mut lingering = self.lingering.lock().unwrap_or_else(PoisonError::into_inner);
        // Another thread may have opened it meanwhile.
        if let Some(file) = self.open_file() {
            return Ok(file);
        }
        if let Some(file) = std::mem::take(&mut *lingering).upgrade() {
            self.adopt(Arc::clone(&file));
            return Ok(file);
        }
        let file = self.files.disk().open(&self.path, self.capacity_bytes)?;
        self.check_names()?;
        Ok(self.install(file))
    }

    /// Marks that the segment's file names are about to refer to other files, so that nothing is
    /// opened by them any more. Must be called after another segment has taken its place in the
    /// list, and before the names change.
    pub(crate) fn retire(&self) {
        self.retired.store(true, Ordering::Release);
    }

    /// Must be called after a file was opened by one of the segment's names: checks that the file
    /// is this segment's. The segment is retired before a name changes, so if it is not retired
    /// now, the name had not changed when the file was opened.
    fn check_names(&self) -> Result<(), DiskError> {
        if self.retired.load(Ordering::Acquire) {
            let path = self.path.clone();
            return Err(DiskError::NotFound { operation: Operation::Open, path });
        }
        Ok(())
    }

    pub(crate) fn install(self: &Arc<Self>, file: D::File) -> Arc<OpenFile<D>> {
        let holder: Weak<Self> = Arc::downgrade(self);
        self.used.store(true, Ordering::Relaxed);
        let file = Arc::new(OpenFile::new(file, self.files.admit(holder)));
        self.file.store(Some(Arc::clone(&file)));
        file
    }

    /// Takes over the open file of the segment that it replaces.
    pub(crate) fn adopt(self: &Arc<Self>, file: Arc<OpenFile<D>>) {
        self.file.store(Some(file));
        let holder: Weak<Self> = Arc::downgrade(self);
        self.files.watch(holder);
    }

    pub(crate) fn set_pinned(&self, pinned: bool) {
        self.pinned.store(pinned, Ordering::Release);
    }

    /// The segment's index file.
    pub(crate) fn index_path(&self) -> PathBuf {
        self.path.with_extension("index")
    }

    /// The last known boundary for which `before` is true, or the start of the segment. `before`
    /// must be true for a prefix of the boundaries. `None`: call [`Self::load_older`] first.
    pub(crate) fn floor(&self, before: impl Fn(&IndexEntry) -> bool) -> Option<IndexEntry> {
        if before(&self.recent_from) || self.recent_from.position == 0 {
            return Some(self.floor_in(&[], before));
        }
        self.older.load().as_ref().map(|older| self.floor_in(older, before))
    }

    /// Like [`Self::floor`], with the older part of the index.
    pub(crate) fn floor_in(
        &self,
        older: &[IndexEntry],
        before: impl Fn(&IndexEntry) -> bool,
    ) -> IndexEntry {
        let last_in = |entries: &[IndexEntry]| {
            entries.partition_point(&before).checked_sub(1).map(|last| entries[last])
        };
        let indexed = if before(&self.recent_from) {
            self.recent.last_where(&before).unwrap_or(self.recent_from)
        } else {
            last_in(older).unwrap_or_else(|| first_entry(self.base, self.salt))
        };
        let surveyed = self.surveyed.load().as_ref().and_then(|entries| last_in(entries));
        surveyed.filter(|entry| entry.position > indexed.position).unwrap_or(indexed)
    }

    /// The first known boundary after `position`, which is the end of the segment at the latest.
    pub(crate) fn entry_after(&self, older: &[IndexEntry], position: u64) -> IndexEntry {
        let first_in = |entries: &[IndexEntry]| {
            entries.get(entries.partition_point(|entry| entry.position <= position)).copied()
        };
        let last = self.last();
        let candidates = [
            first_in(older),
            Some(self.recent_from).filter(|entry| entry.position > position),
            self.recent.first_after(position),
            self.surveyed.load().as_ref().and_then(|entries| first_in(entries)),
        ];
        let first = candidates.into_iter().flatten().min_by_key(|entry| entry.position);
        first.filter(|entry| entry.position < last.position).unwrap_or(last)
    }

    /// What is known of the boundary at `position`: an index entry, or `last`, which
    /// [`Self::last`] returned.
    pub(crate) fn entry_at(&self, position: u64, last: IndexEntry) -> Option<IndexEntry> {
        if position == last.position {
            return Some(last);
        }
        self.floor(|entry| entry.position <= position).filter(|entry| entry.position == position)
    }

    /// The boundaries that surveys have added.
    pub(crate) fn surveyed(&self) -> Arc<Vec<IndexEntry>> {
        self.surveyed.load_full().unwrap_or_default()
    }

    /// Adds the boundaries that a survey has found.
    pub(crate) fn add_surveyed(&self, found: &[IndexEntry]) {
        self.surveyed.rcu(|known| {
            let known = known.iter().flat_map(|entries| entries.iter());
            Some(Arc::new(merged(known.chain(found).copied().collect())))
        });
    }

    /// Whether the older part of the index has lacked entries because of damage, since the last call.
    pub(crate) fn take_needs_survey(&self) -> bool {
        self.needs_survey.load(Ordering::Relaxed)
            && self.needs_survey.swap(false, Ordering::Relaxed)
    }

    /// The index of the bytes before those that this process wrote. It comes from the index file,
    /// and is rebuilt from the batches where that file ends early. Blocks.
    pub(crate) fn load_older(self: &Arc<Self>) -> Result<Arc<Vec<IndexEntry>>, DiskError> {
        if self.recent_from.position == 0 {
            return Ok(Arc::default());
        }
        if let Some(older) = self.pin_older() {
            return Ok(older);
        }
        let older = Arc::new(self.read_older()?);
        self.check_names()?;
        // Open the file first: closing it is what drops `older` again.
        self.file()?;
        self.keep_older(Arc::clone(&older));
        Ok(older)
    }

    /// Caches the older part of the index until memory is short. A sealed segment whose index file
    /// does not have its final name yet must be [pinned](Self::set_pinned) first.
    pub(crate) fn keep_older(self: &Arc<Self>, entries: Arc<Vec<IndexEntry>>) {
        self.older.replace(Some(entries));
        self.files.indexes.watch(&(Arc::clone(self) as Arc<dyn Evictable>));
    }

    /// The older part of the index, if it is loaded. It is not evicted while the result is held.
    pub(crate) fn pin_older(&self) -> Option<Arc<Vec<IndexEntry>>> {
        self.older.pin()
    }

    fn read_older(self: &Arc<Self>) -> Result<Vec<IndexEntry>, DiskError> {
        let (disk, path) = (self.files.disk(), self.index_path());
        let file: Option<IndexFile> =
            state_file::read_cache(disk, &path, Kind::Index, INDEX_FILE_BYTES_MAX);
        let until = self.recent_from;
        if let Some(entries) = file.as_ref().and_then(|file| self.confirmed_prefix(file)) {
            return Ok(entries);
        }
        let usable = file.filter(|file| {
            let reaches_too_far = file.seal.position > until.position;
            let contradicts = file.seal.position == until.position && file.seal != until;
            let fits = file.is_consistent(self.base, self.salt) && !reaches_too_far && !contradicts;
            if !fits {
                tracing::warn!(path = %path.display(), "an index does not match its segment");
            }
            fits
        });
        let (mut entries, mut at) = if let Some(file) = usable {
            (file.entries, file.seal)
        } else {
            self.older.set_rebuilt();
            (Vec::new(), first_entry(self.base, self.salt))
        };
        let trusted = entries.len();
        let mut indexed = entries.last().map_or(0, |entry| entry.position);
        let mut walk = Walk::new(self.file()?, at.position, until.position, true);
        loop {
            match walk.step(&mut at) {
                Ok(true) => {}
                Err(WalkError::Disk(error)) => return Err(error),
                Ok(false) | Err(WalkError::NoBatch) => break,
            }
            if at.position >= indexed + REBUILT_INTERVAL_BYTES && at.position < until.position {
                entries.push(at);
                indexed = at.position;
            }
        }
        if (at.position, at.offset, at.chain) != (until.position, until.offset, until.chain) {
            // Entries that were computed from a damaged header would confirm it.
            entries.truncate(trusted);
            self.needs_survey.store(true, Ordering::Relaxed);
        }
        entries.shrink_to_fit();
        Ok(entries)
    }

    /// The older entries of an index file that this process has extended, if the batches after the
    /// last of them lead to `recent_from`.
    fn confirmed_prefix(self: &Arc<Self>, file: &IndexFile) -> Option<Vec<IndexEntry>> {
        let until = self.recent_from;
        if file.seal.position <= until.position || !file.is_consistent(self.base, self.salt) {
            return None;
        }
        let older =
            &file.entries[..file.entries.partition_point(|it| it.position < until.position)];
        let mut at = older.last().copied().unwrap_or_else(|| first_entry(self.base, self.salt));
        let mut walk = Walk::new(self.file().ok()?, at.position, until.position, true);
        while walk.step(&mut at).ok()? {}
        (at == until).then(|| older.to_vec())
    }

    /// Allocates the file up to `end`, so that a write below it cannot fail because of a full disk.
    pub(crate) fn allocate(&self, file: &OpenFile<D>, end: u64) -> Result<(), DiskError> {
        let len = file.file.len();
        if end <= len {
            return Ok(());
        }
        // Allocate in steps that grow with the file, but never beyond its capacity.
        let step = len.clamp(FIRST_ALLOCATION_BYTES, ALLOCATION_STEP_BYTES) * 2;
        let wanted = (len + step.min(ALLOCATION_STEP_BYTES)).max(end);
        let wanted = wanted.min(self.capacity_bytes.max(end));
        match file.file.grow(wanted) {
            Err(error) if error.is_full() && wanted > end => file.file.grow(end),
            other => other,
        }
    }

    /// Allocates space ahead of the writer, which has just written `recent_bytes`, on another
    /// thread. A failure is only logged: the writer will get the error if it needs the space.
    pub(crate) fn allocate_ahead(&self, file: &OpenFile<D>, recent_bytes: u64) {
        let (end, needed) = (self.end(), recent_bytes.saturating_mul(2).min(ALLOCATION_STEP_BYTES));
        if end + needed <= file.file.len() {
            return;
        }
        // As much again as the segment has: requests wait for this, so few flushes are to do it.
        let until = end + end.clamp(needed, ALLOCATION_STEP_BYTES);
        if let Err(error) = file.file.grow(until.min(self.capacity_bytes)) {
            tracing::debug!(%error, "cannot allocate space ahead of the writer");
        }
    }
}

impl<D: Disk> Closable for Segment<D> {
    fn close_if_idle(&self) -> bool {
        if self.used.swap(false, Ordering::Relaxed) || self.pinned.load(Ordering::Acquire) {
            return self.file.load().is_none();
        }
        // The lock is held while the file is opened, which closes idle ones.
        let Ok(mut lingering) = self.lingering.try_lock() else { return false };
        if let Some(file) = self.file.swap(None).filter(|file| Arc::strong_count(file) > 1) {
            *lingering = Arc::downgrade(&file);
        }
        self.older.replace(None);
        true
    }
}

impl<D: Disk> Evictable for Segment<D> {
    fn loaded_index(&self) -> &LoadedIndex {
        &self.older
    }

    fn is_reloadable(&self) -> bool {
        self.sealed().is_none() || !self.pinned.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::SimDisk;

    #[test]
    fn a_file_that_is_still_held_is_not_opened_a_second_time() {
        let (disk, dir) = (SimDisk::new(1), Path::new("/"));
        drop(disk.create(&log_path(dir, 0), 4096, 4096).unwrap());
        let files = SegmentFiles::new(disk, 10);
        let start = SegmentStart {
            recent_from: first_entry(0, 0),
            end: 0,
            max_timestamp: 0,
            salt: 0,
            capacity_bytes: 4096,
        };
        let segment = Arc::new(Segment::new(&files, dir, 0, start));
        let held = segment.file().unwrap();
        while !segment.close_if_idle() {}
        assert!(segment.open_file().is_none());
        assert!(Arc::ptr_eq(&held, &segment.file().unwrap()));

        drop(held);
        while !segment.close_if_idle() {}
        assert_eq!(files.open_count(), 0);
    }

    #[test]
    fn the_difference_of_two_checksums_can_be_traced_back() {
        let after = |start| (1..=3).fold(start, |it, byte| chain(it, &[byte; BatchHeader::BYTES]));
        assert_eq!(chain_difference_before(after(7) ^ after(0xDEAD_BEEF), 3), 7 ^ 0xDEAD_BEEF);
    }

    #[test]
    fn file_names_carry_the_base_offset_in_twenty_digits() {
        let path = log_path(Path::new("/d"), 42);
        assert_eq!(path, Path::new("/d/00000000000000000042.log"));
        let name = path.file_name().unwrap().to_str().unwrap();
        assert_eq!(base_of(name, "log"), Some(42));
        assert_eq!(base_of(name, "index"), None);
        assert_eq!(base_of("42.log", "log"), None);
        assert_eq!(base_of("0000000000000000004x.log", "log"), None);
        assert_eq!(base_of("99999999999999999999.log", "log"), None, "does not fit 64 bits");
    }
}
