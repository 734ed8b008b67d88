//! The boundary between a replica's disk and the bucket, and the schedule of consistent cuts. This crate is
//! internal to the broker, and does no I/O. See `docs/design/object-storage.md`.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod boundary;
#[doc(hidden)]
pub mod schedule;
