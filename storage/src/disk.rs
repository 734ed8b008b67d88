//! The file operations that a log needs, and when their effects are durable.
//!
//! There are two implementations: [`RealDisk`] with mapped files, and `SimDisk` in memory, which
//! loses power, tears pages, flips bits, runs full and fails to sync on command. The suite in
//! `crate::testing` checks that both behave the same. `OverlayDisk` serves only to read a stopped
//! broker's directory.
//!
//! A caller may rely on these guarantees and no others:
//! - bytes are durable once [`DiskFile::sync`] of a range that covers them has returned `Ok`;
//! - a change of a name (create, rename, unlink) is durable once [`Disk::sync_dir`] of its
//!   directory has returned `Ok`;
//! - a failed sync is final: the file refuses every later sync, because the kernel may have marked
//!   the lost pages as clean, so that a second attempt could succeed without having written them.
//!
//! This module knows nothing of batches, segments or offsets, and retries nothing.

mod overlay;
mod real;
#[cfg(feature = "simulation")]
mod sim;
mod slice;

use std::{
    fmt, io,
    ops::Range,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use rustix::io::Errno;

pub(crate) use overlay::OverlayDisk;
pub use real::{Capabilities, MappedFile, RealDisk, RealLock};
#[cfg(feature = "simulation")]
pub use sim::{FaultCounts, Faults, Refusals, SimDisk, SimFile, SimLock};
pub(crate) use slice::{BatchStart, Verifier};
pub use slice::{FileSlice, Tally};

/// Bytes of a page: the unit in which a power loss keeps or loses data, and the smallest unit of the
/// page cache. File formats depend on it, so it is the same on machines with larger memory pages.
pub const PAGE_BYTES: u64 = 4096;

/// Splits a range at page boundaries.
pub(crate) fn pages(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let numbers = range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES);
    numbers
        .map(move |it| (it * PAGE_BYTES).max(range.start)..((it + 1) * PAGE_BYTES).min(range.end))
}

/// The outcome of a disk operation.
pub type Result<T, E = DiskError> = std::result::Result<T, E>;

/// A disk: names, directories and space. Clones are handles to the same disk.
///
/// Every operation blocks until it is complete, and may be called from any thread.
pub trait Disk: Clone + fmt::Debug + Send + Sync + 'static {
    type File: DiskFile;
    /// Holds a lock taken with [`Disk::lock`] until it is dropped.
    type Lock: fmt::Debug + Send + Sync + 'static;

    /// Creates a file that must not exist yet. `reserve_bytes` are allocated and zero. It can
    /// [`DiskFile::grow`] up to `capacity_bytes`, which costs address space but no disk space.
    ///
    /// After [`DiskError::Full`] there is no file.
    fn create(&self, path: &Path, reserve_bytes: u64, capacity_bytes: u64) -> Result<Self::File>;

    /// Opens an existing file, which can grow up to `capacity_bytes`.
    fn open(&self, path: &Path, capacity_bytes: u64) -> Result<Self::File>;

    /// Shortens a file to `len` bytes. Refused with [`DiskError::InUse`] while this process has the
    /// file open: touching a mapping beyond the end of its file raises SIGBUS. Slices keep a file
    /// open as long as they live.
    fn shrink(&self, path: &Path, len: u64) -> Result<()>;

    /// Whether a file or directory has this name.
    fn exists(&self, path: &Path) -> Result<bool>;

    /// When the content of a file last changed, in milliseconds since the Unix epoch. Without
    /// it, retention keeps segments whose records have no usable timestamp.
    fn modified_ms(&self, path: &Path) -> Result<u64> {
        Err(DiskError::from_io(Operation::Stat, path, io::ErrorKind::Unsupported.into()))
    }

    /// The entries of a directory, sorted by name. Names that are not UTF-8 are left out: this
    /// program writes none.
    fn list(&self, dir: &Path) -> Result<Vec<DirEntry>>;

    /// Creates one directory, whose parent exists. [`DiskError::Exists`] if the name is taken.
    fn create_dir(&self, path: &Path) -> Result<()>;

    /// The same, for a directory that only the owner of this process may look into.
    fn create_private_dir(&self, path: &Path) -> Result<()> {
        self.create_dir(path)
    }

    /// Removes an empty directory.
    fn remove_dir(&self, path: &Path) -> Result<()>;

    /// Removes the name of a file. Open files and slices stay readable.
    fn unlink(&self, path: &Path) -> Result<()>;

    /// Renames a file or directory, and replaces an existing file `to`. It is atomic: a crash
    /// leaves one of the two names. It is durable once the directories of both names are synced.
    fn rename(&self, from: &Path, to: &Path) -> Result<()>;

    /// Makes the current names in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> Result<()>;

    /// Reads a whole small file. `None` if it does not exist, [`DiskError::TooLarge`] if it is
    /// larger than `max_bytes`.
    fn read_file(&self, path: &Path, max_bytes: usize) -> Result<Option<Vec<u8>>>;

    /// Replaces a small file durably: after `Ok` the new content survives a power loss. Before
    /// that, a crash leaves either the old or the new content. The content is first written to a
    /// file with `.tmp` appended to the name, which a crash may leave behind. After an error that
    /// [is a full disk](DiskError::is_full), the file has its old content for good.
    fn write_file(&self, path: &Path, bytes: &[u8]) -> Result<()>;

    /// Size and free space of the file system that holds `path`.
    fn space(&self, path: &Path) -> Result<Space>;

    /// Locks the file exclusively, and creates it if necessary. Does not wait:
    /// [`DiskError::Locked`] if another process, or another handle of this one, holds the lock.
    fn lock(&self, path: &Path) -> Result<Self::Lock>;
}

