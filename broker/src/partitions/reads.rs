//! Reads for consumers and followers. They do not visit the shard: data in memory is sliced on the
//! caller's task, and other data goes through a bounded pool of blocking threads, so that a reader
//! of old data delays no other request.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset,
    batch::BatchHeader,
    messages::{AbortedRecords, Isolation, StablePart},
};
use tidemark_storage::{
    ReadError, ReadOutcome, Residency,
    disk::{FileSlice, Tally},
};
use tokio::sync::Semaphore;

use crate::{
    disk::Reader,
    metrics::{Flow, Metrics, Protocol, disk::Tier},
    partitions::view::{PartitionView, unknown_partition},
};

/// The result of a read in one partition.
#[derive(Debug)]
pub(crate) struct Read {
    /// Whole batches. Empty when there is nothing to read yet.
    pub(crate) bytes: FileSlice,
    pub(crate) next_offset: Offset,
    /// As it was before the read.
    pub(crate) high_watermark: Offset,
    pub(crate) log_start_offset: Offset,
    pub(crate) leader_epoch: LeaderEpoch,
    /// For consumers of committed transactions only.
    pub(crate) stable: Option<StablePart>,
}

/// What to read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    /// The leader epoch that the reader expects; `None` skips the check.
    pub(crate) leader_epoch: Option<LeaderEpoch>,
    pub(crate) offset: Offset,
    pub(crate) max_bytes: usize,
    pub(crate) isolation: Isolation,
}

/// The pool for reads that may wait for the disk.
#[derive(Debug)]
pub(crate) struct ColdReads {
    /// `None`: reads run on the caller's thread.
    threads: Option<Arc<Semaphore>>,
}

impl ColdReads {
    /// Runs at most `threads` reads at the same time. Others wait in order.
    pub(crate) fn new(threads: u32) -> Self {
        Self { threads: Some(Arc::new(Semaphore::new(threads as usize))) }
    }

    /// Runs reads on the caller's thread, for the simulator, whose disk answers at once.
    pub(crate) fn inline() -> Self {
        Self { threads: None }
    }

    /// Runs `read` where it may block. Once begun, it runs to its end and counts until then, even
    /// if its caller gives up.
    pub(crate) async fn run<T, F>(&self, read: F) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let Some(threads) = &self.threads else { return Ok(read()) };
        let permit = Arc::clone(threads).acquire_owned().await;
        let counted = move || {
            let _permit = permit;
            read()
        };
        tokio::task::spawn_blocking(counted)
            .await
            .map_err(|_aborted| Failure::new(ErrorCode::NotReady, "the broker is stopping"))
    }
}

/// Reads whole committed batches, from the one that holds `offset`: about `max_bytes`, at least one
/// batch.
pub(crate) async fn read(
    pool: &ColdReads,
    view: &Arc<PartitionView>,
    wanted: Wanted,
    metrics: &Metrics,
) -> Result<Read, Failure> {
    read_replica(pool, view, view.leader_epoch(wanted.leader_epoch)?, wanted, metrics).await
}

/// Like [`read`], also on a follower: as far as it knows that records are committed.
pub(crate) async fn read_replica(
    pool: &ColdReads,
    view: &Arc<PartitionView>,
    leader_epoch: LeaderEpoch,
    wanted: Wanted,
    metrics: &Metrics,
) -> Result<Read, Failure> {
    let Wanted { offset, max_bytes, isolation, .. } = wanted;
    // Read before the high watermark, so that it is never above it.
    let last_stable_offset = view.last_stable_offset();
    let high_watermark = view.high_watermark();
    let log_start_offset = view.reader.log_start_offset();
    let (end, mut stable) = match isolation {
        Isolation::ReadUncommitted => (high_watermark, None),
        Isolation::ReadCommitted => {
            (last_stable_offset, Some(StablePart { last_stable_offset, aborted: Vec::new() }))
        }
    };
    let ends = (high_watermark, log_start_offset);
    if offset > end {
        if offset > view.reader.log_end_offset() {
            return Err(out_of_range(view, offset, high_watermark));
        }
        // The record exists or will exist, but is not committed yet. A consumer that read this far
        // under an earlier leader must wait, and not be told that its offset is out of range.
        return Ok(Read::new((FileSlice::default(), offset), ends, leader_epoch, stable));
    }
    loop {
        let version = view.aborted_version();
        let (bytes, next_offset) =
            read_batches(pool, view, Reader::slice_records, offset..end, max_bytes, metrics)
                .await?;
        if let Some(stable) = &mut stable {
            stable.aborted = aborted(view, &bytes, offset, next_offset);
            if view.aborted_version() != version {
                // Compaction or retention has replaced what was read, and the list may lack
                // transactions that have records in it.
                continue;
            }
        }
        return Ok(Read::new((bytes, next_offset), ends, leader_epoch, stable));
    }
}

impl Read {
    fn new(
        (bytes, next_offset): (FileSlice, Offset),
        (high_watermark, log_start_offset): (Offset, Offset),
        leader_epoch: LeaderEpoch,
        stable: Option<StablePart>,
    ) -> Self {
        Self { bytes, next_offset, high_watermark, log_start_offset, leader_epoch, stable }
    }

    /// With a copy of the bytes, unless they are committed.
    pub(crate) fn lasting(mut self) -> Result<Self, Failure> {
        if self.next_offset > self.high_watermark {
            let mut copy = vec![0; self.bytes.len()];
            self.bytes.copy_front(&mut copy).map_err(|error| {
                Failure::new(ErrorCode::StorageFailed, format!("the log cannot be read: {error}"))
            })?;
            self.bytes = Bytes::from(copy).into();
        }
        Ok(self)
    }
}

