//! The commit mark: how many frames are committed, so that a replay notices a corrupt last frame.
//!
//! A later frame proves that an earlier one was committed, but nothing follows the last frame. After
//! `kill -9` it may hold the only local copy of acknowledged records, because the write cache is gone.
//! The mark is therefore written after each commit and before its acknowledgements. It is never
//! synced: the page cache outlives the process. After a power loss it is outdated or missing, and
//! proves less. A mark that is corrupt cannot be told from one that a power loss has torn, so there are
//! two copies, in different sectors.
//!
//! ```text
//! "TDMC" | u64 run id | u64 tail | u64 committed frames | u32 CRC-32 of the bytes before it
//! ```

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use bytes::{Buf, BufMut};

use super::files::DIR;
use crate::disk::{Disk, DiskError, DiskFile, PAGE_BYTES};

const MAGIC: [u8; 4] = *b"TDMC";
const CRC_AT: usize = 28;
const BYTES: usize = CRC_AT + 4;
const COPY_AT: usize = 512;

pub(super) fn path(root: &Path) -> PathBuf {
    root.join(DIR).join("committed")
}

pub(super) fn create<D: Disk>(disk: &D, root: &Path) -> Result<D::File, DiskError> {
    disk.create(&path(root), PAGE_BYTES, PAGE_BYTES)
}

/// See the module.
#[derive(Debug)]
pub(super) struct CommitMark {
    pub run_id: u64,
    /// The committed frames from the stored tail on. The tail is for a replay that has lost the
    /// state file.
    pub needed: Range<u64>,
}

impl CommitMark {
    /// A failure only leaves an older mark, or none, so it does not fail the commit.
    pub(super) fn write(&self, file: &impl DiskFile) {
        let (mark, mut both) = (self.encode(), [0; COPY_AT + BYTES]);
        both[..BYTES].copy_from_slice(&mark);
        both[COPY_AT..].copy_from_slice(&mark);
        if let Err(error) = file.write_at(0, &both) {
            tracing::debug!(%error, "cannot write the journal's commit mark");
        }
    }

    /// `None` if neither copy is intact.
    pub(super) fn read<D: Disk>(disk: &D, root: &Path) -> Result<Option<Self>, DiskError> {
        let copies = [Self::read_at(disk, root, 0)?, Self::read_at(disk, root, COPY_AT as u64)?];
        Ok(copies.into_iter().flatten().max_by_key(|mark| mark.needed.end))
    }

    fn read_at<D: Disk>(disk: &D, root: &Path, position: u64) -> Result<Option<Self>, DiskError> {
        let mut stored = [0; BYTES];
        let read = disk.open(&path(root), 0).and_then(|file| {
            let is_short = file.len() < position + BYTES as u64;
            if is_short { Ok(()) } else { file.read_at(position, &mut stored) }
        });
        match read {
            Err(error) if error.is_not_found() || error.is_unreadable() => return Ok(None),
            read => read?,
        }
        let mut fields = &stored[MAGIC.len()..];
        let mark = Self { run_id: fields.get_u64(), needed: fields.get_u64()..fields.get_u64() };
        Ok((mark.encode() == stored).then_some(mark))
    }

    fn encode(&self) -> [u8; BYTES] {
        let mut bytes = [0; BYTES];
        let (checked, crc) = bytes.split_at_mut(CRC_AT);
        let mut fields = &mut *checked;
        fields.put_slice(&MAGIC);
        fields.put_u64(self.run_id);
        fields.put_u64(self.needed.start);
        fields.put_u64(self.needed.end);
        crc.copy_from_slice(&crc32fast::hash(checked).to_be_bytes());
        bytes
    }
}
