//! Reads for consumers and followers. They bypass the shard. Data in memory is sliced on the
//! caller's task, and cold data is read by a bounded pool of blocking threads, so that a lagging
//! reader delays no other request.

mod barriers;
mod fetch_set;
pub mod in_sync;

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset,
    batch::BatchHeader,
    messages::{AbortedRecords, Isolation, StablePart},
};
use tidemark_runtime::{
    disk::Reader,
    metrics::{Flow, Metrics, Protocol, disk::Tier},
};
use tidemark_storage::{
    ReadError, ReadOutcome, Residency,
    disk::{FileSlice, Tally},
};
use tokio::sync::Semaphore;

pub use self::{
    barriers::Barriers,
    fetch_set::{FetchSet, Slot},
};
use crate::view::{PartitionView, unknown_partition};

/// The result of a read in one partition.
#[derive(Clone, Debug)]
pub struct Read {
    /// Whole batches. Empty when there is nothing to read yet.
    pub bytes: FileSlice,
    pub next_offset: Offset,
    /// This offset and the next two are loaded before the records are read.
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_start_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    /// Only for `ReadCommitted`.
    pub stable: Option<StablePart>,
    pub barriers: Barriers,
}

/// What to read.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    /// The leader epoch that the reader expects; `None` skips the check.
    pub leader_epoch: Option<LeaderEpoch>,
    pub offset: Offset,
    pub max_bytes: usize,
    pub isolation: Isolation,
}

/// A read that may pass the high watermark.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaRead {
    pub leader_epoch: LeaderEpoch,
    pub offset: Offset,
    pub max_bytes: usize,
}

/// The pool for reads that may wait for the disk.
#[derive(Debug)]
pub struct ColdReads {
    /// `None`: reads run on the caller's thread.
    threads: Option<Arc<Semaphore>>,
}

impl ColdReads {
    /// Runs at most `threads` reads at the same time. Others wait in order.
    pub fn new(threads: u32) -> Self {
        Self { threads: Some(Arc::new(Semaphore::new(threads as usize))) }
    }

    /// Runs reads on the caller's thread, for the simulator, whose disk never blocks.
    #[cfg(feature = "simulation")]
    pub fn inline() -> Self {
        Self { threads: None }
    }

    /// Runs `read` where it may block. Once started, it occupies its thread until it returns, even
    /// if the caller is cancelled.
    pub async fn run<T, F>(&self, read: F) -> Result<T, Failure>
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
pub async fn read(
    pool: &ColdReads,
    view: &Arc<PartitionView>,
    wanted: Wanted,
    metrics: &Metrics,
) -> Result<Read, Failure> {
    let read = Read::offsets(view, view.leader_epoch(wanted.leader_epoch)?, wanted)?;
    read.load(pool, view, wanted.max_bytes, metrics).await
}

impl Read {
    /// The offsets of a partition, without records, after checking that the wanted offset is in
    /// range. It does not check leadership, so it also works on a follower.
    pub fn offsets(
        view: &PartitionView,
        leader_epoch: LeaderEpoch,
        Wanted { offset, isolation, .. }: Wanted,
    ) -> Result<Self, Failure> {
        let mut read = Self::empty(view, leader_epoch, offset);
        view.require_imported(read.high_watermark)?;
        read.log_start_offset = view.log_start_offset();
        // An offset between the high watermark and the log end is valid: a consumer may have read
        // that far under an earlier leader, and has to wait.
        if offset < read.log_start_offset || offset > view.reader.log_end_offset() {
            return Err(out_of_range(view, offset, read.high_watermark));
        }
        if isolation == Isolation::ReadCommitted {
            let last_stable_offset = read.last_stable_offset;
            read.stable = Some(StablePart { last_stable_offset, aborted: Vec::new() });
        }
        Ok(read)
    }

    fn empty(view: &PartitionView, leader_epoch: LeaderEpoch, offset: Offset) -> Self {
        // The last stable offset is loaded first, so that it is never above the high watermark.
        let last_stable_offset = view.last_stable_offset();
        Self {
            bytes: FileSlice::default(),
            next_offset: offset,
            high_watermark: view.high_watermark(),
            last_stable_offset,
            log_start_offset: view.reader.log_start_offset(),
            leader_epoch,
            stable: None,
            barriers: Barriers::Stored,
        }
    }

