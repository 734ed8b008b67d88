//! Reads the batches of acquired records for a response.
//!
//! It runs outside the queue's lock, so fetches of one partition read in parallel. Batches are sent as they
//! are stored, unless a fetch has acquired only a small part of a large one.

use std::{collections::VecDeque, ops::Range, sync::Arc};

use tidemark_protocol::{
    ErrorCode, Failure, Offset,
    batch::BatchHeader,
    messages::{AcquiredRange, Isolation},
};
use tidemark_queue::{
    Demand,
    scan::{Batches, Scan, ScanRequest},
};
use tidemark_storage::disk::FileSlice;

use super::{Queue, log};

/// Of a larger batch, only the acquired records are sent if they are less than a quarter. Otherwise a
/// batch of 1 MiB that is taken one record at a time would be sent a thousand times.
const WHOLE_BATCH_BYTES_MAX: usize = 16 << 10;
/// Most bytes that a fetch reads of one partition, however little of them is sent. The last read may exceed it.
const READ_BYTES_MAX: usize = 32 << 20;

/// How to read what a fetch has acquired.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub demand: Demand,
    pub isolation: Isolation,
    /// The first batch of a response may exceed it.
    pub max_bytes: usize,
    /// Whether to acquire the rest of the last batch too.
    pub completes_batch: bool,
}

/// The records of one partition in a response.
#[derive(Debug)]
pub struct Delivery {
    pub queue: Arc<Queue>,
    /// In ascending order. Every offset has a record in `batches`.
    pub ranges: Vec<AcquiredRange>,
    pub batches: Vec<FileSlice>,
    pub bytes: usize,
    read_bytes: usize,
}

impl Delivery {
    /// Reads as many of the records as fit. The others are unlocked, and do not count as delivered.
    pub async fn read(queue: Arc<Queue>, acquired: Vec<AcquiredRange>, how: Reading) -> Self {
        let (ranges, batches) = (Vec::new(), Vec::new());
        let mut delivery = Self { queue, ranges, batches, bytes: 0, read_bytes: 0 };
        let mut left = VecDeque::from(acquired);
        while let Some(first) = left.front().map(AcquiredRange::offsets) {
            let pause_ms = match delivery.read_next(&mut left, how).await {
                Ok(Progress::Read) => continue,
                Ok(Progress::Full) => break,
                Ok(Progress::Unreadable) => log::RETRY_MS,
                Err(failure) if failure.code == ErrorCode::OffsetOutOfRange => 0,
                Err(failure) => {
                    log::report(&delivery.queue, &failure);
                    log::RETRY_AFTER_FAILURE_MS
                }
            };
            left.pop_front();
            // A closed queue has no locks.
            drop(delivery.queue.step(|machine, now| {
                let due_ms = now.wall_ms.saturating_add_unsigned(pause_ms);
                machine.give_back(how.demand.holder, first, Some(due_ms));
            }));
        }
        if !left.is_empty() {
            give_back(&delivery.queue, how.demand, left);
        }
        delivery
    }

    pub fn records(&self) -> u64 {
        self.ranges.iter().map(|range| range.end - range.start).sum()
    }

    /// Unlocks the records, because they will not be sent.
    pub fn give_back(self, demand: Demand) {
        give_back(&self.queue, demand, self.ranges);
    }

    /// Reads the batches of the first records of `left`, and moves those to the delivery.
    async fn read_next(
        &mut self,
        left: &mut VecDeque<AcquiredRange>,
        how: Reading,
    ) -> Result<Progress, Failure> {
        let (start, room) = (left[0].start, how.max_bytes.saturating_sub(self.bytes));
        let may_exceed = how.demand.is_first && self.bytes == 0;
        if (room == 0 && !may_exceed) || self.read_bytes >= READ_BYTES_MAX {
            return Ok(Progress::Full);
        }
        let adjacent =
            |end, range: &AcquiredRange| (range.start == end).then_some(range.end).ok_or(end);
        let (Ok(run_end) | Err(run_end)) = left.iter().try_fold(start, adjacent);
        let (slice, batches) =
            log::read(&self.queue, start..run_end, room.max(1), how.isolation).await?;
        if slice.len() > room && !may_exceed {
            return Ok(Progress::Full);
        }
        let scan = log::scan(&self.queue, ScanRequest::offsets_from(start), &batches).await?;
        if scan.is_empty() {
            return Ok(Progress::Unreadable);
        }
        let acquired_end = left[left.len() - 1].end;
        if how.completes_batch && acquired_end < scan.covered.end {
            let rest = acquired_end..scan.covered.end;
            left.extend(
                self.queue.step(|machine, now| machine.acquire_rest(now, how.demand, rest))?,
            );
        }
        let (found, missing) = take_covered(left, &scan);
        if !missing.is_empty() {
            self.queue.step(|machine, _| {
                for offsets in missing {
                    machine.not_found(how.demand.holder, offsets);
                }
            })?;
        }
        self.read_bytes += slice.len();
        self.add_batches(slice, &batches, &found).await;
        for range in found {
            match self.ranges.last_mut() {
                Some(last)
                    if (last.end, last.delivery_count) == (range.start, range.delivery_count) =>
                {
                    last.end = range.end;
                }
                _ => self.ranges.push(range),
            }
        }
        Ok(Progress::Read)
    }

