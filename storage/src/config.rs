//! A log's identity and settings, as plain values.

use tidemark_protocol::{LeaderEpoch, Offset, TimestampMs, TopicPartition, limits};

/// Smallest segment size that a log may be configured to, in bytes.
pub const SEGMENT_BYTES_MIN: u64 = 4 << 10;
/// Largest segment size that a log may be configured to, in bytes: positions in the index are 32
/// bits wide.
pub const SEGMENT_BYTES_MAX: u64 = 2 << 30;

/// Most bytes of one append: as many as fit a frame, and thus a request.
pub const APPEND_BYTES_MAX: u64 = limits::FRAME_BYTES_MAX as u64;

/// The partition that a log belongs to. A directory with the data of another partition is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogIdentity {
    pub partition: TopicPartition,
}

/// How old records are removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cleanup {
    /// Delete whole segments when they are too old or the log is too large.
    pub delete: bool,
    /// Remove records that are superseded by a newer one with the same key.
    pub compact: bool,
}

/// The settings of one log. All may change while it is open; see [`crate::Log::set_config`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// A segment that would grow beyond this is rolled: it is closed and a new one begins. Clamped
    /// to [`SEGMENT_BYTES_MIN`]`..=`[`SEGMENT_BYTES_MAX`].
    pub segment_bytes: u64,
    /// A segment whose first batch is this old is rolled.
    pub segment_ms: u64,
    /// The oldest segments are deleted as long as the rest is at least this large. `None`: no
    /// limit.
    pub retention_bytes: Option<u64>,
    /// Segments whose newest record is older than this are deleted. `None`: no limit.
    pub retention_ms: Option<u64>,
    pub cleanup: Cleanup,
    /// How long compaction keeps tombstones.
    pub delete_retention_ms: u64,
    /// How old a record must be before compaction may drop it.
    pub min_compaction_lag_ms: u64,
    /// Records that are older than this are compacted, however little of the log that concerns.
    pub max_compaction_lag_ms: u64,
    /// The log is compacted when at least this part of it, in millionths, never was.
    pub min_dirty_ppm: u32,
    /// There is about one index entry for this many bytes of batches.
    pub index_interval_bytes: u64,
    /// Largest batch that an append accepts, header included.
    pub max_batch_bytes: u64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 3600 * 1000,
            retention_bytes: None,
            retention_ms: Some(7 * 24 * 3600 * 1000),
            cleanup: Cleanup { delete: true, compact: false },
            delete_retention_ms: 24 * 3600 * 1000,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: u64::MAX,
            min_dirty_ppm: 500_000,
            index_interval_bytes: 4096,
            max_batch_bytes: 1 << 20,
        }
    }
}

impl LogConfig {
    pub(crate) fn segment_limit(&self) -> u64 {
        self.segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)
    }
}

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendOutcome {
    /// Offset of the first record of the first batch.
    pub base_offset: Offset,
    /// Offset after the last record: the new log end offset.
    pub next_offset: Offset,
    pub bytes: u64,
    pub leader_epoch: LeaderEpoch,
    /// Newest timestamp of the batches.
    pub max_timestamp_ms: TimestampMs,
}
