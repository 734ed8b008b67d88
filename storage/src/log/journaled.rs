//! Making appends durable through the [`Journal`], without an fsync of the segment.
//!
//! A replay only writes bytes into existing segment files. So an entry is made only while nothing
//! else needs a flush: the log's directory, the segment's name and the leader epochs are durable,
//! and only the last segment has unsynced bytes. An entry starts where the last entry or sync
//! ended, so entries and syncs both extend one durable prefix of the log.

use std::{ops::Range, sync::atomic::Ordering};

use tidemark_protocol::{
    Offset,
    batch::{BatchHeader, crc32c},
};

use super::{DirtyRange, Log};
use crate::{
    disk::{Disk, DiskError, DiskFile},
    journal::{Journal, Pin, format::EntryHeader},
};

/// The result of [`Log::write_to_journal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Journaled {
    /// An entry waits for its commit.
    Queued(JournalReceipt),
    /// Earlier entries cover everything.
    Covered,
    /// The journal had no room. The log needs a [`super::FlushJob`].
    NoRoom,
    /// The journal is not suitable for what is to be flushed. The log needs a [`super::FlushJob`].
    Bypassed,
}

/// A journal entry. To be passed to [`Log::finish_journal_write`] when its frame is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalReceipt {
    sequence: u64,
    truncations: u64,
    end_offset: Offset,
}

impl JournalReceipt {
    /// The sequence number of its frame, for [`Journal::is_committed`].
    pub fn sequence(&self) -> u64 {
        self.sequence
    }
}

/// The entries of a log that its segments have not synced.
pub(super) struct Entries<D: Disk> {
    /// The segment's base offset and the position where the last entry ends.
    end: Option<(Offset, u64)>,
    /// For the entries from before the last flush job was made, which that job covers.
    older: Option<Pin<D>>,
    /// For the entries since.
    newer: Option<Pin<D>>,
}

impl<D: Disk> Default for Entries<D> {
    fn default() -> Self {
        Self { end: None, older: None, newer: None }
    }
}

impl<D: Disk> Entries<D> {
    /// A flush job that covers all entries so far was made.
    pub(super) fn begin_sync(&mut self) {
        match self.older {
            // The job before it did not complete.
            Some(_) => release(&mut self.newer),
            None => self.older = self.newer.take(),
        }
    }

    pub(super) fn finish_sync(&mut self) {
        release(&mut self.older);
    }

    /// No entry is needed any more.
    pub(super) fn clear(&mut self) {
        self.end = None;
        release(&mut self.older);
        release(&mut self.newer);
    }
}

fn release<D: Disk>(pin: &mut Option<Pin<D>>) {
    if let Some(pin) = pin.take() {
        pin.release();
    }
}

impl<D: Disk> Log<D> {
    /// Copies the batches that no sync or earlier entry covers into the journal. It reads those
    /// that are not cached from the segment. It may be called while a flush job or earlier entries
    /// are in flight.
    ///
    /// The log's directory must be the one that [`crate::DataDir::log_dir`] names.
    pub fn write_to_journal(&mut self, journal: &Journal<D>) -> Journaled {
        let ([dirty], Some(tail)) = (&self.dirty[..], &self.tail) else {
            return Journaled::Bypassed;
        };
        let needs_more_than_bytes = !self.meta_durable
            || self.names_created > self.names_synced
            || self.epochs_version > self.epochs_saved
            || dirty.seal.is_some()
            || dirty.segment.base != tail.segment.base;
        if needs_more_than_bytes || self.is_fenced() || journal.capacity_bytes() == 0 {
            return Journaled::Bypassed;
        }
        let (segment_base, start) = (tail.segment.base, self.covered(dirty));
        let (written, end) = (tail.at.position, tail.at.position + self.cached_bytes());
        if start == end {
            return Journaled::Covered;
        }
        if end - start >= journal.entry_bytes_max() {
            return Journaled::Bypassed;
        }
        let end_offset = if end > written { self.log_end_offset() } else { tail.at.offset };
        let truncations = self.truncations.count();
        let topic = self.shared.dir.parent().and_then(|dir| dir.file_name()?.to_str());
        let header = EntryHeader {
            topic: topic.unwrap_or_default(),
            log: self.meta,
            truncations,
            segment_base,
            position: start,
            end_offset,
        };
        let (Some(header_bytes), Some(from_segment)) =
            (header.encoded_bytes(), read_back(&dirty.file.file, start..written))
        else {
            return Journaled::Bypassed;
        };
        let bytes = usize::try_from(end - start).expect("an entry is small");
        let encode = |frame: &mut Vec<u8>| {
            header.encode(bytes, frame);
            frame.extend_from_slice(&from_segment);
            self.shared.cache.copy_last(end - start.max(written), frame);
        };
        let files = &self.shared.files;
        // A log that has pins keeps its file open.
        let pins_max = if self.entries.older.is_some() { usize::MAX } else { files.pinned_max() };
        if self.entries.newer.is_none() {
            files.retire_incarnation(self.meta.incarnation);
        }
        let pin = &mut self.entries.newer;
        let Some(sequence) = journal.append(header_bytes + bytes, encode, pin, pins_max) else {
            return Journaled::NoRoom;
        };
        self.entries.end = Some((segment_base, end));
        Journaled::Queued(JournalReceipt { sequence, truncations, end_offset })
    }

