//! One partition's log on local disk.
//!
//! A log is a directory of segment files that contain nothing but consecutive record batches. One
//! owner writes to it ([`Log`]), any number of readers read it without waiting for the owner
//! ([`LogReader`]), and jobs on other threads make it durable ([`FlushJob`]). This crate knows
//! batches and offsets. It does not know topic names, requests, replicas or consumers, reads no
//! clock, and starts no thread.
//!
//! Reading order: [`config`], [`disk`], `file_names`, `log`, `segment`, `index`, [`epochs`],
//! [`checkpoint`], [`data_dir`].

mod checked;
pub mod checkpoint;
mod compaction;
pub mod config;
pub mod data_dir;
mod directories;
pub mod disk;
pub mod epochs;
pub mod error;
mod file_names;
mod first_release;
mod index;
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
pub use data_dir::{Checkpoints, DataDir, DataDirIdentity, LockedDataDir};
pub use disk::{Disk, DiskError, DiskFile, RealDisk};
pub use epochs::{EpochEnd, EpochHistory, EpochStart};
pub use error::{AppendError, FlushError, OpenError, ReadError, StorageError};
pub use log::{
    CompactionBounds, CompactionJob, CompactionOutcome, CompactionStats, Extent, FlushJob,
    FlushOutcome, Log, LogReader, ReadOutcome, Recovery, Residency, RetentionStats, Scrubbed,
    SummaryJob, delete_log_dir,
};
pub use meta::{is_unowned_log_dir, log_dir_owner};
pub use segment_files::SegmentFiles;
pub use summary::{SUMMARY_BYTES_MAX, Summary};

// Names of the first release.
#[doc(hidden)]
pub use self::{
    config::Appended,
    log::{
        CompactionOutcome as CompactionDone, CompactionStats as Compacted,
        FlushOutcome as FlushDone, RetentionStats as Deleted,
    },
    meta::is_unowned_log_dir as is_nobodys_log_dir,
};
