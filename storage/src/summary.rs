//! A summary of a log's contents: opaque bytes that another crate derived from the batches up to an
//! offset.
//!
//! It avoids rereading all batches after a restart or a truncation. A summary is only a cache, and
//! is ignored if it may describe batches that are no longer in the log. It is stored in the log's
//! directory or, if it is small, in the [`crate::Checkpoint`].

use serde::{Deserialize, Serialize};
use tidemark_protocol::Offset;

/// Longest content of a summary, in bytes.
pub const SUMMARY_BYTES_MAX: usize = 64 << 20;

/// A summary of the batches below `end_offset`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub end_offset: Offset,
    /// At most [`SUMMARY_BYTES_MAX`].
    #[serde(with = "serde_bytes")]
    pub content: Vec<u8>,
}
