//! A queue's reads of its partition's log. What may block or decompress runs off the network threads.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use tidemark_partitions::reads::{Read, Wanted};
use tidemark_protocol::{
    ErrorCode, Failure, Offset,
    batch::{Batch, BatchError, BatchHeader, Record},
    messages::{AcquiredRange, Isolation},
};
use tidemark_queue::scan::{Batches, Scan, ScanRequest};
use tidemark_storage::disk::FileSlice;
use tokio::sync::oneshot;

use super::Queue;

/// The pause after a read that has found nothing yet, as while records come from the bucket.
pub(super) const RETRY_MS: u64 = 100;
pub(super) const RETRY_AFTER_FAILURE_MS: u64 = 1_000;
/// [`records`] stops after about this many bytes.
const RECORDS_BYTES: usize = 1 << 20;

/// Reads about `max_bytes` of the whole batches within `offsets`, or else the one batch that holds the
/// first offset. The result is empty if that is not readable yet.
pub(super) async fn read(
    queue: &Queue,
    offsets: Range<Offset>,
    max_bytes: usize,
    isolation: Isolation,
) -> Result<(FileSlice, Batches), Failure> {
    let mut read = read_below(queue, offsets.clone(), max_bytes, isolation).await?;
    if read.bytes.is_empty() && offsets.end < Offset::MAX {
        read = read_below(queue, offsets.start..Offset::MAX, 1, isolation).await?;
    }
    let aborted = read.stable.map_or_default(|stable| stable.aborted);
    let batches =
        Batches::new(read.bytes.bytes().clone(), read.bytes.batch_headers().collect(), aborted);
    Ok((read.bytes, batches))
}

async fn read_below(
    queue: &Queue,
    Range { start: offset, end }: Range<Offset>,
    max_bytes: usize,
    isolation: Isolation,
) -> Result<Read, Failure> {
    let (node, view, leader_epoch) = (&queue.shared.node, &queue.view, Some(queue.leader_epoch));
    let wanted = Wanted { leader_epoch, offset, max_bytes, isolation };
    let mut read = Read::offsets(view, view.leader_epoch(leader_epoch)?, wanted)?;
    read.high_watermark = read.high_watermark.min(end);
    read.last_stable_offset = read.last_stable_offset.min(end);
    if read.load_hot(view, max_bytes, &node.metrics)? {
        return Ok(read);
    }
    let (node, view) = (Arc::clone(node), Arc::clone(view));
    detached(
        queue,
        async move { read.load(&node.cold_reads, &view, max_bytes, &node.metrics).await },
    )
    .await
}

/// Runs a scan, on this thread if it needs only headers.
pub(super) async fn scan(
    queue: &Queue,
    request: ScanRequest,
    batches: &Batches,
) -> Result<Scan, Failure> {
    let wall_ms = queue.shared.now().wall_ms;
    if !request.reads_records(batches) {
        return request.run(batches, wall_ms, 0).map_err(|error| damaged(&error));
    }
    let batches = batches.clone();
    decompress(queue, move |limit_bytes| request.run(&batches, wall_ms, limit_bytes)).await
}

/// A copy of a batch with only the records in these ascending ranges, if that is smaller and there is
/// memory for it.
pub(super) async fn subset(
    queue: &Queue,
    whole: Bytes,
    ranges: Vec<AcquiredRange>,
) -> Option<Bytes> {
    let node = Arc::clone(&queue.shared.node);
    let copy = move |limit_bytes| {
        let mut ranges = ranges.iter().peekable();
        let is_acquired = |offset| {
            while ranges.next_if(|range| range.end <= offset).is_some() {}
            ranges.peek().is_some_and(|range| range.start <= offset)
        };
        let subset =
            Batch::parse(&mut whole.clone()).ok()?.subset(limit_bytes, is_acquired).ok()?;
        let bytes = Some(subset.bytes()).filter(|bytes| bytes.len() < whole.len())?;
        Some(node.memory.conversion.try_lease(bytes.len())?.attach(bytes.clone()))
    };
    decompress(queue, move |limit_bytes| Ok(copy(limit_bytes))).await.ok().flatten()
}

/// Reads the records at the first of these ascending offsets, at least one. `None` stands for a deleted
/// one. `keep` copies what is needed of a record, and returns its size.
pub async fn records<T: Send + 'static>(
    queue: &Queue,
    offsets: &[Offset],
    keep: impl Fn(&Record) -> (T, usize) + Copy + Send + Sync + 'static,
) -> Result<Vec<Option<T>>, Failure> {
    let (mut all, mut room) = (Vec::new(), RECORDS_BYTES);
    while let left @ &[first, ..] = &offsets[all.len()..]
        && room > 0
    {
        if first < queue.view.log_start_offset() {
            all.push(None);
            continue;
        }
        let (_, batches) = read(queue, first_run(left), room, Isolation::ReadUncommitted).await?;
        let Some(end) = batches.headers.last().map(BatchHeader::next_offset) else {
            return if all.is_empty() { Err(not_readable(queue, first)) } else { Ok(all) };
        };
        let wanted = left[..left.partition_point(|offset| *offset < end)].to_vec();
        let work = move |limit_bytes| pick(&batches, &wanted, keep, room, limit_bytes);
        let (some, bytes) = decompress(queue, work).await?;
        all.extend(some);
        room = room.saturating_sub(bytes);
    }
    Ok(all)
}

