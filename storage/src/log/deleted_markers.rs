//! `deleted-markers`: the offsets just below the log start that had no record, such as transaction markers.
//!
//! Many consumers commit the offset after their last record, which is then that of a marker. Once the
//! marker is deleted, only this file shows that such a consumer has missed nothing.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{Offset, batch::batches};

use super::Log;
use crate::{
    ReadOutcome, Residency,
    disk::{Disk, DiskError},
    file_names::DELETED_MARKERS_FILE,
    state_file::{self, Kind},
};

const BYTES_MAX: usize = 256;
/// The maximum number of offsets that one deletion examines.
const OFFSETS_MAX: u64 = 128;

/// The content of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// A restart of the log, which can reuse offsets, makes the record void.
    incarnation: u64,
    start: Offset,
    end: Offset,
}

impl<D: Disk> Log<D> {
    /// Deleted offsets that are known to have had no record.
    pub fn deleted_markers(&self) -> Range<Offset> {
        let Record { incarnation, start, end } = self.deleted_markers;
        if incarnation == self.meta.incarnation { start..end } else { 0..0 }
    }

    /// Records the markers just below `end`, if there are any. Call it before the log start rises to `end`.
    /// After an error the record is in effect until the log is closed.
    pub fn record_deleted_markers(&mut self, end: Offset) -> Result<(), DiskError> {
        let log_start = self.log_start_offset();
        if end <= log_start || end > self.log_end_offset() {
            return Ok(());
        }
        let examined = (log_start.max(end.saturating_sub(OFFSETS_MAX))..end).rev();
        let Some(first) = examined.take_while(|offset| self.has_no_record(*offset)).last() else {
            return Ok(());
        };
        let earlier = self.deleted_markers();
        let start = if earlier.end == first { earlier.start } else { first };
        self.store_deleted_markers(start..end)
    }

    /// Whether another replica's markers are deleted here too, and are later or more than the known ones.
    pub fn lacks_deleted_markers(&self, theirs: &Range<Offset>) -> bool {
        let own = self.deleted_markers();
        let is_more = theirs.end > own.end || theirs.end == own.end && theirs.start < own.start;
        is_more && !theirs.is_empty() && theirs.end <= self.log_start_offset()
    }

    /// Replaces the record. After an error it is in effect until the log is closed.
    pub fn store_deleted_markers(&mut self, offsets: Range<Offset>) -> Result<(), DiskError> {
        let Range { start, end } = offsets;
        self.deleted_markers = Record { incarnation: self.meta.incarnation, start, end };
        if !self.dir_exists {
            return Ok(());
        }
        self.make_dir_durable()?;
        let path = self.shared.path(DELETED_MARKERS_FILE);
        state_file::write(self.shared.disk(), &path, Kind::DeletedMarkers, &self.deleted_markers)
    }

    /// An offset that cannot be read may have a record.
    fn has_no_record(&self, offset: Offset) -> bool {
        let read = self.reader().read(offset, self.log_end_offset(), 1, Residency::Any);
        let Ok(ReadOutcome::Batches { bytes, .. }) = read else { return false };
        let Some(Ok(batch)) = batches(bytes).next() else { return false };
        let header = &batch.header;
        // Compaction removes whole batches, and empties others.
        header.is_control() || header.base_offset > offset || header.record_count == 0
    }

    /// Reads the file. An invalid file is ignored, like a missing one.
    pub(super) fn load_deleted_markers(&mut self) {
        let path = self.shared.path(DELETED_MARKERS_FILE);
        let read =
            state_file::read_cache(self.shared.disk(), &path, Kind::DeletedMarkers, BYTES_MAX);
        self.deleted_markers = read.unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable() {
        let stored =
            state_file::encode(Kind::DeletedMarkers, &Record { incarnation: 7, start: 5, end: 9 });
        assert!(stored.starts_with(b"TDMK\0\x01\0\x11\0\0\0\x04\x93\x07\x05\x09"), "{stored:?}");
    }
}
