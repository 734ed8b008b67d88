//! Why a run has ended.

use std::{fmt, sync::Arc};

use tidemark_protocol::{ErrorCode, Offset, PartitionIndex};

use crate::{AdminError, BoxError, ConsumeError, GroupError, ProduceError, TransactionError};

/// Why a [`Group`](crate::Group) has stopped before it was asked to, or could not commit its last records. The next run
/// processes all records that are not committed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// Every attempt to decode and handle this record has failed. `source` is the last error.
    #[error(
        "the record {topic}/{partition} at offset {offset} has failed for good: {source}; fix the cause, \
         skip it with `tidemark group seek`, or choose another `OnFailure`"
    )]
    Record { topic: Arc<str>, partition: PartitionIndex, offset: Offset, source: BoxError },
    /// The schema of a record cannot be read.
    #[error("schema registry: {0}")]
    Registry(AdminError),
    /// Reading or committing has failed.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The dead letter of this record was not delivered.
    #[error(
        "cannot write the dead letter of {topic}/{partition} at offset {offset}: {source}; fix the cause, or skip \
         the record with `tidemark group seek`"
    )]
    DeadLetter { topic: Arc<str>, partition: PartitionIndex, offset: Offset, source: ProduceError },
    /// An output is never accepted. Unless the run is stopping, it goes on, and treats the input as failed.
    #[error("an output was refused: {0}")]
    Output(ProduceError),
    /// The cluster has not confirmed the last commit in time.
    #[error("stopped before the last commit was confirmed, so the next run may repeat records")]
    Unconfirmed,
    /// The outputs of a transform were not committed, or it is unknown whether they were.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
}

impl RunError {
    /// The broker's error code, if the broker answered with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Record { .. } | Self::Unconfirmed => None,
            Self::Registry(error) => error.code(),
            Self::Group(error) => error.code(),
            Self::DeadLetter { source, .. } | Self::Output(source) => source.code(),
            Self::Transaction(error) => error.code(),
        }
    }

    /// Whether another run may succeed without a change, and miss nothing. A run returns such an error only while it stops.
    pub fn is_retriable(&self) -> bool {
        let is_removed_member =
            matches!(self.code(), Some(ErrorCode::UnknownMember | ErrorCode::FencedMemberEpoch));
        match self {
            Self::Record { .. } | Self::Group(GroupError::Consume(ConsumeError::Gap { .. })) => {
                false
            }
            _ if is_removed_member => true,
            Self::Registry(error) => error.is_retriable(),
            Self::Group(error) => error.is_retriable(),
            Self::Output(_) | Self::Unconfirmed => true,
            Self::DeadLetter { source, .. } => source.is_retriable(),
            Self::Transaction(error) => error.is_retriable() || error.is_indeterminate(),
        }
    }
}

/// A `main` that returns an error prints it this way.
impl fmt::Debug for RunError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}
