//! Tests of `tidemarkd` as a process, and of its documentation.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod operations;
mod process;
