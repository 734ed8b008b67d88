//! A shared mapping of a file, which may be longer than the file.
//!
//! Every access is checked against the allocated length, in release builds too. Two conditions
//! cannot be checked here, and the callers must guarantee them:
//! - The file never becomes shorter while it is mapped. Within the process `RealDisk::shrink`
//!   ensures this, between processes the lock of the data directory.
//! - The bytes of a slice are not written again while the slice lives. A log only writes after the
//!   bytes that it has published, and replaces the file to truncate committed batches.
//!
//! The second has one exception, which is a data race. A leader that was just replaced zeroes and
//! overwrites its uncommitted batches in place, while another thread may still be reading them for
//! a follower. That thread can see any mixture of old and new bytes. It copies each header before
//! parsing it and checks each length against the slice, and its result is discarded, because the
//! leader epoch is checked after the read. Later only the kernel reads the bytes, and the follower
//! verifies them. See `docs/design/storage.md`.
#![expect(unsafe_code, reason = "a mapping is memory that the compiler knows nothing about")]

use std::{
    fs::File,
    io,
    ops::Range,
    slice,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw};

use super::{Registration, platform, resident};

/// A shared, read-only mapping of `capacity_bytes`. Only the first `allocated_bytes` may be
/// touched.
#[derive(Debug)]
pub(super) struct Mapping {
    map: MmapRaw,
    allocated_bytes: AtomicU64,
    /// Declared after `map`, so that it is dropped later: the file counts as open until it is
    /// unmapped.
    _registration: Registration,
}

impl Mapping {
    pub(super) fn new(
        file: &File,
        allocated_bytes: u64,
        capacity_bytes: u64,
        registration: Registration,
    ) -> io::Result<Self> {
        assert!(allocated_bytes <= capacity_bytes, "a mapping covers its file");
        let len = usize::try_from(capacity_bytes)
            .map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
        let map = MmapOptions::new().len(len).map_raw_read_only(file)?;
        Ok(Self {
            map,
            allocated_bytes: AtomicU64::new(allocated_bytes),
            _registration: registration,
        })
    }

    pub(super) fn allocated_bytes(&self) -> u64 {
        self.allocated_bytes.load(Ordering::Acquire)
    }

    /// Must be called only after the file has been allocated up to `bytes`. Never lowers the
    /// length.
    pub(super) fn set_allocated_bytes(&self, bytes: u64) {
        assert!(bytes <= self.capacity_bytes(), "allocated bytes are mapped");
        self.allocated_bytes.fetch_max(bytes, Ordering::Release);
    }

    pub(super) fn capacity_bytes(&self) -> u64 {
        self.map.len() as u64
    }

    pub(super) fn slice(this: &Arc<Self>, range: Range<u64>) -> Bytes {
        let (start, len) = this.check(range);
        if len == 0 {
            return Bytes::new();
        }
        Bytes::from_owner(MappedSlice { mapping: Arc::clone(this), start, len })
    }

    /// Reads the pages of the range into memory. Returns `EFAULT` or `EHWPOISON` where a load would
    /// raise SIGBUS.
    pub(super) fn populate_read(&self, range: Range<u64>) -> io::Result<()> {
        let (start, len) = self.check(range);
        if len == 0 {
            return Ok(());
        }
        platform::populate_read(&self.map, start, len)
    }

    /// Whether all pages of the range are in memory.
    pub(super) fn is_resident(&self, range: Range<u64>) -> bool {
        let (start, len) = self.check(range);
        let within = start % rustix::param::page_size();
        resident::is_mapping_cached(self.map.as_ptr().wrapping_add(start - within), len + within)
    }

    /// The start and length of a range. Panics if the range may not be touched.
    pub(super) fn check(&self, range: Range<u64>) -> (usize, usize) {
        let allocated_bytes = self.allocated_bytes();
        assert!(
            range.start <= range.end && range.end <= allocated_bytes,
            "{range:?} is not within the {allocated_bytes} allocated bytes"
        );
        let fits = "mapped bytes fit the address space";
        (
            usize::try_from(range.start).expect(fits),
            usize::try_from(range.end - range.start).expect(fits),
        )
    }
}

/// A checked range of a mapping, which it keeps alive.
struct MappedSlice {
    mapping: Arc<Mapping>,
    start: usize,
    len: usize,
}

impl AsRef<[u8]> for MappedSlice {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the range was checked against the allocated length when the slice was made. That
        // length never becomes smaller while the mapping lives, and `self` keeps the mapping alive.
        // The bytes are not written meanwhile: `DiskFile::write_at` forbids this to its callers.
        // The exception is the race on uncommitted batches that the module describes.
        unsafe { slice::from_raw_parts(self.mapping.map.as_ptr().add(self.start), self.len) }
    }
}
