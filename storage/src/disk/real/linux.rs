//! The system calls of the real disk that only Linux has. `portable.rs` has the same items.

use std::{
    fs::File,
    io,
    os::{fd::AsRawFd, unix::net::UnixStream},
};

use memmap2::{Advice, MmapRaw};
use rustix::{
    fs::{FallocateFlags, Mode, OFlags},
    io::Errno,
};

/// The errors of a read that mean damage. A mapping reports EFAULT or EHWPOISON where touching it
/// would raise SIGBUS. File systems report their own checksum failures as EBADMSG or EUCLEAN.
pub(crate) const UNREADABLE_CODES: &[Errno] =
    &[Errno::IO, Errno::FAULT, Errno::HWPOISON, Errno::BADMSG, Errno::UCLEAN];

/// The number of the system call on x86-64 and arm64. `libc` does not have it for both.
const CACHESTAT: libc::c_long = 451;

/// From `linux/magic.h`, which lacks only ZFS.
const FILE_SYSTEMS: &[(u32, &str)] = &[
    (0x0000_ef53, "ext4"),
    (0x5846_5342, "xfs"),
    (0x9123_683e, "btrfs"),
    (0x2fc1_2fc1, "zfs"),
    (0xf2f5_2010, "f2fs"),
    (0x0102_1994, "tmpfs"),
    (0x8584_58f6, "ramfs"),
    (0x794c_7630, "overlayfs"),
    (0x6573_5546, "fuse"),
    (0x0000_6969, "nfs"),
    (0xff53_4d42, "cifs"),
    (0xfe53_4d42, "smb2"),
    (0x0102_1997, "9p"),
    (0x00c3_6400, "ceph"),
];

/// `struct cachestat_range`.
#[repr(C)]
struct CachestatRange {
    offset: u64,
    len: u64,
}

/// `struct cachestat`.
#[repr(C)]
#[derive(Default)]
struct Cachestat {
    cached: u64,
    dirty: u64,
    writeback: u64,
    evicted: u64,
    recently_evicted: u64,
}

/// The number of pages of the range that are in the page cache. `len` must not be 0, which would
/// stand for the rest of the file.
///
/// `cachestat` counts whole folios and takes 1.5 µs for a MiB. It exists since Linux 6.5, and some
/// containers forbid it. `mincore` looks at each page of the mapping and takes seven times as long.
#[expect(unsafe_code, reason = "`cachestat` has no safe wrapper")]
pub(super) fn cached_pages(file: &File, offset: u64, len: u64) -> io::Result<u64> {
    let range = CachestatRange { offset, len };
    let mut found = Cachestat::default();
    // SAFETY: both structures have the layout that the call expects, and outlive it. The kernel
    // reads the first and writes the second.
    let outcome = unsafe {
        libc::syscall(CACHESTAT, file.as_raw_fd(), &raw const range, &raw mut found, 0u32)
    };
    if outcome == 0 { Ok(found.cached) } else { Err(io::Error::last_os_error()) }
}

/// Without a flag to wait, the call does not consume the file's write-back error, so the next fsync
/// still reports it. Its own result therefore does not matter.
pub(super) fn begin_write_back(file: &File, offset: u64, len: u64) {
    drop(sync_file_range(file, offset, len, libc::SYNC_FILE_RANGE_WRITE));
}

/// Waits for the range. The call consumes the file's write-back error, as an fsync does.
pub(super) fn write_back(file: &File, offset: u64, len: u64) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    match sync_file_range(file, offset, len, flags) {
        // Some sandboxes lack the call. The fsync then writes everything.
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
        outcome => outcome,
    }
}

#[expect(unsafe_code, reason = "`sync_file_range` has no safe wrapper")]
fn sync_file_range(file: &File, offset: u64, len: u64, flags: libc::c_uint) -> io::Result<()> {
    let (offset, len) = (offset.cast_signed(), len.cast_signed());
    // SAFETY: the call takes no pointers, and the descriptor is open.
    let outcome = unsafe { libc::sync_file_range(file.as_raw_fd(), offset, len, flags) };
    if outcome == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

pub(super) fn fallocate(file: &File, from: u64, to: u64) -> Result<(), Errno> {
    rustix::io::retry_on_intr(|| {
        rustix::fs::fallocate(file, FallocateFlags::empty(), from, to - from)
    })
}

/// Reads the pages of a part of a mapping into memory.
pub(super) fn populate_read(map: &MmapRaw, start: usize, len: usize) -> io::Result<()> {
    loop {
        match map.advise_range(Advice::PopulateRead, start, len) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            outcome => return outcome,
        }
    }
}

/// Opens the file again, for direct reads, since that flag applies to all who share a descriptor.
/// `None`: its file system has no direct reads, or `/proc` is missing.
pub(super) fn open_direct(file: &File) -> Option<File> {
    // The file may have lost its name by now.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty()).ok().map(File::from)
}

pub(super) fn file_system(file: &File) -> io::Result<String> {
    // The width and sign of the field depend on the architecture.
    let magic = i128::from(rustix::fs::fstatfs(file)?.f_type) & 0xffff_ffff;
    let known = FILE_SYSTEMS.iter().find(|(known, _)| i128::from(*known) == magic);
    Ok(known.map_or_else(|| format!("{magic:#x}"), |(_, name)| (*name).to_owned()))
}

pub(super) fn try_sendfile(file: &File) -> io::Result<()> {
    let (sender, _receiver) = UnixStream::pair()?;
    rustix::fs::sendfile(&sender, file, Some(&mut 0), 1)?;
    Ok(())
}
