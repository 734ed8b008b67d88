//! Compaction by key: of all records with the same key only the newest is kept.
//!
//! A pass reads the sealed segments that no pass has read yet, and stores the newest offset of
//! every key in bounded memory. Then it rewrites all sealed segments without the superseded
//! records. If there are too many keys, the rest waits for the next pass. Offsets never change, and
//! records without a key are kept. A tombstone, which is a record without a value, supersedes older
//! records like any other, and is dropped itself some time later; see [`rewrite`].
//!
//! Every key has at most one record below the end of the last pass. A tombstone may therefore only
//! be dropped in a *later* pass than the one that removed the older records of its key: by then
//! none of them is left that would become visible again. The checkpoint has the end of the last pass.
//! Its loss costs more passes and nothing else.
//!
//! This module only writes smaller copies of segments, one for several neighbours where the caller
//! asks for it. `log::compact` decides when and which, and replaces the segments. The caller passes
//! the aborted transactions, and only segments without open ones.
//! Records of aborted transactions are removed, and markers some time after the last record of
//! their transaction; see [`markers`].

mod gate;
mod latest;
mod markers;
mod rewrite;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use tidemark_protocol::{
    Offset, TimestampMs,
    batch::{Batch, BatchHeader},
    ids::NO_TIMESTAMP,
};

pub use self::rewrite::AbortedRange;
use self::rewrite::is_aborted;
pub(crate) use self::{
    gate::Gate,
    latest::LatestOffsets,
    markers::{LastBatches, Rewriter},
    rewrite::{Rules, Tombstones, empty, empty_from},
};
use crate::{
    disk::{Disk, DiskError, DiskFile},
    error::{ReadError, StorageError},
    index::IndexEntry,
    segment::{self, Segment, first_entry},
    walk::{Walk, WalkError},
};

/// Bytes that are buffered before they are written.
const WRITE_BYTES: usize = 1 << 20;
/// Most offsets of one empty batch.
pub(crate) const OFFSETS_MAX: u64 = i32::MAX as u64;

/// The new content of one or more segments, durable in a file of its own.
#[derive(Debug)]
pub(crate) struct CleanedSegment<F> {
    pub file: F,
    /// Length of the file. It differs from that of the first old file, so that a recovery can tell
    /// the two apart.
    pub file_bytes: u64,
    pub end: IndexEntry,
    pub entries: Vec<IndexEntry>,
}

/// The temporary name of a file that is to replace `path`.
pub(crate) fn cleaned_path(path: &Path) -> PathBuf {
    path.with_added_extension(CLEANED_EXTENSION)
}

/// The extension of these temporary files. After a crash they are deleted.
pub(crate) const CLEANED_EXTENSION: &str = "cleaned";

/// Adds the keys of a segment's records from offset `from` on to `latest`, without those of aborted
/// transactions. If there is no room for all of them, returns the first offset that was not read.
pub(crate) fn note_keys<D: Disk>(
    mut batches: Batches<D>,
    from: Offset,
    aborted: &[AbortedRange],
    latest: &mut LatestOffsets,
    gate: Gate<'_>,
) -> Result<Option<Offset>, StorageError> {
    while let Some(batch) = batches.next()? {
        let header = &batch.header;
        if header.next_offset() <= from {
            continue;
        }
        if header.is_control() || is_aborted(aborted, header) {
            continue;
        }
        let corrupt = |_| corrupt(header.base_offset, header.next_offset());
        let _memory = gate.enter(&batch);
        // A pass ends between batches, so it would never get past one that does not fit.
        latest.make_room_if_empty(header.record_count as usize);
        for record in batch.iter_records().map_err(corrupt)? {
            let record = record.map_err(corrupt)?;
            let Some(key) = &record.key else { continue };
            if !latest.note(key, record.offset) {
                return Ok(Some(header.base_offset));
            }
        }
    }
    Ok(None)
}

/// Adds the batches of a segment to `last`. Reads only their headers.
pub(crate) fn note_last_batches<D: Disk>(
    mut batches: Batches<D>,
    last: &mut LastBatches,
) -> Result<(), StorageError> {
    while let Some(header) = batches.next_header()? {
        last.note(&header);
    }
    Ok(())
}

/// What the rules leave of a segment.
#[derive(Debug, Default)]
pub(crate) struct Preview {
    pub changes: bool,
    /// The size of the new batches. It may be larger than the old size, because a producer may
    /// compress better than this program.
    pub bytes: u64,
    /// The time of the oldest batch that has records. `None`: no records are left.
    pub oldest_ms: Option<TimestampMs>,
    pub tombstones: Tombstones,
    /// The rewriter as it was at the start of the segment.
    pub rewriter: Rewriter,
}

