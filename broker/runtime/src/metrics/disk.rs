//! Disk metrics: group commits, reads, deletions, corruption and recovery.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use metrics::{Counter, Gauge};
use tidemark_storage::JournalUsage;

use super::{histogram::Histogram, registry::Registry, scrape::Scrape, table};

/// Whether a read was served from memory for certain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    Hot,
    Cold,
}

/// Why records were deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    Size,
    Time,
    /// A client asked for the deletion.
    Trim,
}

/// Handles of the metrics on the disk.
pub struct DiskMetrics {
    fsync_seconds: Arc<Histogram>,
    fsync_batch_bytes: Arc<Histogram>,
    fsync_batch_partitions: Arc<Histogram>,
    journal_commit_seconds: Arc<Histogram>,
    journal_written_bytes: Counter,
    journal_full: Counter,
    journal_used_bytes: Gauge,
    journal_allocated_bytes: Gauge,
    read_bytes: [Counter; 2],
    deleted_bytes: [Counter; 3],
    compaction_read_bytes: Counter,
    compaction_written_bytes: Counter,
    scrubbed_bytes: Counter,
    segments_repaired: Counter,
    checksum_failures: Counter,
    replay_ms: AtomicU64,
    recovery_ms: AtomicU64,
}

impl fmt::Debug for DiskMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("DiskMetrics").finish_non_exhaustive()
    }
}

impl DiskMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let counter = |metric, label| registry.counter(metric, &[label]);
        Self {
            fsync_seconds: registry.histogram(&table::FSYNC_SECONDS, &[]),
            fsync_batch_bytes: registry.histogram(&table::FSYNC_BATCH_BYTES, &[]),
            fsync_batch_partitions: registry.histogram(&table::FSYNC_BATCH_PARTITIONS, &[]),
            journal_commit_seconds: registry.histogram(&table::JOURNAL_COMMIT_SECONDS, &[]),
            journal_written_bytes: registry.counter(&table::JOURNAL_WRITTEN_BYTES, &[]),
            journal_full: registry.counter(&table::JOURNAL_FULL, &[]),
            journal_used_bytes: registry.gauge(&table::JOURNAL_USED_BYTES, &[]),
            journal_allocated_bytes: registry.gauge(&table::JOURNAL_ALLOCATED_BYTES, &[]),
            read_bytes: ["hot", "cold"].map(|tier| counter(&table::READ_BYTES, tier)),
            deleted_bytes: ["size", "time", "trim"]
                .map(|reason| counter(&table::RETENTION_DELETED, reason)),
            compaction_read_bytes: counter(&table::COMPACTION_BYTES, "read"),
            compaction_written_bytes: counter(&table::COMPACTION_BYTES, "written"),
            segments_repaired: registry.counter(&table::SEGMENTS_REPAIRED, &[]),
            scrubbed_bytes: registry.counter(&table::SCRUBBED_BYTES, &[]),
            checksum_failures: registry.counter(&table::CHECKSUM_FAILURES, &[]),
            replay_ms: AtomicU64::new(0),
            recovery_ms: AtomicU64::new(0),
        }
    }

    /// Records a group commit that succeeded.
    #[expect(clippy::cast_precision_loss, reason = "histograms take floats; exact below 2^53")]
    pub fn flushed(&self, elapsed: Duration, bytes: u64, partitions: usize) {
        self.fsync_seconds.record(elapsed);
        self.fsync_batch_bytes.record(bytes as f64);
        self.fsync_batch_partitions.record(partitions as f64);
    }

    /// Records a commit of the journal that succeeded.
    pub fn committed(&self, elapsed: Duration, bytes: u64, entries: usize) {
        self.flushed(elapsed, bytes, entries);
        self.journal_commit_seconds.record(elapsed);
        self.journal_written_bytes.increment(bytes);
    }

    /// Counts a flush that the journal had no room for.
    pub fn journal_was_full(&self) {
        self.journal_full.increment(1);
    }

    #[expect(clippy::cast_precision_loss, reason = "gauges take floats; exact below 2^53")]
    pub fn journal_usage(&self, usage: JournalUsage) {
        self.journal_used_bytes.set(usage.used_bytes as f64);
        self.journal_allocated_bytes.set(usage.allocated_bytes as f64);
    }

    pub fn read(&self, tier: Tier, bytes: u64) {
        self.read_bytes[tier as usize].increment(bytes);
    }

    pub fn deleted(&self, reason: Deletion, bytes: u64) {
        self.deleted_bytes[reason as usize].increment(bytes);
    }

    pub fn compacted(&self, read_bytes: u64, written_bytes: u64) {
        self.compaction_read_bytes.increment(read_bytes);
        self.compaction_written_bytes.increment(written_bytes);
    }

    pub fn scrubbed(&self, bytes: u64) {
        self.scrubbed_bytes.increment(bytes);
    }

    /// Counts damage found in stored data.
    pub fn checksum_failed(&self) {
        self.checksum_failures.increment(1);
    }

    /// Counts a segment that a repair has written.
    pub fn segment_repaired(&self) {
        self.segments_repaired.increment(1);
    }

    /// Records how long the replay of the journal took.
    pub fn replayed(&self, elapsed: Duration) {
        let ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        self.replay_ms.store(ms, Ordering::Relaxed);
    }

    /// Records how long it took to open all logs.
    pub fn recovered(&self, elapsed: Duration) {
        let ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        self.recovery_ms.store(ms, Ordering::Relaxed);
    }

    pub(super) fn scrape(&self, scrape: &Scrape) {
        let parts = [&self.replay_ms, &self.recovery_ms];
        let recovery: Duration =
            parts.map(|ms| Duration::from_millis(ms.load(Ordering::Relaxed))).iter().sum();
        scrape.gauge_f64(&table::RECOVERY_SECONDS, &[], recovery.as_secs_f64());
    }
}
