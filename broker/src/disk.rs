//! The disk that this broker runs on, and storage's types for it. Only this module chooses between
//! the real disk and a simulated one.

mod either;
#[cfg(test)]
mod faulty;
pub(crate) mod probe;
pub(crate) mod waits;
pub mod watch;

use tidemark_storage as storage;

pub(crate) use either::{Disk, File};
#[cfg(test)]
pub(crate) use faulty::{Fault, FaultyDisk};

pub(crate) type Log = storage::Log<Disk>;
pub(crate) type Reader = storage::LogReader<Disk>;
pub(crate) type FlushJob = storage::FlushJob<Disk>;
pub(crate) type Journal = storage::Journal<Disk>;
pub(crate) type CommitJob = storage::CommitJob<Disk>;
pub(crate) type CompactionJob = storage::CompactionJob<Disk>;
pub(crate) type CompactionOutcome = storage::CompactionOutcome<Disk>;
pub(crate) type RepairJob = storage::RepairJob<Disk>;
pub(crate) type RepairOutcome = storage::RepairOutcome<Disk>;
pub(crate) type SummaryJob = storage::SummaryJob<Disk>;
pub(crate) type SegmentFiles = storage::SegmentFiles<Disk>;