    async fn add_batches(&mut self, slice: FileSlice, batches: &Batches, ranges: &[AcquiredRange]) {
        let is_sent_whole = |header: &BatchHeader| match acquired_in(header, ranges) {
            0 => false,
            count => {
                header.batch_bytes <= WHOLE_BATCH_BYTES_MAX
                    || 4 * count >= header.record_count.into()
            }
        };
        if batches.headers.iter().all(is_sent_whole) {
            return self.push(slice);
        }
        for (header, position) in batches.iter() {
            let whole = batches.bytes.slice(position);
            if is_sent_whole(header) {
                self.push(whole.into());
            } else if acquired_in(header, ranges) > 0 {
                let ranges = overlapping(header, ranges).to_vec();
                let subset = log::subset(&self.queue, whole.clone(), ranges).await;
                self.push(subset.unwrap_or(whole).into());
            }
        }
    }

    fn push(&mut self, batches: FileSlice) {
        self.bytes += batches.len();
        self.batches.push(batches);
    }
}

enum Progress {
    Read,
    /// The next batch does not fit the response.
    Full,
    /// The first records cannot be read yet.
    Unreadable,
}

fn give_back(queue: &Arc<Queue>, demand: Demand, ranges: impl IntoIterator<Item = AcquiredRange>) {
    // A closed queue has no locks.
    drop(queue.step(|machine, _| {
        ranges
            .into_iter()
            .for_each(|range| machine.give_back(demand.holder, range.offsets(), None));
    }));
}

/// The ranges that have offsets in a batch.
fn overlapping<'a>(header: &BatchHeader, ranges: &'a [AcquiredRange]) -> &'a [AcquiredRange] {
    let from_first = &ranges[ranges.partition_point(|range| range.end <= header.base_offset)..];
    &from_first[..from_first.partition_point(|range| range.start < header.next_offset())]
}

/// The number of acquired offsets in a batch.
fn acquired_in(header: &BatchHeader, ranges: &[AcquiredRange]) -> u64 {
    let (start, end) = (header.base_offset, header.next_offset());
    overlapping(header, ranges).iter().map(|it| it.end.min(end) - it.start.max(start)).sum()
}

/// Removes the offsets that a scan covers from the front of `left`. Returns those that have a record, and
/// those that have none any more.
fn take_covered(
    left: &mut VecDeque<AcquiredRange>,
    scan: &Scan,
) -> (Vec<AcquiredRange>, Vec<Range<Offset>>) {
    let (mut present, mut missing) = (Vec::new(), Vec::new());
    while let Some(range) = left.pop_front_if(|range| range.start < scan.covered.end) {
        let (mut at, end) = (range.start, range.end.min(scan.covered.end));
        if end < range.end {
            left.push_front(AcquiredRange::new(end..range.end, range.delivery_count));
        }
        let from_first = &scan.found[scan.found.partition_point(|it| it.offsets.end <= at)..];
        for found in from_first.iter().take_while(|found| found.offsets.start < end) {
            let offsets = found.offsets.start.max(at)..found.offsets.end.min(end);
            missing.push(at..offsets.start);
            at = offsets.end;
            present.push(AcquiredRange::new(offsets, range.delivery_count));
        }
        missing.push(at..end);
    }
    missing.retain(|offsets| !offsets.is_empty());
    (present, missing)
}
