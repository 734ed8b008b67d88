//! The output of a quorum as the controller consumes it, and its conversion to the released type.

use bytes::Bytes;
use tidemark_protocol::{NodeId, messages::VoterId};

use super::{Committed, EntryId, QuorumAction, QuorumError};
use crate::{image::Image, record::LogEntry};

/// A [`QuorumAction`], which documents the variants, with typed records.
#[derive(Debug)]
#[non_exhaustive]
#[expect(clippy::large_enum_variant, reason = "it mirrors `QuorumAction`")]
pub enum Action {
    Send { to: VoterId, message: Bytes, is_sign_of_life: bool },
    Committed(EntryId, LogEntry),
    Restored { image: Image },
    Role { term: u64, leader: Option<NodeId>, is_leader: bool },
    Failed { error: QuorumError },
}

impl Action {
    pub(super) fn from_released(action: QuorumAction) -> Self {
        match action {
            QuorumAction::Send { to, message, is_sign_of_life } => {
                Self::Send { to, message, is_sign_of_life }
            }
            QuorumAction::Committed(Committed { index, term, records }) => {
                Self::Committed(EntryId { index, term }, LogEntry::from_released(records))
            }
            QuorumAction::Restored { image } => Self::Restored { image },
            QuorumAction::Role { term, leader, is_leader } => {
                Self::Role { term, leader, is_leader }
            }
            QuorumAction::Failed { error } => Self::Failed { error },
        }
    }

    pub(super) fn into_released(self) -> QuorumAction {
        match self {
            Self::Send { to, message, is_sign_of_life } => {
                QuorumAction::Send { to, message, is_sign_of_life }
            }
            Self::Committed(id, entry) => QuorumAction::Committed(Committed::of(id, entry)),
            Self::Restored { image } => QuorumAction::Restored { image },
            Self::Role { term, leader, is_leader } => {
                QuorumAction::Role { term, leader, is_leader }
            }
            Self::Failed { error } => QuorumAction::Failed { error },
        }
    }
}

impl Committed {
    pub(crate) fn of(EntryId { index, term }: EntryId, entry: LogEntry) -> Self {
        Self { index, term, records: entry.into_released() }
    }
}
