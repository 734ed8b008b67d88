//! Transfers whole topics: to another topic or cluster (`copy`), to a file (`export`) and from a
//! file (`import`).
//!
//! [`source`] describes a topic, [`origin`] reads it up to its end offsets, [`stored`] reads a log of a
//! stopped broker, [`archive`] implements the file format, [`schemas`] carries the schemas, and [`fill`]
//! writes to a new topic.
//!
//! Invariant: exit code 0 means that the result has every committed record of its source. An [`Omission`] is
//! stored with the progress, so the run that completes a transfer reports those of all runs.

pub(super) mod archive;
mod defaults;
pub(super) mod fill;
pub(super) mod origin;
pub(super) mod schemas;
pub(super) mod source;
pub(super) mod stored;

use std::{fmt, ops::Range, time::Instant};

use clap::Args;
use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    Offset, PartitionIndex,
    batch::{Batch, BatchError},
};

use crate::{
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Tone},
        quantity,
    },
};

/// What the user wants left behind.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Without {
    /// Neither carry nor compare schemas; consumers may then decode records wrongly
    #[arg(long = "without-schemas")]
    pub(super) schemas: bool,

    /// Do not carry the topic's settings; the new topic gets the built-in defaults
    #[arg(long = "without-settings")]
    pub(super) settings: bool,
}

/// What a transfer reads, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Item {
    Portion(Portion),
    Omission(Omission),
}

impl Item {
    /// Its partition, and the offset at which that goes on.
    pub(super) fn progress(&self) -> Option<(PartitionIndex, Offset)> {
        match self {
            Self::Portion(it) => Some((it.partition, it.batch.header.next_offset())),
            Self::Omission(Omission::Deleted { partition, offsets }) => {
                Some((*partition, offsets.end))
            }
            Self::Omission(Omission::Unsalvaged(_)) => None,
        }
    }
}

/// Records of the source that a transfer lacks. Export files store it as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Omission {
    /// Retention or a trim was faster than the transfer.
    Deleted { partition: PartitionIndex, offsets: Range<Offset> },
    /// What the files of a stopped broker lack, in words.
    Unsalvaged(String),
}

impl fmt::Display for Omission {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deleted { partition, offsets } => write!(
                out,
                "partition {partition}: offsets {} to {} were deleted before they could be read",
                offsets.start,
                offsets.end.saturating_sub(1)
            ),
            Self::Unsalvaged(what) => out.write_str(what),
        }
    }
}

/// A batch on its way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Portion {
    pub(super) partition: PartitionIndex,
    /// Records of the batch before this offset do not count: they were deleted.
    pub(super) from: Offset,
    pub(super) batch: Batch,
}

impl Portion {
    pub(super) fn damaged(&self, error: &BatchError) -> CliError {
        CliError::error(format!("partition {}: {error}", self.partition))
    }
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
    /// What the result lacks, including what earlier runs left out.
    pub(super) omitted: Vec<String>,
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
            omitted: Vec::new(),
            verb,
        }
    }

    pub(super) fn end(&mut self, began: Instant) {
        self.elapsed_seconds = began.elapsed().as_secs_f64();
    }

    /// Says what the result lacks, and returns the exit code of a transfer that has reached its end.
    pub(super) fn verdict(&self) -> Exit {
        for omission in &self.omitted {
            output::note(format_args!("warning: {omission}"));
        }
        if self.omitted.is_empty() { Exit::Success } else { Exit::Partial }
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
