//! Lets a node that has lost metadata continue as a new voter, with the same data directory. See
//! `docs/design/controller.md`.

use std::path::{Path, PathBuf};

use tidemark_protocol::{NodeId, messages::VoterId};
use tidemark_storage::{Disk, DiskError};

use super::{DiskState, RaftQuorum};
use crate::quorum::{
    Boxed, QuorumError, membership::successor, vote_file::VoteFile, wal::RESERVE_FILE,
};

/// The other controllers have formed a quorum that lacks entries which this one knows to be committed.
#[derive(Clone, Copy, Debug, Default, thiserror::Error)]
#[error(
    "the other controllers lack metadata that this node knows to be committed, probably because one \
     of them was restored from an older copy of its data directory. This node may have the only \
     copy of acknowledged records, so do not erase it. See \
     docs/operations/problems/controllers-lost.md, \"A controller was restored from an older copy\""
)]
pub struct Diverged;

impl<D: Disk> RaftQuorum<D> {
    /// Whether this controller has failed because its log has [`Diverged`] from the leader's.
    pub fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// Whether a leader has shown that this voter has lost entries or a term that it had
    /// acknowledged. It then ignores all events, and needs [`RaftQuorum::replace_voter`].
    pub fn has_lost_entries(&self) -> bool {
        matches!(self.disk_state, DiskState::Outdated)
    }

    /// Whether the directory has the file that every controller has from its first start on.
    pub fn has_vote_file(disk: &D, dir: &Path) -> Result<bool, DiskError> {
        VoteFile::exists(disk, dir)
    }

    /// The node that has written the metadata in `dir`, if its vote file can be read.
    pub fn owner(disk: &D, dir: &Path) -> Option<NodeId> {
        VoteFile::peek_owner(disk, dir).map(|voter| voter.node)
    }

    /// Moves the metadata aside, if there is any, and prepares `dir` for a successor of `me` that
    /// waits to be added to the quorum. Returns where the metadata is now.
    ///
    /// An interruption leaves `dir` unchanged, or without a vote file.
    pub fn replace_voter(
        disk: &D,
        dir: &Path,
        me: VoterId,
        random: u64,
    ) -> Result<Option<PathBuf>, QuorumError> {
        let moved = Self::move_aside(disk, dir).map_err(|source| {
            QuorumError::new(
                format!("move the damaged metadata in {} aside", dir.display()),
                source,
            )
        })?;
        Self::bootstrap(disk.clone(), dir, successor(me, random), &[])?;
        Ok(moved)
    }

    fn move_aside(disk: &D, dir: &Path) -> Result<Option<PathBuf>, Boxed> {
        if matches!(Self::is_empty(disk, dir), Ok(true)) {
            return Ok(None);
        }
        // The reserve holds only zeros, and the new metadata may need its space.
        disk.unlink(&dir.join(RESERVE_FILE)).ok();
        let aside = |number: u32| dir.with_file_name(format!("metadata-damaged-{number}"));
        let mut number = 1;
        while disk.exists(&aside(number))? {
            number += 1;
        }
        disk.rename(dir, &aside(number))?;
        disk.sync_dir(dir.parent().ok_or("it has no parent directory")?)?;
        Ok(Some(aside(number)))
    }
}
