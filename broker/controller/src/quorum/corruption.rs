//! Decides whether a failure to open the metadata means that stored data is lost or corrupt.
//!
//! Only then may the node discard its metadata. A full disk, missing permissions and the format of a
//! newer release are not corruption, and can affect all controllers at once.

use tidemark_storage::{DiskError, OpenError, ReadError, StorageError};

use super::{Boxed, QuorumError, vote_file::VoteFileError, wal::Damage};

/// The files of the metadata contradict each other, or lack something that was durable.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Corrupt(String);

pub(super) fn corrupt(reason: impl Into<String>) -> Boxed {
    Box::new(Corrupt(reason.into()))
}

impl QuorumError {
    /// Whether metadata that was stored durably is missing, corrupt or unreadable.
    pub fn is_corruption(&self) -> bool {
        let error = &self.source;
        error.is::<Corrupt>()
            || matches!(error.downcast_ref(), Some(Damage::Entry { .. }))
            || matches!(error.downcast_ref(), Some(VoteFileError::Damaged { .. }))
            || matches!(read_error(error), Some(ReadError::Corrupt { .. }))
            || matches!(
                open_error(error),
                Some(OpenError::Damaged { .. } | OpenError::Foreign { .. })
            )
            || matches!(
                disk_error(error),
                Some(DiskError::NotFound { .. } | DiskError::TooLarge { .. })
            )
            || self.is_read_error()
    }

    /// Whether the device failed to read a file. Another attempt may succeed.
    pub fn is_read_error(&self) -> bool {
        disk_error(&self.source).is_some_and(DiskError::is_unreadable)
    }
}

fn open_error(error: &Boxed) -> Option<&OpenError> {
    match error.downcast_ref() {
        Some(Damage::Open(error)) => Some(error),
        _ => error.downcast_ref(),
    }
}

fn read_error(error: &Boxed) -> Option<&ReadError> {
    match error.downcast_ref() {
        Some(StorageError::Read(error)) => Some(error),
        _ => error.downcast_ref(),
    }
}

fn disk_error(error: &Boxed) -> Option<&DiskError> {
    if let Some(Damage::Disk(error)) = error.downcast_ref() {
        Some(error)
    } else if let Some(VoteFileError::Disk(error)) = error.downcast_ref() {
        Some(error)
    } else if let Some(StorageError::Disk(error)) = error.downcast_ref() {
        Some(error)
    } else if let Some(OpenError::Disk(error)) = open_error(error) {
        Some(error)
    } else if let Some(ReadError::Disk(error)) = read_error(error) {
        Some(error)
    } else {
        error.downcast_ref()
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use tidemark_storage::disk::Operation;

    use super::*;

    #[test]
    fn only_failures_of_the_device_to_read_count_as_corruption() {
        let is_corruption = |operation, code| {
            let source = io::Error::from_raw_os_error(code);
            let error = DiskError::Io { operation, path: "vote".into(), source };
            QuorumError::new("open", VoteFileError::Disk(error)).is_corruption()
        };
        let (eio, eacces, emfile) = (5, 13, 24);
        assert!(is_corruption(Operation::Read, eio));
        assert!(!is_corruption(Operation::Sync, eio));
        assert!(!is_corruption(Operation::Open, eacces));
        assert!(!is_corruption(Operation::Open, emfile));
        let newer = VoteFileError::Newer { path: "vote".into(), found: 2 };
        assert!(!QuorumError::new("open", newer).is_corruption());
    }
}
