//! Tests of the wire protocol and the documents that specify it.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[cfg(target_os = "linux")]
mod bounds;
mod document;
mod hostile;
#[cfg(feature = "kafka")]
mod kafka;
mod recorded;
