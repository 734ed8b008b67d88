//! Logs at startup which features the data directory's file system supports, and the cost of each
//! missing one.

use std::{io, path::Path};

use tidemark_storage::{
    DiskError,
    disk::{Capabilities, Operation},
};

use super::Disk;
use crate::platform;

/// Blocks on the disk. The directory must be locked.
///
/// # Errors
/// If files cannot be mapped there. Everything else has a fallback.
pub fn run(disk: &Disk, dir: &Path) -> Result<(), DiskError> {
    #[cfg_attr(
        not(feature = "simulation"),
        expect(irrefutable_let_patterns, reason = "there is only the real disk")
    )]
    let Disk::Real(disk) = disk else { return Ok(()) };
    match disk.probe(dir) {
        Ok(found) => report(&found),
        Err(DiskError::Io { operation: operation @ Operation::Map, source, .. }) => {
            let cure = "logs need mmap with MAP_SHARED, so put data_dir on a local file system such as ext4 or XFS";
            let source = io::Error::new(source.kind(), format!("{source}; {cure}"));
            return Err(DiskError::Io { operation, path: dir.to_owned(), source });
        }
        // A broker must start on a full disk, so that topics can be deleted.
        Err(error) => tracing::warn!(%error, "cannot probe the data directory"),
    }
    Ok(())
}

fn report(found: &Capabilities) {
    let Capabilities { file_system, fallocate, sendfile, residency, direct_reads, .. } = found;
    tracing::info!(
        %file_system,
        fallocate = fallocate.is_ok(),
        sendfile = sendfile.is_ok(),
        residency = %residency.unwrap_or("none"),
        direct_reads,
        "probed the data directory"
    );
    if platform::IS_PORTABLE {
        // The operator cannot cure what is missing here.
        tracing::warn!("this build is for development only; run production clusters on Linux");
        return;
    }
    if let Err(error) = fallocate {
        tracing::warn!(
            %error,
            "fallocate is unavailable, so files are extended with ftruncate and no space is reserved; a full disk may \
             count as failed, so keep disk_reserve_bytes large"
        );
    } else if ["zfs", "btrfs"].contains(&&**file_system) {
        tracing::warn!(
            "fallocate does not guarantee space on {file_system}; a full disk may count as failed, so keep \
             disk_reserve_bytes large"
        );
    }
    if let Err(error) = sendfile {
        tracing::warn!(%error, "sendfile is unavailable, so records are copied to sockets, which takes more CPU");
    }
    if residency.is_none() {
        tracing::warn!(
            "neither cachestat nor mincore finds a written page in the page cache, so reads are verified on the \
             cold_read_threads, which takes more CPU; if a system call filter is in use, allow both calls"
        );
    }
    if !direct_reads {
        tracing::warn!(
            "O_DIRECT is unavailable, so the scrubber finds corruption on disk only after the pages were evicted"
        );
    }
}
