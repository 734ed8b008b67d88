//! Finds the batches in the files of a log, for the faults that aim at them and for the oracles. It
//! reads past a disk's faults, and leaves no trace there.

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use tidemark_protocol::{
    Offset,
    batch::{BatchHeader, batches},
};
use tidemark_storage::disk::{Disk as _, SimDisk};

/// A segment file.
#[derive(Clone, Debug)]
pub struct Segment {
    pub path: PathBuf,
    /// From its base offset to that of the next segment.
    offsets: Range<Offset>,
}

/// A batch in a segment file.
#[derive(Clone, Debug)]
pub struct StoredBatch {
    pub bytes: Range<u64>,
    pub header: BatchHeader,
}

/// The segments in a log's directory, oldest first.
pub fn segments(disk: &SimDisk, dir: &Path) -> Vec<Segment> {
    let (mut found, mut end) = (Vec::new(), Offset::MAX);
    for entry in disk.list(dir).unwrap_or_default().into_iter().rev() {
        if let Some(base) = entry.name.strip_suffix(".log").and_then(|it| it.parse().ok()) {
            found.push(Segment { path: dir.join(entry.name), offsets: base..end });
            end = base;
        }
    }
    found.reverse();
    found
}

impl Segment {
    /// Its batches, up to the first whose offset, length or CRC is wrong.
    pub fn batches(&self, disk: &SimDisk) -> Vec<StoredBatch> {
        let (mut found, mut offset, mut position) = (Vec::new(), self.offsets.start, 0);
        for batch in batches(disk.content(&self.path).into()).map_while(Result::ok) {
            let header = batch.header;
            if header.base_offset != offset
                || offset >= self.offsets.end
                || batch.verify_crc().is_err()
            {
                break;
            }
            let bytes = position..position + header.batch_bytes as u64;
            (offset, position) = (header.next_offset(), bytes.end);
            found.push(StoredBatch { bytes, header });
        }
        found
    }
}