/// Applies the rules to a segment, and writes nothing. `rewriter` has seen all segments before it.
pub(crate) fn preview<D: Disk>(
    segment: &Arc<Segment<D>>,
    rewriter: &mut Rewriter,
    rules: &Rules<'_>,
) -> Result<Preview, StorageError> {
    let (mut batches, mut joined) = (Batches::new(segment, rules.live_from)?, Joined::default());
    let mut preview = Preview { rewriter: rewriter.clone(), ..Preview::default() };
    while let Some(batch) = batches.next()? {
        let _memory = rules.gate.enter(&batch);
        let rewritten =
            rewriter.rewrite(&batch, rules).map_err(|error| unreadable(&batch, &error))?;
        preview.changes |= rewritten.changed;
        preview.tombstones = preview.tombstones.and(rewritten.tombstones);
        let header = parse(&rewritten.bytes);
        if header.record_count > 0 {
            let oldest_ms = preview.oldest_ms.unwrap_or(TimestampMs::MAX);
            preview.oldest_ms = Some(oldest_ms.min(header.max_timestamp));
        }
        let complete = joined.push(rewritten.bytes, rules);
        preview.bytes += complete.iter().flatten().map(|batch| batch.len() as u64).sum::<u64>();
    }
    preview.bytes += joined.empty.map_or(0, |batch| batch.len() as u64);
    Ok(preview)
}

/// Applies the rules to segments that follow each other without a gap, and writes what is left of
/// them into one file. `bytes` is the sum of their [`Preview::bytes`], and `rewriter` the
/// [`Preview::rewriter`] of the first.
pub(crate) fn clean<D: Disk>(
    disk: &D,
    segments: &[Arc<Segment<D>>],
    bytes: u64,
    mut rewriter: Rewriter,
    rules: &Rules<'_>,
    index_interval_bytes: u64,
) -> Result<CleanedSegment<D::File>, StorageError> {
    let first = segments.first().expect("there is something to write");
    let path = cleaned_path(first.path());
    if disk.exists(&path)? {
        disk.unlink(&path)?;
    }
    // The file may need one header more than the batches: see `Output::finish`.
    let file = disk.create(&path, 0, bytes + BatchHeader::BYTES as u64)?;
    let mut output = Output::new(file, first_entry(first.base, first.salt), index_interval_bytes);
    for segment in segments {
        let mut batches = Batches::new(segment, rules.live_from)?;
        while let Some(batch) = batches.next()? {
            let _memory = rules.gate.enter(&batch);
            let rewritten =
                rewriter.rewrite(&batch, rules).map_err(|error| unreadable(&batch, &error))?;
            output.push(rewritten.bytes, rules)?;
        }
    }
    let old_bytes = first.file()?.file.len();
    output.finish(old_bytes)
}

fn unreadable(batch: &Batch, error: &tidemark_protocol::batch::BatchError) -> StorageError {
    tracing::warn!(%error, offset = batch.header.base_offset, "a batch cannot be compacted");
    corrupt(batch.header.base_offset, batch.header.next_offset())
}

fn corrupt(start: Offset, end: Offset) -> StorageError {
    ReadError::Corrupt { range: start..end }.into()
}

fn walk_failed(error: WalkError, offset: Offset) -> StorageError {
    match error {
        WalkError::Disk(error) => StorageError::Disk(error),
        WalkError::NoBatch => corrupt(offset, offset + 1),
    }
}

/// Iterates over the batches of a sealed segment. Verifies them, and that there are no gaps.
pub(crate) struct Batches<D: Disk> {
    walk: Walk<D>,
    /// Stands for the deleted batches at the start, which are not read.
    deleted: Option<Batch>,
    expected: Offset,
    base: Offset,
    /// The running checksum over the headers, which covers the fields that a batch's CRC does not.
    chain: u32,
    end: IndexEntry,
}

impl<D: Disk> Batches<D> {
    /// See [`Rules::live_from`].
    pub(crate) fn new(
        segment: &Arc<Segment<D>>,
        live_from: Option<IndexEntry>,
    ) -> Result<Self, StorageError> {
        let (base, end) = (segment.base, segment.last());
        let file = match segment.file() {
            Err(error) if error.is_not_found() || error.is_unreadable() => {
                return Err(corrupt(base, end.offset));
            }
            file => file?,
        };
        let start = first_entry(base, segment.salt);
        let from =
            live_from.filter(|from| (1..=OFFSETS_MAX).contains(&from.offset.saturating_sub(base)));
        let from = from.unwrap_or(start);
        let mut walk = Walk::new(file, from.position, end.position, true);
        let mut deleted = None;
        if from != start {
            let first = walk.peek().map_err(|error| walk_failed(error, from.offset))?;
            let delta = u32::try_from(from.offset - base - 1).expect("at most `OFFSETS_MAX`");
            let epoch = first.map_or(0, |first| first.leader_epoch);
            deleted = Batch::parse(&mut empty(base, epoch, delta, NO_TIMESTAMP)).ok();
        }
        Ok(Self { walk, deleted, expected: from.offset, base, chain: from.chain, end })
    }

