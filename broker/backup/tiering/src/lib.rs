//! The decisions of backup and tiered storage. This crate is internal to the broker, and does no I/O. See
//! `docs/design/object-storage.md`.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod boundary;
#[doc(hidden)]
pub mod deletions;
#[doc(hidden)]
pub mod retries;
#[doc(hidden)]
pub mod rounds;
#[doc(hidden)]
pub mod schedule;
