//! Tests of the log and the disks below it.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod conformance;
mod full_disk;
mod log;
mod sim_disk;