/// Those of the ascending offsets at which the log has no record to deliver.
pub async fn absent(
    queue: &Queue,
    mut offsets: &[Offset],
    isolation: Isolation,
) -> Result<Vec<Offset>, Failure> {
    let mut absent = Vec::new();
    while let &[first, ..] = offsets {
        let (_, batches) = read(queue, first_run(offsets), RECORDS_BYTES, isolation).await?;
        let Scan { covered, found, .. } =
            scan(queue, ScanRequest::offsets_from(first), &batches).await?;
        if covered.is_empty() {
            return Err(not_readable(queue, first));
        }
        let is_absent = |offset: &&Offset| {
            let next = found.get(found.partition_point(|it| it.offsets.end <= **offset));
            next.is_none_or(|it| it.offsets.start > **offset)
        };
        let (scanned, rest) = offsets.split_at(offsets.partition_point(|it| *it < covered.end));
        absent.extend(scanned.iter().filter(is_absent));
        offsets = rest;
    }
    Ok(absent)
}

/// The consecutive offsets with which a list begins. It must not be empty.
fn first_run(offsets: &[Offset]) -> Range<Offset> {
    let first = offsets[0];
    first..first + offsets.iter().zip(first..).take_while(|(one, next)| *one == next).count() as u64
}

fn not_readable(queue: &Queue, offset: Offset) -> Failure {
    let message = format!("offset {offset} of {} is not readable yet", queue.view.name());
    Failure::new(ErrorCode::NotReady, message)
}

/// The wanted records of some batches, until they have `room` bytes, and their size.
fn pick<T>(
    batches: &Batches,
    wanted: &[Offset],
    keep: impl Fn(&Record) -> (T, usize),
    room: usize,
    limit_bytes: usize,
) -> Result<(Vec<Option<T>>, usize), BatchError> {
    let (mut picked, mut bytes) = (Vec::new(), 0);
    for (_, position) in batches.iter() {
        for record in
            Batch::parse(&mut batches.bytes.slice(position))?.iter_records_within(limit_bytes)?
        {
            let record = record?;
            let Ok(index) = wanted.binary_search(&record.offset) else { continue };
            let (kept, its_bytes) = keep(&record);
            picked.resize_with(index, || None);
            picked.push(Some(kept));
            bytes += its_bytes;
            if bytes >= room {
                return Ok((picked, bytes));
            }
        }
    }
    picked.resize_with(wanted.len(), || None);
    Ok((picked, bytes))
}

/// Runs `work` with a limit on what a batch may decompress to, and again with more memory if that is too
/// low.
async fn decompress<T: Send + 'static>(
    queue: &Queue,
    work: impl Fn(usize) -> Result<T, BatchError> + Send + Sync + 'static,
) -> Result<T, Failure> {
    let (node, work) = (Arc::clone(&queue.shared.node), Arc::new(work));
    let both = async move {
        let (first, limit_bytes) = (Arc::clone(&work), node.memory.inline_decompression_bytes());
        let outcome = match node.cold_reads.run(move || first(limit_bytes)).await? {
            Err(error) if error.exceeds_decompression_limit() => {
                node.memory.decompress(&node.tasks, move || work(usize::MAX)).await?
            }
            outcome => outcome,
        };
        outcome.map_err(|error| damaged(&error))
    };
    detached(queue, both).await
}

/// Runs `work` in a task of its own: a stalled connection does not poll its requests, and would hold on
/// to a thread of the pool once that is granted.
async fn detached<T: Send + 'static>(
    queue: &Queue,
    work: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> Result<T, Failure> {
    let (sender, outcome) = oneshot::channel();
    queue.shared.spawn("queue-read", async move { drop(sender.send(work.await)) });
    outcome.await.map_err(|_stopped| Failure::new(ErrorCode::NotReady, "the broker is stopping"))?
}

fn damaged(error: &BatchError) -> Failure {
    Failure::new(ErrorCode::CorruptData, format!("a stored batch is malformed: {error}"))
}

/// Shows a failed read as the reason of a stall, unless the leadership has ended.
pub fn report(queue: &Arc<Queue>, failure: &Failure) {
    if queue.is_usable() {
        queue.report("unreadable", format!("records cannot be read: {}", failure.message));
    }
}
