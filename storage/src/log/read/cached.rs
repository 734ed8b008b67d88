//! Reads from the write cache. They need no system call and no verification.

use super::{LogReader, ReadOutcome, ReadRequest};
use crate::{
    disk::{Disk, FileSlice},
    error::ReadError,
};

/// A larger read from the segment is not copied to join it with the cached batches.
const JOINED_BYTES_MAX: usize = 256 << 10;

impl<D: Disk> LogReader<D> {
    /// `None` if a segment has the requested offset.
    pub(super) fn read_cached(
        &self,
        request: ReadRequest,
    ) -> Result<Option<ReadOutcome<FileSlice>>, ReadError> {
        if !self.shared.cache.may_have(request.offset) {
            return Ok(None);
        }
        let upper_bound = self.sound_until(request.offset)?.min(request.upper_bound);
        Ok(self.join(&FileSlice::default(), ReadRequest { upper_bound, ..request }))
    }

    /// Adds the cached batches to a read that has reached the end of the written ones. A fetch that
    /// waits for a minimum size would otherwise not see them.
    pub(super) fn continue_in_cache(
        &self,
        outcome: ReadOutcome<FileSlice>,
        request: ReadRequest,
    ) -> ReadOutcome<FileSlice> {
        let ReadOutcome::Batches { bytes, next_offset } = &outcome else { return outcome };
        if !(1..=JOINED_BYTES_MAX).contains(&bytes.len())
            || !self.shared.cache.may_have(*next_offset)
        {
            return outcome;
        }
        self.join(bytes, ReadRequest { offset: *next_offset, ..request }).unwrap_or(outcome)
    }

    fn join(&self, front: &FileSlice, request: ReadRequest) -> Option<ReadOutcome<FileSlice>> {
        let (cache, memory) = (&self.shared.cache, &self.shared.files.write_cache);
        let ReadRequest { offset, upper_bound, max_bytes, .. } = request;
        let (bytes, next_offset) = cache.read(front, offset, upper_bound, max_bytes, memory)?;
        Some(ReadOutcome::Batches { bytes, next_offset })
    }
}
