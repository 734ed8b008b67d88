//! The decisions of backup and tiered storage. This crate is internal to the broker, and does no I/O. See
//! `docs/design/object-storage.md`.

#![forbid(unsafe_code)]

pub mod boundary;
pub mod deletions;
pub mod retries;
pub mod schedule;
