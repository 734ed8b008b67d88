//! Batches of a log as slices of their files, which stay readable when the log deletes or compacts
//! those files. They take no memory, but keep the disk space in use.

use std::{collections::VecDeque, ops::Range};

use tidemark_protocol::{Failure, Offset, messages::AbortedRecords};
use tidemark_runtime::metrics::Metrics;
use tidemark_storage::{ReadError, ReadOutcome, Residency, disk::FileSlice};

use crate::{
    reads::{aborted_in, read_failure},
    view::PartitionView,
};

#[derive(Clone, Debug, Default)]
pub struct Extract {
    /// In order. There may be gaps between them.
    parts: VecDeque<Part>,
    /// The end of the last batch before which, or in which, compaction has removed records.
    pub holes_end: Offset,
}

#[derive(Clone, Debug)]
pub struct Part {
    pub offsets: Range<Offset>,
    pub bytes: FileSlice,
    pub aborted: Vec<AbortedRecords>,
}

impl Extract {
    /// Reads decided batches, in parts of about `part_bytes`, until `is_enough` holds for the next
    /// offset and the size so far. It ends early at records that were deleted. Blocks on the disk.
    pub fn read(
        view: &PartitionView,
        Range { start: mut from, end }: Range<Offset>,
        part_bytes: usize,
        is_enough: impl Fn(Offset, usize) -> bool,
        metrics: &Metrics,
    ) -> Result<Self, Failure> {
        let (mut extract, mut size) = (Self::default(), 0);
        while from < end && !is_enough(from, size) {
            let version = view.aborted_version();
            let (bytes, next) =
                match view.reader.slice_records(from, end, part_bytes, Residency::Any) {
                    Ok(ReadOutcome::Batches { bytes, next_offset }) if !bytes.is_empty() => {
                        (bytes, next_offset)
                    }
                    Ok(_) | Err(ReadError::OutOfRange { .. }) => break,
                    Err(error) => return Err(read_failure(view, from, error, metrics)),
                };
            view.require_outcomes(from..next)?;
            let aborted = aborted_in(view, from..next);
            if view.aborted_version() != version {
                continue;
            }
            if from < view.reader.log_start_offset() {
                // The aborted transactions among them may be forgotten already.
                break;
            }
            let mut expected = from;
            for header in bytes.batch_headers() {
                let end = header.next_offset();
                if header.base_offset > expected
                    || header.base_offset + u64::from(header.record_count) < end
                {
                    extract.holes_end = end;
                }
                expected = end;
            }
            size += bytes.len();
            extract.parts.push_back(Part { offsets: from..next, bytes, aborted });
            from = next;
        }
        Ok(extract)
    }

    pub fn end(&self) -> Option<Offset> {
        self.parts.back().map(|last| last.offsets.end)
    }

    pub fn part_count(&self) -> usize {
        self.parts.len()
    }

    /// The parts from the first one that ends after `offset`.
    pub fn parts_from(&self, offset: Offset) -> impl Iterator<Item = &Part> {
        self.parts.range(self.parts.partition_point(|part| part.offsets.end <= offset)..)
    }

    /// The consecutive parts from the one that holds `offset`, with about `bytes_max`.
    #[must_use]
    pub fn run_from(&self, offset: Offset, bytes_max: usize) -> Self {
        let (mut next, mut size) = (offset, 0);
        let continues = |part: &&Part| {
            let fits = size == 0 || size + part.bytes.len() <= bytes_max;
            let follows = part.offsets.start <= next;
            (next, size) = (part.offsets.end, size + part.bytes.len());
            fits && follows
        };
        let parts = self.parts_from(offset).take_while(continues).cloned().collect();
        Self { parts, holes_end: self.holes_end }
    }

    /// Adds those parts that go beyond its end.
    pub fn append(&mut self, later: Self) {
        let end = self.end().unwrap_or(0);
        self.parts.extend(later.parts.into_iter().filter(|part| part.offsets.end > end));
    }

    pub fn forget_below(&mut self, offset: Offset) {
        self.parts.drain(..self.parts.partition_point(|part| part.offsets.end <= offset));
    }
}
