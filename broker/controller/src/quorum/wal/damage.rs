//! Distinguishes a torn write from corruption of durable entries, before recovery truncates the
//! log.
//!
//! Every entry stores how far the log was durable when it was written. If an intact entry after the
//! invalid one shows that the invalid one was durable, the log has lost data. Otherwise both belong
//! to the same torn write and may be truncated. Corruption of the last entries looks the same, unless
//! the stored commit index covers them, so such an end is reported as [`End::Invalid`].

use std::path::{Path, PathBuf};

use bytes::Bytes;
use tidemark_protocol::{
    Offset,
    batch::{self, Batch, BatchHeader},
};
use tidemark_storage::{Disk, DiskError, DiskFile as _, Extent, OpenError};

use super::{Stamp, unpack};

/// Largest segment file that is read, in bytes: far more than a segment of this log holds.
const SEGMENT_FILE_BYTES_MAX: usize = 256 << 20;

/// Position and value of the format version in a batch.
const MAGIC_AT: usize = 16;
const MAGIC: u8 = 2;

/// An entry proves that the log is damaged before it.
#[derive(Debug, thiserror::Error)]
pub(in crate::quorum) enum Damage {
    #[error(
        "entry {expected} is corrupt, at byte {position} of {}: the later entry {found} is intact",
        path.display()
    )]
    Entry { expected: u64, position: usize, path: PathBuf, found: u64 },
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Open(#[from] OpenError),
}

/// What follows the intact entries of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Nothing, or entries whose truncation was recorded.
    Clean,
    /// A torn write, or corrupt entries that look like one.
    Invalid,
}

/// The place where intact entries end.
struct Break {
    /// Offset of the entry that should be there.
    expected: Offset,
    position: usize,
    path: PathBuf,
}

/// Rewrites each header whose term differs from the copy inside its intact entry. Only that copy has a
/// checksum.
pub(super) fn repair_terms<D: Disk>(disk: &D, log_dir: &Path) -> Result<(), Damage> {
    let cut = Extent::read(disk, log_dir)?.cut.unwrap_or(Offset::MAX);
    for (first, path) in segments(disk, log_dir)? {
        let contents = disk.read_file(&path, SEGMENT_FILE_BYTES_MAX)?.unwrap_or_default();
        let contents = Bytes::from(contents);
        let mut position = 0;
        for index in first..cut {
            let entry = whole_entry(&contents, position);
            let Some((entry, stamp)) = entry.filter(|(it, _)| it.header.base_offset == index)
            else {
                break;
            };
            if entry.header.leader_epoch != stamp.term {
                tracing::warn!(index, path = %path.display(), "repairing the corrupt term of a metadata entry");
                let mut header = entry.bytes()[..BatchHeader::BYTES].to_vec();
                batch::stamp(&mut header, index, stamp.term);
                let file = disk.open(&path, contents.len() as u64)?;
                file.write_at(position as u64, &header)?;
                file.sync(position as u64..(position + header.len()) as u64)?;
            }
            position += entry.header.batch_bytes;
        }
    }
    Ok(())
}

/// Refuses a log whose damaged part was durable. Reads all of it and changes nothing.
pub(super) fn check<D: Disk>(disk: &D, log_dir: &Path) -> Result<End, Damage> {
    let extent = Extent::read(disk, log_dir)?;
    let mut end: Option<Break> = None;
    let mut found = End::Clean;
    for (first, path) in segments(disk, log_dir)? {
        let contents = disk.read_file(&path, SEGMENT_FILE_BYTES_MAX)?.unwrap_or_default();
        let contents = Bytes::from(contents);
        // If a segment does not continue the previous one, all of it comes after a damaged place.
        let (last, from) = match end.take() {
            Some(last) if last.expected != first => (last, 0),
            _ => {
                found = End::Clean;
                let last = walk(&contents, first, path);
                let from = last.position;
                (last, from)
            }
        };
        if extent.cut.is_some_and(|cut| last.expected >= cut) {
            return Ok(End::Clean);
        }
        if last.expected < extent.log_start {
            continue;
        }
        let proof = (from..contents.len())
            .filter_map(|position| whole_entry(&contents, position))
            .find(|(_, stamp)| stamp.durable > last.expected);
        if let Some((batch, _)) = proof {
            let Break { expected, position, path } = last;
            return Err(Damage::Entry {
                expected,
                position,
                path,
                found: batch.header.base_offset,
            });
        }
        if !is_zero(&contents[from..]) {
            found = End::Invalid;
        }
        end = Some(last);
    }
    Ok(found)
}

fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

/// Segment files, sorted by their first offset.
fn segments<D: Disk>(disk: &D, log_dir: &Path) -> Result<Vec<(Offset, PathBuf)>, DiskError> {
    let mut found: Vec<(Offset, PathBuf)> = disk
        .list(log_dir)?
        .iter()
        .filter_map(|entry| {
            let base = entry.name.strip_suffix(".log")?.parse().ok()?;
            Some((base, log_dir.join(&entry.name)))
        })
        .collect();
    found.sort_unstable();
    Ok(found)
}

/// Skips intact entries with consecutive offsets from the start of a segment.
fn walk(contents: &Bytes, base: Offset, path: PathBuf) -> Break {
    let (mut expected, mut position) = (base, 0);
    while let Some((batch, stamp)) = whole_entry(contents, position) {
        // The batch's CRC covers neither.
        if batch.header.base_offset != expected || batch.header.leader_epoch != stamp.term {
            break;
        }
        expected = batch.header.next_offset();
        position += batch.header.batch_bytes;
    }
    Break { expected, position, path }
}

fn whole_entry(contents: &Bytes, position: usize) -> Option<(Batch, Stamp)> {
    // Fast check: most of a segment is zeros.
    if contents.get(position + MAGIC_AT) != Some(&MAGIC) {
        return None;
    }
    let batch = Batch::parse(&mut contents.slice(position..)).ok()?;
    batch.verify_crc().ok()?;
    let (stamp, _) = unpack(&batch).ok()?;
    Some((batch, stamp))
}