    /// Moves past the next batch without verifying it.
    fn next_header(&mut self) -> Result<Option<BatchHeader>, StorageError> {
        let header = self.walk.peek().map_err(|error| walk_failed(error, self.expected))?;
        if let Some(header) = &header {
            self.walk.skip(header);
            self.expected = header.next_offset();
        }
        Ok(header)
    }

    fn next(&mut self) -> Result<Option<Batch>, StorageError> {
        if let Some(deleted) = self.deleted.take() {
            return Ok(Some(deleted));
        }
        let expected = self.expected;
        let failed = |error| walk_failed(error, expected);
        let Some(header) = self.walk.peek().map_err(failed)? else {
            // A new index would make a short file or a corrupt leader epoch look intact.
            let is_whole = (expected, self.chain) == (self.end.offset, self.end.chain);
            return if is_whole { Ok(None) } else { Err(corrupt(self.base, self.end.offset)) };
        };
        let batch = self.walk.batch(&header).map_err(failed)?;
        if header.base_offset != expected || batch.verify_crc().is_err() {
            return Err(corrupt(expected, header.next_offset().max(expected + 1)));
        }
        self.walk.skip(&header);
        self.expected = header.next_offset();
        self.chain = segment::chain(self.chain, batch.bytes());
        Ok(Some(batch))
    }
}

/// A segment file that is being written.
pub(crate) struct Output<F> {
    file: F,
    buffer: Vec<u8>,
    /// Bytes of batches in the file. The buffer follows them.
    written: u64,
    at: IndexEntry,
    entries: Vec<IndexEntry>,
    indexed: u64,
    index_interval_bytes: u64,
    joined: Joined,
}

/// Merges neighbouring empty batches, except for the last one of an active producer.
#[derive(Default)]
struct Joined {
    /// The last batch if it is empty. It is held back, because it can be merged with the next one
    /// if that is empty, too.
    empty: Option<Bytes>,
}

impl Joined {
    /// Adds a batch. Returns those that are complete.
    fn push(&mut self, batch: Bytes, rules: &Rules<'_>) -> [Option<Bytes>; 2] {
        let header = parse(&batch);
        let before = self.empty.take();
        if header.record_count > 0 || rules.last_batches.contains(&header) {
            return [before, Some(batch)];
        }
        let merged =
            before.as_ref().and_then(|before| rewrite::merge_empty(&parse(before), &header));
        if merged.is_some() {
            self.empty = merged;
            return [None, None];
        }
        self.empty = Some(batch);
        [before, None]
    }
}

impl<F: DiskFile> Output<F> {
    /// `start` is the boundary before the first batch.
    pub(crate) fn new(file: F, start: IndexEntry, index_interval_bytes: u64) -> Self {
        Self {
            file,
            buffer: Vec::new(),
            written: 0,
            at: start,
            entries: Vec::new(),
            indexed: 0,
            index_interval_bytes,
            joined: Joined::default(),
        }
    }

    /// Bytes of batches so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.at.position
    }

    fn push(&mut self, batch: Bytes, rules: &Rules<'_>) -> Result<(), StorageError> {
        self.joined.push(batch, rules).iter().flatten().try_for_each(|batch| self.put(batch))
    }

    pub(crate) fn put(&mut self, batch: &[u8]) -> Result<(), StorageError> {
        if self.at.position >= self.indexed + self.index_interval_bytes {
            self.entries.push(self.at);
            self.indexed = self.at.position;
        }
        let header = parse(batch);
        self.at = IndexEntry {
            offset: header.next_offset(),
            position: self.at.position + batch.len() as u64,
            chain: segment::chain(self.at.chain, batch),
            max_timestamp: self.at.max_timestamp.max(header.max_timestamp),
        };
        self.buffer.extend_from_slice(batch);
        if self.buffer.len() >= WRITE_BYTES { self.write().map_err(Into::into) } else { Ok(()) }
    }

    fn write(&mut self) -> Result<(), DiskError> {
        let end = self.written + self.buffer.len() as u64;
        self.file.grow(end)?;
        self.file.write_at(self.written, &self.buffer)?;
        self.written = end;
        self.buffer.clear();
        Ok(())
    }

    /// Makes the file durable, with another length than `old_bytes`.
    pub(crate) fn finish(mut self, old_bytes: u64) -> Result<CleanedSegment<F>, StorageError> {
        if let Some(empty) = self.joined.empty.take() {
            self.put(&empty)?;
        }
        self.write()?;
        if self.written == old_bytes {
            // Zeros after the last batch have no meaning, but give this file another length than
            // the old one.
            self.file.grow(self.written + BatchHeader::BYTES as u64)?;
        }
        self.file.sync(0..self.file.len())?;
        let file_bytes = self.file.len();
        Ok(CleanedSegment { file: self.file, file_bytes, end: self.at, entries: self.entries })
    }
}

fn parse(batch: &[u8]) -> BatchHeader {
    BatchHeader::parse(batch).expect("the batch was parsed or encoded before")
}
