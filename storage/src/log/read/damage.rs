//! What a read does with damage: finds out how far it extends, and quarantines it.

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering},
};

use tidemark_protocol::Offset;

use super::{
    AttemptError, LogReader, ReadOutcome, Residency, quarantine,
    survey::{Known, Survey},
};
use crate::{
    disk::{Disk, DiskError},
    error::ReadError,
    index::IndexEntry,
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
    pub fn damage_cause(&self) -> Option<Arc<String>> {
        self.shared.damage_cause.load_full()
    }

    /// Whether a read that succeeded has quarantined other offsets since the last call. No caller
    /// got an error for that damage.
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

    /// Handles damage between the index entry `from` and the next one. The read fails if `wanted` is
    /// damaged, and is otherwise tried again, with an index that leads around the damage.
    pub(super) fn damage<T>(
        &self,
        segment: &Arc<Segment<D>>,
        file: &Arc<OpenFile<D>>,
        from: IndexEntry,
        wanted: Offset,
    ) -> Result<T, AttemptError> {
        self.sound_until(wanted)?;
        let found = self.survey(segment, file, from)?;
        self.sound_until(wanted)?;
        self.note_unreported(&found);
        Err(AttemptError::Changed)
    }

    /// For damage that a read has found without failing.
    pub(super) fn note_unreported(&self, found: &[Range<Offset>]) {
        if !found.is_empty() {
            self.shared.has_unreported_damage.store(true, Ordering::Release);
        }
    }

    /// Verifies each batch between the index entry `from` and the next one, and indexes those around
    /// the damaged ones. Returns the offsets that it has newly quarantined.
    pub(super) fn survey(
        &self,
        segment: &Arc<Segment<D>>,
        file: &Arc<OpenFile<D>>,
        from: IndexEntry,
    ) -> Result<Vec<Range<Offset>>, DiskError> {
        let until = segment.entry_after(&segment.load_older()?, from.position);
        // In this order, so that the history covers these offsets.
        let offsets = self.log_start_offset()..self.log_end_offset();
        let known = Known { from, until, offsets, epochs: &self.shared.epochs.load_full() };
        let mut walk = Walk::new(Arc::clone(file), from.position, segment.end(), true);
        let Survey { entries, damaged } = Survey::run(&mut walk, &known)?;
        let quarantined = self.quarantined();
        let is_new = |range: &Range<Offset>| {
            !range.is_empty()
                && !quarantined.iter().any(|it| it.start <= range.start && range.end <= it.end)
        };
        let live = damaged.into_iter().map(|it| it.start.max(known.offsets.start)..it.end);
        let added = live.filter(is_new).filter_map(|it| self.refuse(segment, it, cause(segment)));
        let added = added.collect();
        // After the quarantine, so that no reader passes damage that is not reported.
        segment.add_surveyed(&entries);
        Ok(added)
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
        let merged = self.refuse(segment, range, cause);
        Err(merged.map_or(AttemptError::Changed, |range| ReadError::Corrupt { range }.into()))
    }

    /// Returns the quarantined range that contains this one. `None`: the segment is no longer in the log.
    fn refuse(
        &self,
        segment: &Arc<Segment<D>>,
        range: Range<Offset>,
        cause: String,
    ) -> Option<Range<Offset>> {
        quarantine::add_if(&self.shared, range.clone(), || {
            let is_listed = self.is_listed(segment);
            // The cause is stored before the range is published, for concurrent readers.
            if is_listed {
                tracing::error!(?range, cause, "corrupt data on disk: quarantined, not served");
                self.shared.set_damage_cause(cause);
                segment.recent.keep_all();
            }
            is_listed
        })
    }
}