    /// The offsets that the consumer may read and has not read.
    pub fn unread(&self) -> Range<Offset> {
        let is_committed = self.stable.is_some();
        self.next_offset..if is_committed { self.last_stable_offset } else { self.high_watermark }
    }

    /// Adds the records to the result of [`Self::offsets`] if that cannot block. Returns `false` if
    /// the caller has to use [`Self::load`].
    pub fn load_hot(
        &mut self,
        view: &Arc<PartitionView>,
        max_bytes: usize,
        metrics: &Metrics,
    ) -> Result<bool, Failure> {
        let Range { start, end } = self.unread();
        if start >= end {
            return Ok(true);
        }
        if view.is_read_remotely(start) {
            return self.load_remote(view, max_bytes, metrics);
        }
        let version = view.aborted_version();
        match view.reader.slice_records(start, end, max_bytes, Residency::Hot) {
            Ok(ReadOutcome::Batches { bytes, next_offset }) => {
                metrics.disk().read(Tier::Hot, bytes.len() as u64);
                Ok(self.fill(view, Batches { bytes, next_offset }, version)?
                    && self.hide_barriers())
            }
            Ok(ReadOutcome::Cold) => Ok(false),
            Err(_) if view.is_remote(start) => self.load_remote(view, max_bytes, metrics),
            Err(error) => Err(read_failure(view, start, error, metrics)),
        }
    }

    /// Adds the records to the result of [`Self::offsets`], from the disk if necessary.
    pub async fn load(
        mut self,
        pool: &ColdReads,
        view: &Arc<PartitionView>,
        max_bytes: usize,
        metrics: &Metrics,
    ) -> Result<Self, Failure> {
        while !self.unread().is_empty() {
            let version = view.aborted_version();
            let range = self.unread();
            let batches =
                read_batches(pool, view, Reader::slice_records, range, max_bytes, metrics).await;
            if view.is_read_remotely(self.next_offset) {
                if self.load_remote(view, max_bytes, metrics)? {
                    break;
                }
                continue;
            }
            if self.fill(view, batches?, version)? && self.hide_barriers() {
                break;
            }
        }
        Ok(self)
    }

    /// Adds records from the bucket, or none while they are being downloaded. Returns `false` if the
    /// read has to go on.
    fn load_remote(
        &mut self,
        view: &Arc<PartitionView>,
        max_bytes: usize,
        metrics: &Metrics,
    ) -> Result<bool, Failure> {
        let Some(batches) = view.read_remote(self.unread(), max_bytes)? else { return Ok(true) };
        metrics.bucket().read(batches.bytes.len());
        (self.bytes, self.next_offset) = (batches.bytes.into(), batches.next_offset);
        if let Some(stable) = &mut self.stable {
            stable.aborted = batches.aborted;
        }
        Ok(self.hide_barriers())
    }

    /// Reports that the log ends at `offset`, where the read began, if it has found only artefacts that
    /// the consumer does not get. kafka-go takes an empty response below the end for a broken one.
    pub fn end_before_omitted_barrier(&mut self, offset: Offset) {
        let has_passed = offset < self.next_offset && self.next_offset == self.high_watermark;
        if self.barriers == Barriers::Omitted && self.bytes.is_empty() && has_passed {
            (self.high_watermark, self.last_stable_offset) = (offset, offset);
            self.stable = None;
        }
    }

    /// Returns `false` if nothing is left of the batches, and the read has to go on after them.
    fn hide_barriers(&mut self) -> bool {
        let was_empty = self.bytes.is_empty();
        let is_at_end = self.unread().is_empty();
        self.barriers.hide(&mut self.bytes, is_at_end);
        was_empty || is_at_end || !self.bytes.is_empty()
    }

