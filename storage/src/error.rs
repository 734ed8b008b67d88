//! One error type for each family of operations on a log.

use std::{ops::Range, path::PathBuf};

use tidemark_protocol::{LeaderEpoch, Offset};

use crate::disk::DiskError;

/// Why a log or a data directory could not be opened or created.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A state file is damaged. Nothing was changed.
    #[error("{} is corrupt: {reason}", path.display())]
    Damaged { path: PathBuf, reason: String },
    /// Written by a newer version of this program.
    #[error("{} has format version {found}; this program reads up to {supported}", path.display())]
    NewerFormat { path: PathBuf, found: u16, supported: u16 },
    /// The data belongs to another partition or node.
    #[error("{} belongs to {found}, not to {expected}", path.display())]
    Foreign { path: PathBuf, found: String, expected: String },
    /// The directory holds files of other programs and no Tidemark data.
    #[error("{} is not a Tidemark data directory: it contains {found:?} and no Tidemark data", path.display())]
    NotEmpty { path: PathBuf, found: String },
    #[error("{} is in use by another process ({holder})", path.display())]
    Locked { path: PathBuf, holder: String },
}

impl OpenError {
    /// Whether stored data is corrupt or unreadable, so that another attempt would fail too.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { .. } | Self::Disk(DiskError::TooLarge { .. }) => true,
            Self::Disk(error) => error.is_unreadable(),
            _ => false,
        }
    }
}

/// Why nothing was appended. The log is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// The disk is full. The append can be retried once space is free.
    #[error("the disk is full")]
    Full(#[source] DiskError),
    /// An earlier flush failed. Since it is not known what is durable, the log takes no more
    /// appends.
    #[error("the log is fenced after a failed flush")]
    Fenced,
    #[error("leader epoch {given} is older than the log's latest epoch {latest}")]
    StaleEpoch { given: LeaderEpoch, latest: LeaderEpoch },
    #[error("the batch starts at offset {given}; the log ends at {expected}")]
    NotContiguous { given: Offset, expected: Offset },
    #[error("an append or batch of {bytes} bytes is too large (at most {max_bytes})")]
    TooLarge { bytes: u64, max_bytes: u64 },
    #[error("the append has no batches")]
    Empty,
    #[error(transparent)]
    Disk(DiskError),
}

impl From<DiskError> for AppendError {
    fn from(error: DiskError) -> Self {
        if error.is_full() { Self::Full(error) } else { Self::Disk(error) }
    }
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("offset {offset} is outside {} to {}", range.start, range.end)]
    OutOfRange { offset: Offset, range: Range<Offset> },
    /// The bytes on disk are not what was written. They are quarantined: never served, and deleted
    /// only by retention. Reading may continue at the end of the range.
    #[error("offsets {} to {} are corrupt on disk and quarantined", range.start, range.end)]
    Corrupt { range: Range<Offset> },
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Why a flush did not make its data durable.
#[derive(Debug, thiserror::Error)]
pub enum FlushError {
    /// There is no space for the small files beside the data. Nothing is lost and the log is not
    /// fenced: run another job once space is free.
    #[error("the disk is full")]
    Full(#[source] DiskError),
    /// The device did not write the data. Final: the log is fenced.
    #[error("the log is fenced: {0}")]
    Failed(#[source] DiskError),
    #[error("the log is fenced after an earlier failed flush")]
    Fenced,
    #[error("the log was deleted")]
    Deleted,
}

/// Why a change of a log, other than an append, failed.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Flush(#[from] FlushError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the log is fenced after a failed flush")]
    Fenced,
    #[error("offset {offset} is outside {} to {}", range.start, range.end)]
    OutOfRange { offset: Offset, range: Range<Offset> },
}
