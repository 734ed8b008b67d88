//! Replaces this node's voter id when its metadata is lost. The quorum then replaces the old voter
//! like one whose disk was wiped. The broker keeps its directory id and its replicas.

use std::{fmt::Display, path::Path};

use tidemark_controller::{Image, QuorumConfig, QuorumError, RaftQuorum};
use tidemark_protocol::messages::VoterId;
use tidemark_runtime::disk::Disk;

/// A read error counts as corruption once it has occurred this often.
const READ_ATTEMPTS: u32 = 3;

type Opened = (RaftQuorum<Disk>, Image);

/// Opens the quorum. If its metadata is corrupt and `has_peers`, it opens as a new voter.
pub fn open(
    disk: &Disk,
    dir: &Path,
    me: VoterId,
    config: &QuorumConfig,
    has_peers: bool,
) -> Result<Opened, QuorumError> {
    let open = || RaftQuorum::open(disk.clone(), dir, me, config.clone());
    let mut opened = open();
    for _ in 1..READ_ATTEMPTS {
        if opened.as_ref().is_err_and(QuorumError::is_read_error) {
            opened = open();
        }
    }
    match opened {
        Err(error) if has_peers && error.is_corruption() => {
            replace(disk, dir, me, config.seed, &error)?;
            open()
        }
        other => other,
    }
}

/// For a node that has been a controller. Without its vote it must not continue as the same voter.
pub fn replace_if_missing(
    disk: &Disk,
    dir: &Path,
    me: VoterId,
    random: u64,
) -> Result<(), QuorumError> {
    // Opening the quorum reports any error.
    if RaftQuorum::has_vote_file(disk, dir).unwrap_or(true) {
        return Ok(());
    }
    replace(disk, dir, me, random, &format!("{} is missing", dir.join("vote").display()))
}

pub(super) fn replace(
    disk: &Disk,
    dir: &Path,
    me: VoterId,
    random: u64,
    cause: &dyn Display,
) -> Result<(), QuorumError> {
    let moved = RaftQuorum::replace_voter(disk, dir, me, random)?;
    tracing::error!(
        %cause,
        moved_to = moved.map(|path| path.display().to_string()),
        "this controller has lost metadata; it copies it from the others and rejoins as a new voter"
    );
    Ok(())
}
