//! Snapshot files: `NNNNNNNNNNNNNNNNNNNN.snapshot`, named after the image's metadata index.
//!
//! `"TDMS" | u16 version | u32 head bytes | head (MessagePack) | image | u32 CRC-32`, big-endian.
//! The CRC covers everything before it. The image is encoded by [`Image::to_snapshot`]; the head
//! holds the term and the voters at that index. The same bytes are sent to other controllers. Two
//! snapshots are kept, in case one is corrupt.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    messagepack::{self, MessageError},
    messages::VoterId,
};
use tidemark_storage::{Disk, DiskError, envelope};

use super::{
    Boxed,
    membership::{CONTROLLERS_MAX, Membership},
    store::SnapshotPosition,
};
use crate::{image::Image, snapshot::SnapshotError};

/// Largest snapshot accepted from disk or from a leader, in bytes.
pub(super) const SNAPSHOT_BYTES_MAX: usize = 1 << 30;

const MAGIC: [u8; 4] = *b"TDMS";
const VERSION: u16 = 1;
const SUFFIX: &str = ".snapshot";
/// Suffix of a leader's snapshot until the log continues it.
const RECEIVED_SUFFIX: &str = ".arrived";

/// A snapshot that was decoded and checked.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    /// Metadata index of the image, which is also the library's index of the last entry in it.
    pub end: u64,
    /// Term of that entry.
    pub term: u64,
    pub membership: Membership,
    pub image: Image,
    /// The whole file.
    pub bytes: Bytes,
}

