//! Periodic work on this broker's logs and files: retention, checkpoints, compaction and the journal's
//! free space.

pub mod compactor;
pub mod deleted_files;
pub mod free_memory;
pub mod journal;
pub mod log_clock;
pub mod maintenance;
