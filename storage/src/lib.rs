//! Partition logs on local disk.
//!
//! A log is a directory of segment files that contain consecutive record batches. It has a single
//! writer ([`Log`]) and any number of readers that never wait for it ([`LogReader`]). Appends become
//! durable on other threads: through an fsync of the segment ([`FlushJob`]), or through the
//! [`Journal`], which covers many logs with one fsync.
//!
//! This crate deals in batches and offsets, not in requests, replicas or consumers. It reads no
//! clock, and starts threads only to replay the journal.
//!
//! Reading order: [`config`], [`disk`], `file_names`, `log`, `segment`, `index`, [`epochs`],
//! [`checkpoint`], [`data_dir`], `journal`.

mod checked;
pub mod checkpoint;
mod compaction;
pub mod config;
pub mod data_dir;
mod directories;
pub mod disk;
pub mod envelope;
pub mod epochs;
pub mod error;
mod file_names;
mod index;
mod journal;
mod log;
mod meta;
mod segment;
mod segment_files;
mod state_file;
mod summary;
pub mod testing;
mod truncations;
mod walk;

pub use checkpoint::Checkpoint;
pub use compaction::AbortedRange;
pub use config::{AppendOutcome, Cleanup, LogConfig, LogIdentity};
pub use data_dir::{
    Checkpoints, DataDir, DataDirIdentity, LockedDataDir, StoppedDataDir, StoppedLog, StoredTopic,
};
pub use disk::{Disk, DiskError, DiskFile, RealDisk};
pub use epochs::{EpochEnd, EpochHistory, EpochStart};
pub use error::{AppendError, FlushError, OpenError, ReadError, StorageError};
pub use journal::{CommitJob, Committed, Journal, JournalUsage, Replayed};
pub use log::{
    CompactionBounds, CompactionJob, CompactionOutcome, CompactionState, CompactionStats,
    EpochLimit, Extent, FlushJob, FlushOutcome, JournalReceipt, Journaled, Log, LogReader,
    ReadOutcome, RebuildPolicy, Recovery, RepairError, RepairJob, RepairOutcome, RepairStep,
    Residency, RetentionStats, Scrubbed, SummaryJob, WriteCacheMemory, WritePolicy, delete_log_dir,
};
pub use meta::{is_unowned_log_dir, log_dir_owner};
pub use segment_files::SegmentFiles;
pub use summary::{SUMMARY_BYTES_MAX, Summary};
