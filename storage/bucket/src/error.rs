//! Why an operation on a bucket failed.

use tidemark_protocol::{ErrorCode, Failure, LeaderEpoch};

/// The messages contain no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The URL, or the credentials in the environment, cannot be used.
    #[error("{0}")]
    Config(String),
    /// The outcome of a write is unknown.
    #[error("cannot {operation} {name} in the bucket: {reason}")]
    Request { operation: &'static str, name: String, reason: String },
    #[error("{name} is missing from the bucket; check that no lifecycle rule expires objects")]
    Missing { name: String },
    #[error("{name} in the bucket is corrupt: {problem}; `tidemark bucket verify` checks the rest")]
    Corrupt { name: String, problem: String },
    #[error("{name} in the bucket has format version {version}; use a newer release")]
    Newer { name: String, version: u32 },
    #[error("another writer has created {name} in the bucket")]
    Conflict { name: String },
    #[error("the leader of epoch {epoch} has taken over {dir} in the bucket")]
    Fenced { dir: String, epoch: LeaderEpoch },
    /// The store does not keep a guarantee that the commit protocol needs.
    #[error("the object store cannot be used: {0}")]
    Unfit(&'static str),
    #[error("restoring {dir} took so long that its objects may have been deleted; try again")]
    TooSlow { dir: String },
}

impl BucketError {
    /// A failed request, for implementations of [`crate::Store`].
    pub fn request(operation: &'static str, name: &str, reason: impl Into<String>) -> Self {
        Self::Request { operation, name: name.to_owned(), reason: reason.into() }
    }

    /// Whether an object is missing or corrupt, so that trying again does not help.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Missing { .. } | Self::Corrupt { .. })
    }

    pub(crate) fn corrupt(name: &str, problem: impl Into<String>) -> Self {
        Self::Corrupt { name: name.to_owned(), problem: problem.into() }
    }

    pub fn missing(name: &str) -> Self {
        Self::Missing { name: name.to_owned() }
    }
}

impl From<BucketError> for Failure {
    fn from(error: BucketError) -> Self {
        let code = match error {
            BucketError::Corrupt { .. } => ErrorCode::CorruptData,
            BucketError::Missing { .. } | BucketError::Newer { .. } => ErrorCode::StorageFailed,
            _ => ErrorCode::NotReady,
        };
        Self::new(code, error.to_string())
    }
}
