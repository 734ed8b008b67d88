//! Transfers whole topics: to another topic or cluster (`copy`), to a file (`export`) and from a
//! file (`import`).
//!
//! [`origin`] reads a topic up to its end offsets, [`stored`] reads a log of a stopped broker,
//! [`archive`] implements the file format, and [`fill`] writes to a new topic.

pub(super) mod archive;
mod defaults;
pub(super) mod fill;
pub(super) mod origin;
pub(super) mod stored;

use std::time::Instant;

use serde::Serialize;
use tidemark_protocol::{Offset, PartitionIndex, batch::Batch};

use crate::format::{
    output::{Page, Report, Tone},
    quantity,
};

/// A batch on its way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Portion {
    pub(super) partition: PartitionIndex,
    /// Records of the batch before this offset do not count: they were deleted.
    pub(super) from: Offset,
    pub(super) batch: Batch,
}

/// What a run has done.
#[derive(Debug, Serialize)]
pub(super) struct Transferred {
    pub(super) from: String,
    pub(super) to: String,
    pub(super) partitions: usize,
    /// Records of this run, without those of earlier ones.
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) elapsed_seconds: f64,
    /// Whether it went on with an earlier run.
    pub(super) resumed: bool,
    #[serde(skip)]
    pub(super) verb: &'static str,
}

impl Transferred {
    pub(super) fn new(verb: &'static str, from: &str, to: &str, partitions: usize) -> Self {
        Self {
            from: from.to_owned(),
            to: to.to_owned(),
            partitions,
            records: 0,
            bytes: 0,
            elapsed_seconds: 0.0,
            resumed: false,
            verb,
        }
    }

    pub(super) fn end(&mut self, began: Instant) {
        self.elapsed_seconds = began.elapsed().as_secs_f64();
    }
}

impl Report for Transferred {
    const SCHEMA: &'static str = "tidemark/topic.transfer/1";

    fn page(&self, page: &mut Page) {
        let elapsed = std::time::Duration::from_secs_f64(self.elapsed_seconds);
        let line = format!(
            "{} {} ({}) in {} from {} to {} in {}",
            self.verb,
            quantity::counted(self.records, if self.resumed { "further record" } else { "record" }),
            quantity::bytes(self.bytes),
            quantity::counted(self.partitions as u64, "partition"),
            self.from,
            self.to,
            quantity::duration(elapsed),
        );
        page.line(&line, Tone::Plain);
    }

    fn names(&self) -> Vec<String> {
        vec![self.to.clone()]
    }
}