    /// Raises the flushed offset to the end of an entry of this log, whose frame is committed.
    ///
    /// # Panics
    /// If the frame is not committed.
    pub fn finish_journal_write(&mut self, journal: &Journal<D>, receipt: JournalReceipt) {
        assert!(journal.is_committed(receipt.sequence), "{receipt:?} is not durable");
        if receipt.truncations == self.truncations.count() {
            self.shared.flushed.fetch_max(receipt.end_offset, Ordering::Release);
        }
    }

    /// Bytes of batches that neither a completed sync nor a journal entry covers.
    pub fn uncovered_bytes(&self) -> u64 {
        // The cached batches continue the last dirty range.
        let cached = std::iter::once(self.cached_bytes()).chain(std::iter::repeat(0));
        let ranges = self.dirty.iter().rev().zip(cached);
        ranges
            .map(|(dirty, cached)| {
                (dirty.segment.end() + cached).saturating_sub(self.covered(dirty))
            })
            .sum()
    }

    /// Whether the journal must keep entries of this log until its next [`super::FlushJob`].
    pub fn pins_journal(&self) -> bool {
        self.entries.older.is_some() || self.entries.newer.is_some()
    }

    /// Whether the segments have synced every record, so that the log does not need the journal.
    pub fn is_synced(&self) -> bool {
        let is_flushed = self.flushed_offset() == self.log_end_offset();
        is_flushed
            && !self.pins_journal()
            && !self.has_unsynced_bytes()
            && self.uncompacted.is_none()
    }

    /// Up to where a sync or an entry covers a segment.
    fn covered(&self, dirty: &DirtyRange<D>) -> u64 {
        let end = self.entries.end.filter(|(base, _)| *base == dirty.segment.base);
        end.map_or(dirty.from, |(_, position)| position.max(dirty.from))
    }

    fn has_unsynced_bytes(&self) -> bool {
        self.dirty.iter().any(|dirty| dirty.from < dirty.segment.end())
    }

    /// Releases the entries if their bytes are all synced or deleted.
    pub(super) fn release_entries_if_synced(&mut self) {
        if !self.has_unsynced_bytes() {
            self.entries.clear();
        }
    }

    /// Syncs what the entries hold, before a change that makes them void.
    pub(super) fn sync_entries(&mut self) -> Result<(), DiskError> {
        if self.pins_journal() {
            for dirty in &self.dirty {
                dirty.file.sync(dirty.from..dirty.segment.end())?;
            }
        }
        Ok(())
    }
}

/// Reads the batches in a range of `file`, which may be empty or reversed. `None`:
/// they cannot be read, or are not the intact batches that were written. After a failed write-back
/// the page cache may have lost them, and only an fsync of the segment reports that.
fn read_back(file: &impl DiskFile, range: Range<u64>) -> Option<Vec<u8>> {
    if range.is_empty() {
        return Some(Vec::new());
    }
    let mut batches = vec![0; usize::try_from(range.end - range.start).ok()?];
    file.read_at(range.start, &mut batches).ok()?;
    let mut rest = &batches[..];
    while !rest.is_empty() {
        let parsed = BatchHeader::parse(rest).ok()?;
        let batch;
        (batch, rest) = rest.split_at_checked(parsed.batch_bytes)?;
        if crc32c(&batch[BatchHeader::CRC_FROM..]) != parsed.crc {
            return None;
        }
    }
    Some(batches)
}