/// Why this build cannot read a snapshot.
#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotFileError {
    #[error("it is corrupt: {0}")]
    Damaged(&'static str),
    #[error(
        "it has format version {found}, but this build reads version {VERSION}; start a newer build"
    )]
    Newer { found: u16 },
    #[error("its header cannot be decoded: {0}")]
    Head(#[from] MessageError),
    #[error(transparent)]
    Image(#[from] SnapshotError),
}

#[derive(Serialize, Deserialize)]
struct Head {
    term: u64,
    voters: Vec<VoterId>,
    learners: Vec<VoterId>,
}

impl Snapshot {
    /// Creates a snapshot of an image.
    pub(super) fn of(image: &Image, term: u64, membership: &Membership) -> Self {
        let head = Head {
            term,
            voters: membership.voters().map(|(_, voter)| voter).collect(),
            learners: membership.learners().map(|(_, voter)| voter).collect(),
        };
        let mut encoded = Vec::new();
        messagepack::encode(&head, &mut encoded).expect("plain data encodes into a vector");
        let head_bytes =
            u32::try_from(encoded.len()).expect("the number of controllers is bounded");
        let bytes = envelope::seal(
            MAGIC,
            VERSION,
            &[&head_bytes.to_be_bytes(), &encoded, &image.to_snapshot()],
        );
        Self {
            end: image.metadata_index(),
            term,
            membership: membership.clone(),
            image: image.clone(),
            bytes: bytes.into(),
        }
    }

    /// Decodes a file or a leader's snapshot; refuses invalid bytes.
    pub(super) fn parse(bytes: Bytes) -> Result<Self, SnapshotFileError> {
        let (head, image) = split(&bytes)?;
        let head: Head = messagepack::decode(head, CONTROLLERS_MAX)?;
        let image = Image::from_snapshot(image)?;
        let membership = Membership::new(&head.voters, &head.learners)
            .filter(|membership| membership.voters().len() > 0)
            .ok_or(SnapshotFileError::Damaged("it has no valid set of voters"))?;
        if image.metadata_index() == 0 || head.term == 0 {
            return Err(SnapshotFileError::Damaged("it is empty"));
        }
        Ok(Self { end: image.metadata_index(), term: head.term, membership, image, bytes })
    }

    /// The encoded image.
    pub(super) fn image_bytes(&self) -> Bytes {
        let (_, image) = split(&self.bytes).expect("checked when it was decoded or created");
        self.bytes.slice_ref(image)
    }

    pub(super) fn position(&self) -> SnapshotPosition {
        SnapshotPosition {
            raft_index: self.end,
            term: self.term,
            conf: self.membership.conf_state(),
        }
    }
}

/// The encoded head and image.
fn split(bytes: &[u8]) -> Result<(&[u8], &[u8]), SnapshotFileError> {
    let damaged = SnapshotFileError::Damaged;
    let (found, head_bytes, rest) = envelope::open(MAGIC, bytes).map_err(damaged)?;
    if found != VERSION {
        return Err(SnapshotFileError::Newer { found });
    }
    let head_bytes = u32::from_be_bytes(head_bytes) as usize;
    rest.split_at_checked(head_bytes).ok_or(damaged("its header is too long"))
}

/// The snapshots in a directory.
#[derive(Debug)]
pub(super) struct Snapshots<D> {
    disk: D,
    dir: PathBuf,
}

impl<D: Disk> Snapshots<D> {
    pub(super) fn new(disk: &D, dir: &Path) -> Self {
        Self { disk: disk.clone(), dir: dir.to_owned() }
    }

    /// Indexes of all snapshots, newest first.
    pub(super) fn list(&self) -> Result<Vec<u64>, DiskError> {
        self.list_with(SUFFIX)
    }

    fn list_with(&self, suffix: &str) -> Result<Vec<u64>, DiskError> {
        let entries = self.disk.list(&self.dir)?;
        let indexes = entries.iter().filter_map(|entry| entry.name.strip_suffix(suffix));
        let mut indexes: Vec<u64> = indexes.filter_map(|name| name.parse().ok()).collect();
        indexes.sort_unstable_by(|a, b| b.cmp(a));
        Ok(indexes)
    }

    /// The snapshot of an index; `None`, and an error in the log, if it is unusable.
    pub(super) fn read(&self, index: u64) -> Result<Option<Snapshot>, DiskError> {
        match self.read_file(&self.path(index, SUFFIX), index) {
            Err(error) if error.is_unreadable() => {
                tracing::error!(%error, "ignored a metadata snapshot that cannot be read");
                Ok(None)
            }
            other => other,
        }
    }

    fn read_file(&self, path: &Path, index: u64) -> Result<Option<Snapshot>, DiskError> {
        let bytes = self.disk.read_file(path, SNAPSHOT_BYTES_MAX)?.unwrap_or_default();
        match Snapshot::parse(bytes.into()) {
            Ok(snapshot) if snapshot.end == index => return Ok(Some(snapshot)),
            Ok(snapshot) => tracing::error!(
                path = %path.display(), index = snapshot.end, "ignored a metadata snapshot whose \
                                                               name and index differ"
            ),
            Err(error) => tracing::error!(
                path = %path.display(), %error, "ignored a metadata snapshot that cannot be read"
            ),
        }
        Ok(None)
    }

    /// Fails if one of these snapshots is intact, but this build cannot decode it.
    pub(super) fn refuse_newer_format(&self, indexes: &[u64]) -> Result<(), Boxed> {
        for index in indexes {
            let bytes = self.disk.read_file(&self.path(*index, SUFFIX), SNAPSHOT_BYTES_MAX)?;
            match Snapshot::parse(bytes.unwrap_or_default().into()) {
                Ok(_) | Err(SnapshotFileError::Damaged(_)) => {}
                Err(error) => return Err(format!("the snapshot at {index}: {error}").into()),
            }
        }
        Ok(())
    }

    /// Term of the last entry in a snapshot, if its head can be read.
    pub(super) fn term_of(&self, index: u64) -> Result<Option<u64>, DiskError> {
        let bytes = match self.disk.read_file(&self.path(index, SUFFIX), SNAPSHOT_BYTES_MAX) {
            Err(error) if error.is_unreadable() => return Ok(None),
            other => other?.unwrap_or_default(),
        };
        let head = split(&bytes).ok().map(|(head, _)| head);
        let head = head.and_then(|head| messagepack::decode::<Head>(head, CONTROLLERS_MAX).ok());
        Ok(head.map(|head| head.term))
    }

    /// Stores a snapshot and deletes all others except `previous`.
    pub(super) fn store(
        &self,
        snapshot: &Snapshot,
        previous: Option<u64>,
    ) -> Result<(), DiskError> {
        self.disk.write_file(&self.path(snapshot.end, SUFFIX), &snapshot.bytes)?;
        for old in self.list()? {
            if old != snapshot.end && Some(old) != previous {
                self.disk.unlink(&self.path(old, SUFFIX))?;
            }
        }
        Ok(())
    }

    /// Stores a leader's snapshot under a name that marks it as not continued by the log yet.
    pub(super) fn store_received(&self, snapshot: &Snapshot) -> Result<(), DiskError> {
        self.disk.write_file(&self.path(snapshot.end, RECEIVED_SUFFIX), &snapshot.bytes)
    }

    /// Replaces all other snapshots by the leader's, once the log continues it.
    pub(super) fn activate(&self, index: u64) -> Result<(), DiskError> {
        self.disk.rename(&self.path(index, RECEIVED_SUFFIX), &self.path(index, SUFFIX))?;
        self.disk.sync_dir(&self.dir)?;
        for old in self.list()?.into_iter().filter(|old| *old != index) {
            self.disk.unlink(&self.path(old, SUFFIX))?;
        }
        Ok(())
    }

    /// Deletes a leader's snapshot that the log will not continue.
    pub(super) fn delete_received(&self, index: u64) -> Result<(), DiskError> {
        self.disk.unlink(&self.path(index, RECEIVED_SUFFIX))?;
        self.disk.sync_dir(&self.dir)
    }

    pub(super) fn has_received(&self) -> Result<bool, DiskError> {
        Ok(!self.list_with(RECEIVED_SUFFIX)?.is_empty())
    }

    /// A leader's snapshot whose installation a crash interrupted; the log may be deleted already.
    /// Deletes incomplete ones, which were not acknowledged.
    pub(super) fn find_received(&self) -> Result<Option<u64>, DiskError> {
        let mut good = None;
        for index in self.list_with(RECEIVED_SUFFIX)? {
            let path = self.path(index, RECEIVED_SUFFIX);
            if good.is_none() && self.read_file(&path, index)?.is_some() {
                good = Some(index);
            } else {
                self.disk.unlink(&path)?;
            }
        }
        Ok(good)
    }

    fn path(&self, index: u64, suffix: &str) -> PathBuf {
        self.dir.join(format!("{index:020}{suffix}"))
    }
}
