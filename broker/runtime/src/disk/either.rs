//! A disk chosen at run time: the real one, or the simulated one for the simulator. It adds nothing
//! to either.

use std::{fs, ops::Range, path::Path};

use bytes::Bytes;
#[cfg(feature = "simulation")]
use tidemark_storage::disk::{SimDisk, SimFile, SimLock};
use tidemark_storage::{
    DiskFile, RealDisk,
    disk::{DirEntry, FileSlice, MappedFile, RealLock, Result, Space},
};

#[cfg(feature = "simulation")]
use super::faulty::{FaultyDisk, FaultyFile};

/// Where a broker keeps its data.
#[derive(Clone, Debug)]
pub enum Disk {
    Real(RealDisk),
    #[cfg(feature = "simulation")]
    Simulated(SimDisk),
    /// The real disk, with syncs that a test can delay or fail.
    #[cfg(feature = "simulation")]
    Faulty(FaultyDisk),
}

/// An open file of a [`Disk`].
#[derive(Debug)]
pub enum File {
    Real(MappedFile),
    #[cfg(feature = "simulation")]
    Simulated(SimFile),
    #[cfg(feature = "simulation")]
    Faulty(FaultyFile),
}

/// A lock held on a [`Disk`].
#[derive(Debug)]
pub enum Lock {
    Real(RealLock),
    #[cfg(feature = "simulation")]
    Simulated(SimLock),
}

impl Disk {
    /// The same disk, for periodic checks, which must not use up the faults that a test has planned.
    #[must_use]
    pub fn without_faults(&self) -> Self {
        #[cfg(feature = "simulation")]
        if let Self::Faulty(_) = self {
            return Self::default();
        }
        self.clone()
    }

    /// See [`RealDisk::take_deleted`].
    pub fn take_deleted(&self) -> Vec<fs::File> {
        match self {
            Self::Real(disk) => disk.take_deleted(),
            #[cfg(feature = "simulation")]
            Self::Simulated(_) => Vec::new(),
            #[cfg(feature = "simulation")]
            Self::Faulty(_) => Vec::new(),
        }
    }
}

impl Default for Disk {
    fn default() -> Self {
        Self::Real(RealDisk::default())
    }
}

#[cfg(feature = "simulation")]
impl From<SimDisk> for Disk {
    fn from(disk: SimDisk) -> Self {
        Self::Simulated(disk)
    }
}

#[cfg(feature = "simulation")]
impl From<FaultyDisk> for Disk {
    fn from(disk: FaultyDisk) -> Self {
        Self::Faulty(disk)
    }
}

/// Makes the same call on either disk.
macro_rules! each {
    ($of:ident: $it:expr, $inner:ident => $call:expr) => {
        match $it {
            $of::Real($inner) => $call,
            #[cfg(feature = "simulation")]
            $of::Simulated($inner) => $call,
            #[cfg(feature = "simulation")]
            $of::Faulty($inner) => $call,
        }
    };
}

impl tidemark_storage::Disk for Disk {
    type File = File;
    type Lock = Lock;

    fn create(&self, path: &Path, reserve_bytes: u64, capacity_bytes: u64) -> Result<File> {
        Ok(match self {
            Self::Real(disk) => File::Real(disk.create(path, reserve_bytes, capacity_bytes)?),
            #[cfg(feature = "simulation")]
            Self::Simulated(disk) => {
                File::Simulated(disk.create(path, reserve_bytes, capacity_bytes)?)
            }
            #[cfg(feature = "simulation")]
            Self::Faulty(disk) => File::Faulty(disk.create(path, reserve_bytes, capacity_bytes)?),
        })
    }

    fn open(&self, path: &Path, capacity_bytes: u64) -> Result<File> {
        Ok(match self {
            Self::Real(disk) => File::Real(disk.open(path, capacity_bytes)?),
            #[cfg(feature = "simulation")]
            Self::Simulated(disk) => File::Simulated(disk.open(path, capacity_bytes)?),
            #[cfg(feature = "simulation")]
            Self::Faulty(disk) => File::Faulty(disk.open(path, capacity_bytes)?),
        })
    }

    fn shrink(&self, path: &Path, len: u64) -> Result<()> {
        each!(Self: self, disk => disk.shrink(path, len))
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        each!(Self: self, disk => disk.exists(path))
    }

    fn modified_ms(&self, path: &Path) -> Result<u64> {
        each!(Self: self, disk => disk.modified_ms(path))
    }

    fn list(&self, dir: &Path) -> Result<Vec<DirEntry>> {
        each!(Self: self, disk => disk.list(dir))
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        each!(Self: self, disk => disk.create_dir(path))
    }

    fn create_private_dir(&self, path: &Path) -> Result<()> {
        each!(Self: self, disk => disk.create_private_dir(path))
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        each!(Self: self, disk => disk.remove_dir(path))
    }

    fn unlink(&self, path: &Path) -> Result<()> {
        each!(Self: self, disk => disk.unlink(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        each!(Self: self, disk => disk.rename(from, to))
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        each!(Self: self, disk => disk.sync_dir(dir))
    }

    fn read_file(&self, path: &Path, max_bytes: usize) -> Result<Option<Vec<u8>>> {
        each!(Self: self, disk => disk.read_file(path, max_bytes))
    }

    fn write_file(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        each!(Self: self, disk => disk.write_file(path, bytes))
    }

    fn space(&self, path: &Path) -> Result<Space> {
        each!(Self: self, disk => disk.space(path))
    }

    fn lock(&self, path: &Path) -> Result<Lock> {
        Ok(match self {
            Self::Real(disk) => Lock::Real(disk.lock(path)?),
            #[cfg(feature = "simulation")]
            Self::Simulated(disk) => Lock::Simulated(disk.lock(path)?),
            #[cfg(feature = "simulation")]
            Self::Faulty(disk) => Lock::Real(disk.lock(path)?),
        })
    }
}

impl DiskFile for File {
    fn len(&self) -> u64 {
        each!(Self: self, file => file.len())
    }

    fn grow(&self, len: u64) -> Result<()> {
        each!(Self: self, file => file.grow(len))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        each!(Self: self, file => file.write_at(offset, bytes))
    }

    fn append_at(&self, offset: u64, parts: &[&[u8]]) -> Result<()> {
        each!(Self: self, file => file.append_at(offset, parts))
    }

    fn zero(&self, range: Range<u64>) -> Result<()> {
        each!(Self: self, file => file.zero(range))
    }

    fn slice(&self, range: Range<u64>) -> Bytes {
        each!(Self: self, file => file.slice(range))
    }

    fn file_slice(&self, range: Range<u64>) -> FileSlice {
        each!(Self: self, file => file.file_slice(range))
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<()> {
        each!(Self: self, file => file.read_at(offset, into))
    }

    fn read_stored(&self, range: Range<u64>) -> Result<Bytes> {
        each!(Self: self, file => file.read_stored(range))
    }

    fn begin_write_back(&self, range: Range<u64>) {
        each!(Self: self, file => file.begin_write_back(range));
    }

    fn write_back(&self, range: Range<u64>) -> Result<()> {
        each!(Self: self, file => file.write_back(range))
    }

    fn sync(&self, range: Range<u64>) -> Result<()> {
        each!(Self: self, file => file.sync(range))
    }

    fn populate_read(&self, range: Range<u64>) -> Result<()> {
        each!(Self: self, file => file.populate_read(range))
    }

    fn is_resident(&self, range: Range<u64>) -> bool {
        each!(Self: self, file => file.is_resident(range))
    }
}