    /// Adds batches and their aborted transactions. Returns `false` if compaction or retention has
    /// pruned that list since `aborted_version`: it may then be incomplete for these batches.
    fn fill(
        &mut self,
        view: &PartitionView,
        batches: Batches,
        aborted_version: u64,
    ) -> Result<bool, Failure> {
        if let Some(stable) = &mut self.stable {
            view.require_outcomes(self.next_offset..batches.next_offset)?;
            let aborted = aborted(view, &batches, self.next_offset);
            if view.aborted_version() != aborted_version {
                return Ok(false);
            }
            stable.aborted = aborted;
        }
        (self.bytes, self.next_offset) = (batches.bytes, batches.next_offset);
        Ok(true)
    }

    /// Copies the bytes unless they are committed, so that a truncation cannot change them.
    pub fn lasting(mut self) -> Result<Self, Failure> {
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

/// Whole batches from a log.
struct Batches {
    bytes: FileSlice,
    next_offset: Offset,
}

/// The aborted transactions with records in the batches, which were read from `offset`.
fn aborted(view: &PartitionView, batches: &Batches, offset: Offset) -> Vec<AbortedRecords> {
    let Ok(first) = BatchHeader::parse(&batches.bytes) else { return Vec::new() };
    aborted_in(view, first.base_offset.min(offset)..batches.next_offset)
}

/// The aborted transactions with records at these offsets of the local log.
pub(crate) fn aborted_in(view: &PartitionView, offsets: Range<Offset>) -> Vec<AbortedRecords> {
    let shown = view.aborted(offsets).into_iter().map(|one| AbortedRecords {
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
pub async fn read_to_log_end<T>(
    pool: &ColdReads,
    view: &Arc<PartitionView>,
    ReplicaRead { leader_epoch, offset, max_bytes }: ReplicaRead,
    metrics: &Metrics,
    secure: impl FnOnce(Read) -> Result<T, Failure>,
) -> Result<T, Failure> {
    view.leader_epoch(Some(leader_epoch))?;
    let empty = Read::empty(view, leader_epoch, offset);
    let range = offset..view.reader.log_end_offset();
    let Batches { bytes, next_offset } =
        read_batches(pool, view, Reader::slice, range, max_bytes, metrics).await?;
    let secured = secure(Read { bytes, next_offset, ..empty });
    view.leader_epoch(Some(leader_epoch))?;
    secured
}

/// Like [`read_to_log_end`], with bytes that never change.
pub async fn read_for_replica(
    pool: &ColdReads,
    view: &Arc<PartitionView>,
    leader_epoch: LeaderEpoch,
    offset: Offset,
    max_bytes: usize,
    metrics: &Metrics,
) -> Result<Read, Failure> {
    let wanted = ReplicaRead { leader_epoch, offset, max_bytes };
    read_to_log_end(pool, view, wanted, metrics, Read::lasting).await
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
) -> Result<Batches, Failure> {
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
            Ok(Batches { bytes, next_offset })
        }
        Ok(ReadOutcome::Cold) => {
            Err(Failure::new(ErrorCode::Internal, "storage declined a blocking read as cold"))
        }
        Err(error) => Err(read_failure(view, offset, error, metrics)),
    }
}

/// Converts a storage error into the error for the client.
pub fn read_failure(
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
                "offsets {} to {} of {} are corrupt on disk and cannot be served; resume reading at offset {}",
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
            view.has_failed_read.store(true, Ordering::Relaxed);
            Failure::new(ErrorCode::StorageFailed, format!("reading {name} at {offset}: {error}"))
        }
    }
}

fn out_of_range(view: &PartitionView, offset: Offset, high_watermark: Offset) -> Failure {
    let message = format!(
        "{} has offsets {} to {high_watermark}, not {offset}",
        view.name(),
        view.log_start_offset()
    );
    Failure::new(ErrorCode::OffsetOutOfRange, message)
}

/// Counts batches that are sent to a consumer.
pub fn count(view: &PartitionView, bytes: &FileSlice, protocol: Protocol) {
    let Tally { batches, records } = bytes.tally();
    let flow = Flow { batches: batches.into(), records: records.into(), bytes: bytes.len() as u64 };
    view.metrics.consumed(protocol, flow);
    view.traffic.read(flow.bytes);
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    #[tokio::test]
    async fn a_cancelled_read_occupies_its_thread_until_it_returns() {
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