/// An open file.
///
/// Ranges are in bytes from the start of the file. A range beyond `0..len()` is a bug of the caller
/// and panics. One thread writes, and any number may read what it has written, provided that it
/// never writes again to bytes that readers can reach.
pub trait DiskFile: fmt::Debug + Send + Sync + 'static {
    /// Allocated bytes. Writing to any of `0..len()` never runs out of space, unless the file system
    /// cannot reserve it.
    fn len(&self) -> u64;

    /// Whether no bytes are allocated.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Allocates the file up to `len` bytes; the new ones read as zero. Does nothing if the file is
    /// already that long. [`DiskError::Full`] leaves the file unchanged. Panics beyond the
    /// capacity.
    fn grow(&self, len: u64) -> Result<()>;

    /// Writes into the page cache. Must not overlap bytes of a live slice or of a concurrent read.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<()>;

    /// Writes `parts` one behind the other, under the same condition as [`DiskFile::write_at`].
    fn append_at(&self, mut offset: u64, parts: &[&[u8]]) -> Result<()> {
        for part in parts {
            self.write_at(offset, part)?;
            offset += part.len() as u64;
        }
        Ok(())
    }

    /// Writes zeros, under the same condition as [`DiskFile::write_at`].
    fn zero(&self, range: Range<u64>) -> Result<()>;

    /// A view of the bytes; on a real disk without a copy. It keeps the file open and mapped. If
    /// the bytes may not be in memory, call [`DiskFile::populate_read`] first: it returns a read
    /// error, where touching the slice would raise a signal.
    fn slice(&self, range: Range<u64>) -> Bytes;

    /// Like [`DiskFile::slice`], for bytes that can also be sent from the file.
    fn file_slice(&self, range: Range<u64>) -> FileSlice {
        self.slice(range).into()
    }

    /// Copies bytes. A read error is returned and raises no signal.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<()>;

    /// Copies bytes as the disk has them, past the page cache. Where the file system cannot do that,
    /// this is [`DiskFile::read_at`]. A read error is returned and raises no signal. If another process has
    /// shortened the file to within the range, the result may end there.
    fn read_stored(&self, range: Range<u64>) -> Result<Bytes> {
        let mut bytes = vec![0; usize::try_from(range.end - range.start).expect("it fits memory")];
        self.read_at(range.start, &mut bytes)?;
        Ok(bytes.into())
    }

    /// Asks the device to begin writing the range, so that a later [`DiskFile::sync`] waits less. It
    /// makes nothing durable, and that sync reports any error.
    fn begin_write_back(&self, _range: Range<u64>) {}

    /// Waits until the device has written the range. It makes nothing durable, and fails as
    /// [`DiskFile::sync`] does.
    fn write_back(&self, _range: Range<u64>) -> Result<()> {
        Ok(())
    }

    /// Makes the bytes of the range durable, and on most disks everything written before. After an
    /// error it is not known which of the unsynced bytes are durable, and every later call on this
    /// file fails with [`DiskError::Poisoned`].
    fn sync(&self, range: Range<u64>) -> Result<()>;

    /// Reads the bytes into memory. A read error is returned and raises no signal.
    fn populate_read(&self, range: Range<u64>) -> Result<()>;

    /// Whether all bytes of the range are in memory now, so that reading them does not wait for the
    /// disk. `false` if it is not known.
    fn is_resident(&self, _range: Range<u64>) -> bool {
        false
    }
}

