//! `partition.meta`: which partition a log's directory belongs to, and its incarnation.
//!
//! The file is written before the first batch, so that after a crash of the process every batch has
//! a known partition. It becomes durable with the first flush. A power loss before that may leave
//! batches without it. No flush has acknowledged them, so the directory then belongs to no
//! partition ([`is_unowned_log_dir`]). Nor does a directory whose deletion has begun.

use std::path::Path;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{Offset, TopicPartition};

use crate::{
    config::LogIdentity,
    disk::{Disk, DiskError, DiskFile},
    error::OpenError,
    file_names::{DELETED_FILE, EPOCHS_FILE, META_FILE},
    state_file::{self, Kind},
};

pub(crate) const META_BYTES_MAX: usize = 4096;

/// The partition that a log's directory belongs to. `None`: the directory has no valid
/// `partition.meta`, or its deletion has begun.
pub fn log_dir_owner<D: Disk>(disk: &D, dir: &Path) -> Result<Option<TopicPartition>, OpenError> {
    Ok(PartitionMeta::read_any(disk, dir)?.map(|meta| meta.partition))
}

/// Whether a directory belongs to no partition, so that its contents may be deleted: it has no
/// valid `partition.meta`, and no flush was ever completed there. The first flush makes both
/// `partition.meta` and the epoch history durable, so without them nothing in the directory was
/// ever acknowledged as durable. This is also true of a missing or empty directory.
pub fn is_unowned_log_dir<D: Disk>(disk: &D, dir: &Path) -> Result<bool, OpenError> {
    Ok(PartitionMeta::read_any(disk, dir)?.is_none() && !was_flushed(disk, dir)?)
}

/// Whether the deletion of a log has begun. An earlier release ignores the mark, and may have used the
/// log since.
pub(crate) fn is_deleted<D: Disk>(disk: &D, dir: &Path) -> Result<bool, DiskError> {
    Ok(disk.exists(&dir.join(DELETED_FILE))? && !was_flushed(disk, dir)?)
}

fn was_flushed<D: Disk>(disk: &D, dir: &Path) -> Result<bool, DiskError> {
    disk.exists(&dir.join(EPOCHS_FILE))
}

/// Identity of a log's data. It salts every checksum chain, so that a segment or index of another
/// partition, or of an earlier incarnation of this one, is not taken for this log's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionMeta {
    pub partition: TopicPartition,
    pub incarnation: u64,
}

impl PartitionMeta {
    /// The incarnation must differ each time the partition's log is created anew.
    pub(crate) fn new(identity: LogIdentity, incarnation: u64) -> Self {
        Self { partition: identity.partition, incarnation }
    }

    pub(crate) fn identity(&self) -> LogIdentity {
        LogIdentity { partition: self.partition }
    }

    /// The first value of the checksum chain of the segment at `base`.
    pub(crate) fn salt(&self, base: Offset) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.partition.topic_id.0);
        hasher.update(&self.partition.partition.to_be_bytes());
        hasher.update(&self.incarnation.to_be_bytes());
        hasher.update(&base.to_be_bytes());
        hasher.finalize()
    }

    /// Writes the file without syncing it. Only called if there is no valid one yet. If the process
    /// is killed during the write, the file may be damaged, but then the directory has no batches
    /// yet.
    pub(crate) fn write_unsynced<D: Disk>(&self, disk: &D, dir: &Path) -> Result<(), DiskError> {
        let path = dir.join(META_FILE);
        match disk.unlink(&path) {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
        let bytes = state_file::encode(Kind::PartitionMeta, self);
        let length = bytes.len() as u64;
        disk.create(&path, length, length)?.write_at(0, &bytes)
    }

    /// Reads the file, whichever partition it names.
    pub(crate) fn read_any<D: Disk>(disk: &D, dir: &Path) -> Result<Option<Self>, OpenError> {
        let path = dir.join(META_FILE);
        match state_file::read(disk, &path, Kind::PartitionMeta, META_BYTES_MAX) {
            // Written but never flushed: a power loss may have left only a part of it.
            Err(OpenError::Damaged { .. }) if !was_flushed(disk, dir)? => Ok(None),
            Ok(Some(_)) if is_deleted(disk, dir)? => Ok(None),
            other => other,
        }
    }

    /// Reads the file. Fails if the data belongs to another partition.
    pub(crate) fn read<D: Disk>(
        disk: &D,
        dir: &Path,
        identity: LogIdentity,
    ) -> Result<Option<Self>, OpenError> {
        match Self::read_any(disk, dir)? {
            Some(meta) if meta.partition != identity.partition => Err(OpenError::Foreign {
                path: dir.join(META_FILE),
                found: format!("partition {}", meta.partition),
                expected: format!("partition {}", identity.partition),
            }),
            other => Ok(other),
        }
    }
}