/// Aborted transactions with records in the read, from the start of its first batch on.
fn aborted(
    view: &PartitionView,
    bytes: &[u8],
    offset: Offset,
    next_offset: Offset,
) -> Vec<AbortedRecords> {
    let Ok(first) = BatchHeader::parse(bytes) else { return Vec::new() };
    let aborted = view.aborted(first.base_offset.min(offset)..next_offset);
    let shown = aborted.into_iter().map(|one| AbortedRecords {
        producer_id: one.producer_id,
        first_offset: one.first_offset,
        last_offset: one.last_offset,
    });
    shown.collect()
}

/// Reads whole batches for a follower, from the one that holds `offset` to the log end, committed
/// or not: about `max_bytes`, at least one batch if there is any.
///
/// Uncommitted records may be truncated and overwritten as soon as this broker stops leading. So
/// `secure` copies them or takes their checksum, and its result is returned only if the leadership
/// was still the same afterwards.
pub(crate) async fn read_to_log_end<T>(
    pool: &ColdReads,
    view: &Arc<PartitionView>,
    leader_epoch: LeaderEpoch,
    (offset, max_bytes): (Offset, usize),
    metrics: &Metrics,
    secure: impl FnOnce(Read) -> Result<T, Failure>,
) -> Result<T, Failure> {
    view.leader_epoch(Some(leader_epoch))?;
    let ends = (view.high_watermark(), view.reader.log_start_offset());
    let log_end = view.reader.log_end_offset();
    let found =
        read_batches(pool, view, Reader::slice, offset..log_end, max_bytes, metrics).await?;
    let secured = secure(Read::new(found, ends, leader_epoch, None));
    view.leader_epoch(Some(leader_epoch))?;
    secured
}

/// Like [`read_to_log_end`], with bytes that never change.
pub(crate) async fn read_for_replica(
    pool: &ColdReads,
    view: &Arc<PartitionView>,
    leader_epoch: LeaderEpoch,
    offset: Offset,
    max_bytes: usize,
    metrics: &Metrics,
) -> Result<Read, Failure> {
    read_to_log_end(pool, view, leader_epoch, (offset, max_bytes), metrics, Read::lasting).await
}

/// [`Reader::slice`] or [`Reader::slice_records`].
type ReadLog =
    fn(&Reader, Offset, Offset, usize, Residency) -> Result<ReadOutcome<FileSlice>, ReadError>;

/// Reads whole batches in a range of offsets, on the caller's task if they are in memory.
async fn read_batches(
    pool: &ColdReads,
    view: &Arc<PartitionView>,
    read: ReadLog,
    range: Range<Offset>,
    max_bytes: usize,
    metrics: &Metrics,
) -> Result<(FileSlice, Offset), Failure> {
    let Range { start: offset, end } = range;
    let mut tier = Tier::Hot;
    let mut outcome = read(&view.reader, offset, end, max_bytes, Residency::Hot);
    if let Ok(ReadOutcome::Cold) = outcome {
        tier = Tier::Cold;
        let reader = view.reader.clone();
        let read_cold = move || read(&reader, offset, end, max_bytes, Residency::Any);
        outcome = pool.run(read_cold).await?;
    }
    match outcome {
        Ok(ReadOutcome::Batches { bytes, next_offset }) => {
            metrics.disk().read(tier, bytes.len() as u64);
            Ok((bytes, next_offset))
        }
        Ok(ReadOutcome::Cold) => {
            Err(Failure::new(ErrorCode::Internal, "storage answered cold to a read that may wait"))
        }
        Err(error) => Err(read_failure(view, offset, error, metrics)),
    }
}

/// The error for a failed read, with a message.
pub(crate) fn read_failure(
    view: &PartitionView,
    offset: Offset,
    error: ReadError,
    metrics: &Metrics,
) -> Failure {
    match error {
        _ if view.is_deleted() => unknown_partition(view.id),
        ReadError::OutOfRange { offset, .. } => out_of_range(view, offset, view.high_watermark()),
        ReadError::Corrupt { range } => {
            metrics.disk().checksum_failed();
            let message = format!(
                "offsets {} to {} of {} are damaged on disk and will not be served; reading can go on at {}",
                range.start,
                range.end,
                view.name(),
                range.end
            );
            Failure::new(ErrorCode::CorruptData, message)
        }
        ReadError::Disk(error) => {
            let name = view.name();
            tracing::error!(partition = %name, offset, %error, "read failed");
            Failure::new(ErrorCode::StorageFailed, format!("reading {name} at {offset}: {error}"))
        }
    }
}

fn out_of_range(view: &PartitionView, offset: Offset, high_watermark: Offset) -> Failure {
    let message = format!(
        "{} has offsets {} to {high_watermark}, not {offset}",
        view.name(),
        view.reader.log_start_offset()
    );
    Failure::new(ErrorCode::OffsetOutOfRange, message)
}

/// Counts batches that are sent to a consumer.
pub(crate) fn count(view: &PartitionView, bytes: &FileSlice, protocol: Protocol) {
    let Tally { batches, records } = bytes.tally();
    let flow = Flow { batches: batches.into(), records: records.into(), bytes: bytes.len() as u64 };
    view.metrics.consumed(protocol, flow);
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    #[tokio::test]
    async fn a_read_that_nobody_waits_for_any_more_still_counts() {
        let pool = ColdReads::new(1);
        let (release, released) = mpsc::channel::<()>();
        let given_up = pool.run(move || released.recv());
        assert!(tokio::time::timeout(Duration::from_millis(10), given_up).await.is_err());
        let next = pool.run(|| ());
        tokio::pin!(next);
        let early = tokio::time::timeout(Duration::from_millis(50), next.as_mut()).await;
        assert!(early.is_err(), "two reads run at the same time");
        drop(release);
        next.await.unwrap();
    }
}
