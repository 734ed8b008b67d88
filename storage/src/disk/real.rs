//! The real disk: mapped files on a local file system.
//!
//! It follows these rules, so that its callers need not know them:
//! - writes go through the descriptor, reads through the mapping;
//! - space is allocated before anything is written, if the file system can do that;
//! - a mapped file never becomes shorter;
//! - data is synced through the descriptor that wrote it, because the kernel reports write-back
//!   errors to that one.
//!
//! It does not retry, does not cache, and never deletes a file by itself.

mod deleted;
mod mapped;
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "real/linux.rs")]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), path = "real/portable.rs")]
mod platform;
mod probe;
mod resident;
mod stored;

use std::{
    collections::HashMap,
    ffi::OsString,
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io::{self, Read, Write},
    ops::Range,
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use rustix::io::Errno;
use smallvec::SmallVec;

pub(super) use self::platform::UNREADABLE_CODES;
pub use self::probe::Capabilities;
use self::{deleted::DeletedFiles, mapped::Mapping};
use super::{DirEntry, Disk, DiskError, DiskFile, FileSlice, Operation, Result, Space};

/// The piece with which a range is overwritten with zeros.
const ZEROS: &[u8] = &[0; 16 << 10];

/// The local file system. Paths are used as given.
#[derive(Clone, Debug, Default)]
pub struct RealDisk {
    open_files: OpenFiles,
    deleted: DeletedFiles,
    skips_fsync: bool,
}

impl RealDisk {
    pub fn new() -> Self {
        Self::default()
    }

    /// A disk that keeps up to `files_max` large files open when it deletes them, since closing them
    /// takes long. Call [`Self::take_deleted`] from time to time.
    pub fn keeping_deleted(files_max: usize) -> Self {
        Self { deleted: DeletedFiles::new(files_max), ..Self::default() }
    }

    /// This disk without any fsync, for data that is deleted before the machine can lose it. A crash of
    /// the process still loses nothing.
    #[must_use]
    pub fn without_fsync(self) -> Self {
        Self { skips_fsync: true, ..self }
    }

    fn sync_all(&self, file: &File) -> io::Result<()> {
        if self.skips_fsync { Ok(()) } else { file.sync_all() }
    }

    /// The deleted files that were kept open since the last call. Their space is free when they are
    /// closed, here and by all who read them.
    pub fn take_deleted(&self) -> Vec<File> {
        self.deleted.take()
    }

    fn map(&self, file: File, path: &Path, capacity_bytes: u64) -> Result<MappedFile> {
        let failed = |operation| move |source| DiskError::from_io(operation, path, source);
        // Register the file before reading its length, so that no `shrink` can happen between the
        // two.
        let registration = self.open_files.register(&file).map_err(failed(Operation::Stat))?;
        let allocated_bytes = file.metadata().map_err(failed(Operation::Stat))?.len();
        let mapped_bytes = capacity_bytes.max(allocated_bytes);
        let mapping = Mapping::new(&file, allocated_bytes, mapped_bytes, registration)
            .map_err(failed(Operation::Map))?;
        Ok(MappedFile {
            file: Arc::new(file),
            path: path.into(),
            mapping: Arc::new(mapping),
            skips_fsync: self.skips_fsync,
            poisoned: Mutex::new(false),
            needs_mincore: AtomicBool::new(false),
            growing: Mutex::default(),
        })
    }
}

impl Disk for RealDisk {
    type File = MappedFile;
    type Lock = RealLock;

    fn create(&self, path: &Path, reserve_bytes: u64, capacity_bytes: u64) -> Result<MappedFile> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .open(path)
            .map_err(|source| DiskError::from_io(Operation::Create, path, source))?;
        let created = allocate(&file, 0..reserve_bytes, &Mutex::default())
            .map_err(|source| DiskError::from_io(Operation::Create, path, source))
            .and_then(|()| self.map(file, path, capacity_bytes.max(reserve_bytes)));
        if created.is_err() {
            remove_best_effort(path);
        }
        created
    }

    fn open(&self, path: &Path, capacity_bytes: u64) -> Result<MappedFile> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(path)
            .map_err(|source| DiskError::from_io(Operation::Open, path, source))?;
        self.map(file, path, capacity_bytes)
    }

    fn shrink(&self, path: &Path, len: u64) -> Result<()> {
        let failed = |source| DiskError::from_io(Operation::Shrink, path, source);
        let file = OpenOptions::new().write(true).open(path).map_err(failed)?;
        let metadata = file.metadata().map_err(failed)?;
        if metadata.len() <= len {
            return Ok(());
        }
        // Held until the file is shorter, so that it cannot be mapped in between.
        let open_files = self.open_files.lock();
        if open_files.contains_key(&file_id(&metadata)) {
            return Err(DiskError::InUse { operation: Operation::Shrink, path: path.to_owned() });
        }
        file.set_len(len).map_err(failed)
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        fs::exists(path).map_err(|source| DiskError::from_io(Operation::Stat, path, source))
    }

    fn modified_ms(&self, path: &Path) -> Result<u64> {
        let metadata = fs::metadata(path)
            .map_err(|source| DiskError::from_io(Operation::Stat, path, source))?;
        let ms = metadata.mtime().saturating_mul(1000) + metadata.mtime_nsec() / 1_000_000;
        // A file from before 1970 is as old as can be.
        Ok(u64::try_from(ms).unwrap_or(0))
    }

    fn list(&self, dir: &Path) -> Result<Vec<DirEntry>> {
        let failed = |source| DiskError::from_io(Operation::List, dir, source);
        let mut entries = Vec::new();
        for entry in fs::read_dir(dir).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            match entry.metadata() {
                Ok(metadata) => {
                    let is_dir = metadata.is_dir();
                    entries.push(DirEntry {
                        name,
                        is_dir,
                        bytes: if is_dir { 0 } else { metadata.len() },
                    });
                }
                // Removed since the directory was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(failed(error)),
            }
        }
        entries.sort_unstable();
        Ok(entries)
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        fs::create_dir(path)
            .map_err(|source| DiskError::from_io(Operation::CreateDir, path, source))
    }

    fn create_private_dir(&self, path: &Path) -> Result<()> {
        DirBuilder::new()
            .mode(0o700)
            .create(path)
            .map_err(|source| DiskError::from_io(Operation::CreateDir, path, source))
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        fs::remove_dir(path)
            .map_err(|source| DiskError::from_io(Operation::RemoveDir, path, source))
    }

    fn unlink(&self, path: &Path) -> Result<()> {
        let deleted = self.deleted.outlive(path, || fs::remove_file(path));
        deleted.map_err(|source| DiskError::from_io(Operation::Unlink, path, source))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let renamed = self.deleted.outlive(to, || fs::rename(from, to));
        renamed.map_err(|source| DiskError::from_io(Operation::Rename, from, source))
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        File::open(dir)
            .and_then(|handle| self.sync_all(&handle))
            .map_err(|source| DiskError::from_io(Operation::SyncDir, dir, source))
    }

    fn read_file(&self, path: &Path, max_bytes: usize) -> Result<Option<Vec<u8>>> {
        let failed = |source| DiskError::from_io(Operation::Read, path, source);
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(error)),
        };
        let mut bytes = Vec::new();
        let limit = u64::try_from(max_bytes).unwrap_or(u64::MAX).saturating_add(1);
        file.take(limit).read_to_end(&mut bytes).map_err(failed)?;
        if bytes.len() > max_bytes {
            return Err(DiskError::TooLarge { path: path.to_owned(), max_bytes });
        }
        Ok(Some(bytes))
    }

    fn write_file(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let temporary = temporary_name(path);
        let written = File::create(&temporary).and_then(|mut file| {
            file.write_all(bytes)?;
            self.sync_all(&file)
        });
        // This precedes the rename, because a lack of file descriptors counts as a full disk.
        let dir = parent(path);
        let handle = written.and_then(|()| File::open(dir)).map_err(|source| {
            remove_best_effort(&temporary);
            DiskError::from_io(Operation::Write, path, source)
        })?;
        self.rename(&temporary, path)?;
        // Never `Full`, which tells callers that nothing has changed.
        let operation = Operation::SyncDir;
        let synced = self.sync_all(&handle);
        synced.map_err(|source| DiskError::Io { operation, path: dir.to_owned(), source })
    }

    fn space(&self, path: &Path) -> Result<Space> {
        let stat = rustix::fs::statvfs(path)
            .map_err(|source| DiskError::from_io(Operation::Stat, path, source.into()))?;
        Ok(Space {
            total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }

    fn lock(&self, path: &Path) -> Result<RealLock> {
        let failed = |source| DiskError::from_io(Operation::Lock, path, source);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(failed)?;
        match file.try_lock() {
            Ok(()) => Ok(RealLock { _file: file }),
            Err(TryLockError::WouldBlock) => Err(DiskError::Locked { path: path.to_owned() }),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }
}

/// An exclusive `flock`, released when dropped or when the process ends, however it ends.
#[derive(Debug)]
pub struct RealLock {
    _file: File,
}

/// A file and its mapping.
#[derive(Debug)]
pub struct MappedFile {
    file: Arc<File>,
    path: Box<Path>,
    mapping: Arc<Mapping>,
    skips_fsync: bool,
    /// Held during a sync. The kernel reports a failed write-back once, so of two concurrent syncs
    /// one would succeed.
    poisoned: Mutex<bool>,
    /// `cachestat` has failed for this file, or has missed pages that `mincore` found.
    needs_mincore: AtomicBool,
    /// See [`allocate`].
    growing: Mutex<()>,
}

impl MappedFile {
    fn failed(&self, operation: Operation) -> impl FnOnce(io::Error) -> DiskError {
        move |source| DiskError::from_io(operation, &self.path, source)
    }

    /// Whether the file has these bytes at `offset`.
    fn has(&self, offset: u64, bytes: &[u8]) -> bool {
        let mut found = vec![0; bytes.len()];
        self.read_at(offset, &mut found).is_ok() && found == bytes
    }
}

impl MappedFile {
    /// Makes a call that reports a write-back error only once, and remembers that error.
    fn await_device(&self, call: impl FnOnce(&File) -> io::Result<()>) -> Result<()> {
        if self.skips_fsync {
            return Ok(());
        }
        let mut poisoned = self.poisoned.lock().unwrap_or_else(PoisonError::into_inner);
        if *poisoned {
            return Err(DiskError::Poisoned { path: self.path.to_path_buf() });
        }
        call(&self.file).map_err(|source| {
            *poisoned = true;
            DiskError::from_io(Operation::Sync, &self.path, source)
        })
    }
}

impl DiskFile for MappedFile {
    fn len(&self) -> u64 {
        self.mapping.allocated_bytes()
    }

    fn grow(&self, len: u64) -> Result<()> {
        let from = self.len();
        if len <= from {
            return Ok(());
        }
        assert!(len <= self.mapping.capacity_bytes(), "growth stays within the capacity");
        allocate(&self.file, from..len, &self.growing).map_err(self.failed(Operation::Grow))?;
        self.mapping.set_allocated_bytes(len);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        // Write through the descriptor and not the mapping, which shows the same page cache. This
        // causes no page fault for each page and no TLB shoot-down for each flushed page, and a
        // disk failure is an error and not a signal. See `docs/design/storage.md`.
        let end = offset.checked_add(bytes.len() as u64).expect("no file is that long");
        self.mapping.check(offset..end);
        self.file.write_all_at(bytes, offset).map_err(self.failed(Operation::Write))
    }

    fn append_at(&self, offset: u64, parts: &[&[u8]]) -> Result<()> {
        let range = offset..offset + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        self.mapping.check(range.clone());
        write_vectored(&self.file, range, parts).map_err(self.failed(Operation::Write))
    }

    fn zero(&self, range: Range<u64>) -> Result<()> {
        let mut at = range.start;
        while at < range.end {
            let len = (range.end - at).min(ZEROS.len() as u64);
            let zeros = &ZEROS[..usize::try_from(len).expect("a short array")];
            match self.write_at(at, zeros) {
                // A hole in a sparse file needs no space to be zero.
                Err(error) if error.is_full() && self.has(at, zeros) => {}
                written => written?,
            }
            at += len;
        }
        Ok(())
    }

    fn slice(&self, range: Range<u64>) -> Bytes {
        Mapping::slice(&self.mapping, range)
    }

    fn file_slice(&self, range: Range<u64>) -> FileSlice {
        let offset = range.start;
        FileSlice::of_file(self.slice(range), Arc::clone(&self.file), offset)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<()> {
        // Read through the descriptor, where a bad sector is an error; in the mapping it would be a
        // signal. Both show the same page cache.
        self.file.read_exact_at(into, offset).map_err(self.failed(Operation::Read))
    }

    fn read_stored(&self, range: Range<u64>) -> Result<Bytes> {
        self.mapping.check(range.clone());
        let file_bytes = self.file.metadata().map_err(self.failed(Operation::Read))?.len();
        // An error would hide the intact bytes in the last page of a shortened file.
        let range =
            if range.start < file_bytes { range.start..range.end.min(file_bytes) } else { range };
        let failed = self.failed(Operation::Read);
        let read = match stored::read(&self.file, range.clone()) {
            Ok(None) => {
                let mut bytes = vec![0; usize::try_from(range.end - range.start).expect("mapped")];
                self.file.read_exact_at(&mut bytes, range.start).map(|()| bytes.into())
            }
            Ok(Some(bytes)) => Ok(bytes),
            Err(error) => Err(error),
        };
        read.map_err(failed)
    }

    fn begin_write_back(&self, range: Range<u64>) {
        if !self.skips_fsync && !range.is_empty() {
            platform::begin_write_back(&self.file, range.start, range.end - range.start);
        }
    }

    fn write_back(&self, range: Range<u64>) -> Result<()> {
        self.await_device(|file| platform::write_back(file, range.start, range.end - range.start))
    }

    fn sync(&self, _range: Range<u64>) -> Result<()> {
        // Use fdatasync and not msync of the range. Both write the dirty pages, but only fdatasync
        // is specified to cover the metadata that is needed to read them back: the file size, and
        // the conversion of the extents that fallocate marked as unwritten. It also reports all
        // write-back errors since this descriptor was opened, which was before the writes.
        self.await_device(File::sync_data)
    }

    fn populate_read(&self, range: Range<u64>) -> Result<()> {
        match self.mapping.populate_read(range.clone()) {
            Err(error) if is_unsupported(&error) => {
                read_through(&self.file, range).map_err(self.failed(Operation::Read))
            }
            // "Bad address" does not suggest a disk. A plain read names the cause.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::FAULT) => {
                let cause = read_through(&self.file, range).err().unwrap_or(error);
                Err(self.failed(Operation::Read)(cause))
            }
            outcome => outcome.map_err(self.failed(Operation::Read)),
        }
    }

    fn is_resident(&self, range: Range<u64>) -> bool {
        if range.is_empty() {
            return true;
        }
        if self.needs_mincore.load(Ordering::Relaxed) {
            return self.mapping.is_resident(range);
        }
        let page_bytes = rustix::param::page_size() as u64;
        let pages = range.end.div_ceil(page_bytes) - range.start / page_bytes;
        let cached = platform::cached_pages(&self.file, range.start, range.end - range.start).ok();
        if cached.is_some_and(|cached| cached > 0) {
            return cached >= Some(pages);
        }
        // On overlayfs `cachestat` succeeds, but looks at a file that has no pages.
        let is_resident = self.mapping.is_resident(range);
        if is_resident || cached.is_none() {
            self.needs_mincore.store(true, Ordering::Relaxed);
        }
        is_resident
    }
}

/// Writes `parts`, which fill `range`.
fn write_vectored(file: &File, range: Range<u64>, parts: &[&[u8]]) -> io::Result<()> {
    let mut slices: SmallVec<_, 4> = parts.iter().map(|part| io::IoSlice::new(part)).collect();
    let mut rest = &mut slices[..];
    let mut offset = range.start;
    while offset < range.end {
        let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(file, rest, offset))?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        io::IoSlice::advance_slices(&mut rest, written);
        offset += written as u64;
    }
    Ok(())
}

/// `MADV_POPULATE_*` exists since Linux 5.14. Older kernels refuse it as an invalid argument.
fn is_unsupported(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidInput
}

/// Reads a range into the page cache, for kernels that cannot populate a mapping.
fn read_through(file: &File, range: Range<u64>) -> io::Result<()> {
    let mut buffer = [0; 16 * 1024];
    let mut at = range.start;
    while at < range.end {
        let want = usize::try_from(range.end - at).unwrap_or(usize::MAX).min(buffer.len());
        file.read_exact_at(&mut buffer[..want], at)?;
        at += want as u64;
    }
    Ok(())
}

/// Allocates a range, or only extends the file to its end where `fallocate` is unavailable. `growing`
/// keeps two threads that do the latter from shortening the file.
fn allocate(file: &File, range: Range<u64>, growing: &Mutex<()>) -> io::Result<()> {
    if range.is_empty() {
        return Ok(());
    }
    match platform::fallocate(file, range.start, range.end) {
        // The operating system, the file system or a system call filter does not allow `fallocate`.
        Err(Errno::OPNOTSUPP | Errno::INVAL | Errno::NOSYS | Errno::PERM) => {
            let _alone = growing.lock().unwrap_or_else(PoisonError::into_inner);
            if file.metadata()?.len() < range.end { file.set_len(range.end) } else { Ok(()) }
        }
        allocated => Ok(allocated?),
    }
}

fn temporary_name(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(".tmp");
    name.into()
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Deletes a file after a failure. The caller reports that failure, so an error here is only
/// logged.
fn remove_best_effort(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::debug!(path = %path.display(), %error, "cannot remove an incomplete file");
    }
}

/// Device and inode.
type FileId = (u64, u64);

fn file_id(metadata: &fs::Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}

/// The number of mappings that this process has of each file. `shrink` refuses these files.
#[derive(Clone, Debug, Default)]
struct OpenFiles(Arc<Mutex<HashMap<FileId, usize>>>);

impl OpenFiles {
    fn register(&self, file: &File) -> io::Result<Registration> {
        let id = file_id(&file.metadata()?);
        *self.lock().entry(id).or_insert(0) += 1;
        Ok(Registration { open_files: self.clone(), id })
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<FileId, usize>> {
        // The counts are right even after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One entry in [`OpenFiles`], for as long as a mapping exists.
#[derive(Debug)]
struct Registration {
    open_files: OpenFiles,
    id: FileId,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut open_files = self.open_files.lock();
        if let Some(count) = open_files.get_mut(&self.id) {
            *count -= 1;
            if *count == 0 {
                open_files.remove(&self.id);
            }
        }
    }
}
