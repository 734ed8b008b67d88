//! Probes the features of a directory's file system by trying each system call on a file.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::net::UnixStream,
    path::Path,
};

use super::{RealDisk, fallocate, resident, stored};
use crate::disk::{DiskError, DiskFile, Operation, PAGE_BYTES, Result};

/// It is deleted as soon as it is open.
const PROBE_FILE: &str = "probe.tmp";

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

/// What works in a directory. Logs work without any of it: each call has a fallback.
#[derive(Debug)]
#[non_exhaustive]
pub struct Capabilities {
    /// The type of the file system, such as `ext4`, or its magic number.
    pub file_system: String,
    /// Without it files are sparse, and a full disk may show only when they are written or synced.
    pub fallocate: io::Result<()>,
    /// Without it batches are copied to sockets.
    pub sendfile: io::Result<()>,
    /// The system call that finds a just written page in the page cache. Without one, every read is
    /// cold.
    pub residency: Option<&'static str>,
    /// Whether `O_DIRECT` works. Without it a scrub verifies the page cache and not the disk.
    pub direct_reads: bool,
}

impl RealDisk {
    /// Tries what logs need on a temporary file in `dir`, which no other process may be using.
    ///
    /// # Errors
    /// If the file cannot be written, or cannot be mapped ([`Operation::Map`]). Logs need both.
    pub fn probe(&self, dir: &Path) -> Result<Capabilities> {
        let path = dir.join(PROBE_FILE);
        let failed = |operation| {
            let path = &path;
            move |source| DiskError::from_io(operation, path, source)
        };
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(true).open(&path);
        let file = file.map_err(failed(Operation::Create))?;
        fs::remove_file(&path).map_err(failed(Operation::Unlink))?;
        let allocated = match fallocate(&file, 0, PAGE_BYTES).map_err(io::Error::from) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                return Err(failed(Operation::Grow)(error));
            }
            other => other,
        };
        file.set_len(PAGE_BYTES).map_err(failed(Operation::Grow))?;
        let mapped = self.map(file, &path, PAGE_BYTES)?;
        mapped.write_at(0, b"probe")?;
        // On overlayfs `cachestat` succeeds, but looks at a file that has no pages.
        let residency = if resident::cached_pages(&mapped.file, 0, 1).is_ok_and(|it| it == 1) {
            Some("cachestat")
        } else {
            mapped.mapping.is_resident(0..1).then_some("mincore")
        };
        Ok(Capabilities {
            file_system: file_system(&mapped.file).map_err(failed(Operation::Stat))?,
            fallocate: allocated,
            sendfile: sendfile(&mapped.file),
            residency,
            direct_reads: stored::read(&mapped.file, 0..1).is_ok_and(|read| read.is_some()),
        })
    }
}

fn file_system(file: &File) -> io::Result<String> {
    // The width and sign of the field depend on the architecture.
    let magic = i128::from(rustix::fs::fstatfs(file)?.f_type) & 0xffff_ffff;
    let known = FILE_SYSTEMS.iter().find(|(known, _)| i128::from(*known) == magic);
    Ok(known.map_or_else(|| format!("{magic:#x}"), |(_, name)| (*name).to_owned()))
}

fn sendfile(file: &File) -> io::Result<()> {
    let (sender, _receiver) = UnixStream::pair()?;
    rustix::fs::sendfile(&sender, file, Some(&mut 0), 1)?;
    Ok(())
}
