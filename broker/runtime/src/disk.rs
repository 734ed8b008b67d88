//! The disk that this broker runs on, and storage's types for it. Only this module chooses between
//! the real disk and a simulated one.

mod either;
#[cfg(feature = "simulation")]
mod faulty;
pub mod probe;
pub mod waits;
pub mod watch;

use tidemark_storage as storage;

pub use either::{Disk, File};
#[cfg(feature = "simulation")]
pub use faulty::{Fault, FaultyDisk};

pub type Log = storage::Log<Disk>;
pub type Reader = storage::LogReader<Disk>;
pub type FlushJob = storage::FlushJob<Disk>;
pub type Journal = storage::Journal<Disk>;
pub type CommitJob = storage::CommitJob<Disk>;
pub type CompactionJob = storage::CompactionJob<Disk>;
pub type CompactionOutcome = storage::CompactionOutcome<Disk>;
pub type RepairJob = storage::RepairJob<Disk>;
pub type RepairOutcome = storage::RepairOutcome<Disk>;
pub type SummaryJob = storage::SummaryJob<Disk>;
pub type SegmentFiles = storage::SegmentFiles<Disk>;