/// One entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    pub name: String,
    pub is_dir: bool,
    /// Length of a file; 0 for a directory.
    pub bytes: u64,
}

/// Space on a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub total_bytes: u64,
    /// Bytes that an unprivileged process can still allocate.
    pub free_bytes: u64,
}

/// Why a disk operation failed: the operation and the path.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error("cannot {operation} {}: no space left on the device", path.display())]
    Full { operation: Operation, path: PathBuf },
    #[error("cannot {operation} {}: it does not exist", path.display())]
    NotFound { operation: Operation, path: PathBuf },
    #[error("cannot {operation} {}: it already exists", path.display())]
    Exists { operation: Operation, path: PathBuf },
    #[error("{} is locked by another process", path.display())]
    Locked { path: PathBuf },
    #[error("cannot {operation} {}: it is open", path.display())]
    InUse { operation: Operation, path: PathBuf },
    #[error("{} exceeds the limit of {max_bytes} bytes for this kind of file", path.display())]
    TooLarge { path: PathBuf, max_bytes: usize },
    #[error("an earlier sync of {} failed; its unsynced data may be lost", path.display())]
    Poisoned { path: PathBuf },
    #[error("cannot {operation} {}: {source}", path.display())]
    Io { operation: Operation, path: PathBuf, source: io::Error },
}

impl DiskError {
    /// Whether freeing space or file descriptors would help. The disk itself works, so the operation
    /// may be repeated.
    pub fn is_full(&self) -> bool {
        match self {
            Self::Io { source, .. } => {
                matches!(Errno::from_io_error(source), Some(Errno::MFILE | Errno::NFILE))
            }
            other => matches!(other, Self::Full { .. }),
        }
    }

    /// Whether the file or directory does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::NotFound { .. })
    }

    /// Whether stored bytes cannot be read back: the device or the file system reports an error, or
    /// the file has become shorter. Unlike a lack of memory or descriptors, this is damage.
    pub fn is_unreadable(&self) -> bool {
        use Operation::{List, Open, Read, Stat};
        let Self::Io { operation: Read | Open | Stat | List, source, .. } = self else {
            return false;
        };
        source.kind() == io::ErrorKind::UnexpectedEof
            || Errno::from_io_error(source)
                .is_some_and(|code| real::UNREADABLE_CODES.contains(&code))
    }

    /// Classifies an error of the operating system.
    fn from_io(operation: Operation, path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::Full { operation, path }
            }
            io::ErrorKind::NotFound => Self::NotFound { operation, path },
            io::ErrorKind::AlreadyExists => Self::Exists { operation, path },
            _ => Self::Io { operation, path, source },
        }
    }
}

/// A disk operation, for messages and for the faults of the simulated disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Operation {
    Create,
    Open,
    Shrink,
    Stat,
    List,
    CreateDir,
    RemoveDir,
    Unlink,
    Rename,
    SyncDir,
    Read,
    Write,
    Sync,
    Grow,
    Map,
    Lock,
}

impl fmt::Display for Operation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Create => "create",
            Self::Open => "open",
            Self::Shrink => "shrink",
            Self::Stat => "look up",
            Self::List => "list",
            Self::CreateDir => "create directory",
            Self::RemoveDir => "remove directory",
            Self::Unlink => "remove",
            Self::Rename => "rename",
            Self::SyncDir => "sync directory",
            Self::Read => "read",
            Self::Write => "write",
            Self::Sync => "sync",
            Self::Grow => "allocate space for",
            Self::Map => "map",
            Self::Lock => "lock",
        })
    }
}
