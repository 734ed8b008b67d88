//! What a read does with damage: finds out how far it extends, and quarantines it.

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering},
};

use tidemark_protocol::Offset;

use super::{AttemptError, LogReader, ReadOutcome, Residency, quarantine};
use crate::{
    disk::{Disk, DiskError},
    error::ReadError,
    segment::{OpenFile, Segment},
    walk::Walk,
};

/// Bytes that [`LogReader::verify`] reads at a time.
const VERIFY_BYTES: usize = 1 << 20;

/// Describes the damage that was just found in a segment.
pub(in crate::log) fn cause<D: Disk>(segment: &Segment<D>) -> String {
    match segment.open_file().as_ref().and_then(|file| file.read_error()) {
        Some(error) => format!("the disk has a read error, or the file was shortened ({error})"),
        None => format!("{} does not contain what was written", segment.path().display()),
    }
}

impl<D: Disk> LogReader<D> {
    /// What this process has last found wrong with the log. Meaningful only while
    /// [`Self::damaged_from`] returns an offset.
    #[doc(hidden)]
    pub fn damage_cause(&self) -> Option<Arc<String>> {
        self.shared.damage_cause.load_full()
    }

    /// Whether a read that succeeded has quarantined other offsets since the last call. No caller
    /// got an error for that damage.
    #[doc(hidden)]
    pub fn take_unreported_damage(&self) -> bool {
        self.shared.has_unreported_damage.swap(false, Ordering::AcqRel)
    }

    /// Reads and verifies these offsets, even if they are in memory, and so quarantines those that
    /// are damaged. `visit` gets the intact batches.
    pub(in crate::log) fn verify(
        &self,
        offsets: Range<Offset>,
        mut visit: impl FnMut(bytes::Bytes),
    ) -> Result<(), DiskError> {
        let mut offset = offsets.start.max(self.log_start_offset());
        while offset < offsets.end.min(self.log_end_offset()) {
            self.verify_again(offset);
            offset = match self.read(offset, Offset::MAX, VERIFY_BYTES, Residency::Any) {
                Ok(ReadOutcome::Batches { bytes, next_offset }) if next_offset > offset => {
                    visit(bytes);
                    next_offset
                }
                Err(ReadError::Corrupt { range }) => range.end.max(offset + 1),
                Err(ReadError::Disk(error)) => return Err(error),
                Ok(_) | Err(ReadError::OutOfRange { .. }) => break,
            };
        }
        Ok(())
    }

    /// Quarantines the batch at `offset`, whose bytes at `position` are corrupt, and everything
    /// after it up to the next known good boundary.
    pub(super) fn damage<T>(
        &self,
        segment: &Arc<Segment<D>>,
        file: &Arc<OpenFile<D>>,
        position: u64,
        offset: Offset,
    ) -> Result<T, AttemptError> {
        let end = self.good_after(segment, file, position, offset);
        self.quarantine(segment, offset..end)
    }

    /// Quarantines a range of offsets, unless the segment was removed or replaced during the read.
    pub(super) fn quarantine<T>(
        &self,
        segment: &Arc<Segment<D>>,
        range: Range<Offset>,
    ) -> Result<T, AttemptError> {
        self.quarantine_for(segment, range, cause(segment))
    }

    /// Quarantines a whole segment if its file is gone or unreadable.
    pub(super) fn cannot_open<T>(
        &self,
        segment: &Arc<Segment<D>>,
        error: DiskError,
    ) -> Result<T, AttemptError> {
        let offsets = segment.base..segment.last().offset;
        if !self.is_listed(segment) {
            Err(AttemptError::Changed)
        } else if (error.is_not_found() || error.is_unreadable()) && !offsets.is_empty() {
            self.quarantine_for(segment, offsets, error.to_string())
        } else {
            Err(error.into())
        }
    }

    fn quarantine_for<T>(
        &self,
        segment: &Arc<Segment<D>>,
        range: Range<Offset>,
        cause: String,
    ) -> Result<T, AttemptError> {
        let merged = quarantine::add_if(&self.shared, range.clone(), || {
            let is_listed = self.is_listed(segment);
            // The cause is stored before the range is published, for concurrent readers.
            if is_listed {
                tracing::error!(?range, cause, "corrupt data on disk: quarantined, not served");
                self.shared.set_damage_cause(cause);
                segment.recent.keep_all();
            }
            is_listed
        });
        Err(merged.map_or(AttemptError::Changed, |range| ReadError::Corrupt { range }.into()))
    }

    fn good_after(
        &self,
        segment: &Arc<Segment<D>>,
        file: &Arc<OpenFile<D>>,
        position: u64,
        offset: Offset,
    ) -> Offset {
        // If the header still leads to the next batch, only this batch is corrupt.
        let end = segment.end();
        let mut walk = Walk::new(Arc::clone(file), position, end, true);
        if let Ok(Some(header)) = walk.peek()
            && header.base_offset == offset
        {
            walk.skip(&header);
            let continued = match walk.peek() {
                Ok(Some(next)) => next.base_offset == header.next_offset(),
                Ok(None) => true,
                Err(_) => false,
            };
            if continued {
                return header.next_offset();
            }
        }
        // Otherwise everything up to the next index entry is considered corrupt.
        let older = segment.load_older().unwrap_or_default();
        if let Some(next) = segment.entry_after(&older, position).filter(|e| e.offset > offset) {
            return next.offset;
        }
        let segments = self.shared.segments.load();
        let next = segments.iter().find(|other| other.base > segment.base);
        next.map_or_else(|| self.log_end_offset(), |next| next.base)
    }
}
