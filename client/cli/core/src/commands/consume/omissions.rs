//! What a read up to an end leaves out: partitions that cannot be read, and records behind open
//! transactions.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use tidemark_client::{Admin, Isolation, OffsetSpec};
use tidemark_protocol::{Offset, PartitionIndex};

use crate::{
    exit::{CliError, Exit},
    format::{output, quantity},
};

/// Long enough for a broker to restart, and for a slow bucket.
pub(super) const STALL_TIMEOUT_DEFAULT: Duration = Duration::from_mins(2);

pub(super) type Partition = (String, PartitionIndex);

#[derive(Debug, Default)]
pub(super) struct Omissions {
    high_watermarks: BTreeMap<Partition, Offset>,
    /// The last stable offsets at which the read ends, where they are below the high watermark.
    stable_ends: BTreeMap<Partition, Offset>,
    unread: BTreeMap<Partition, CliError>,
}

impl Omissions {
    /// Returns the partitions whose leaders answer. Call it before the ends of the read are looked up: an
    /// end below an earlier high watermark is then the start of an open transaction.
    pub(super) async fn probe(
        &mut self,
        admin: &Admin,
        topic: &str,
        partitions: &[PartitionIndex],
    ) -> Result<Vec<PartitionIndex>, CliError> {
        let questions: Vec<_> =
            partitions.iter().map(|partition| (topic, *partition, OffsetSpec::Latest)).collect();
        let admin = admin.clone().with_isolation(Isolation::ReadUncommitted);
        let answers = admin.list_offsets(&questions).await?;
        let mut readable = Vec::with_capacity(partitions.len());
        for (&partition, answer) in partitions.iter().zip(answers) {
            let key = (topic.to_owned(), partition);
            match answer {
                Ok(listed) => {
                    self.high_watermarks.insert(key, listed.offset);
                    readable.push(partition);
                }
                Err(error) => {
                    self.unread.insert(key, error.into());
                }
            }
        }
        Ok(readable)
    }

    /// Notes that the read stops at the end of what it may see in this partition.
    pub(super) fn ends_at(&mut self, topic: &str, partition: PartitionIndex, end: Offset) {
        let key = (topic.to_owned(), partition);
        if self.high_watermarks.get(&key).is_some_and(|high_watermark| end < *high_watermark) {
            self.stable_ends.insert(key, end);
        }
    }

    /// Names the open transactions that hide records.
    pub(super) fn report_hidden(&self) {
        for ((topic, partition), end) in &self.stable_ends {
            output::note(format_args!(
                "warning: an open transaction hides the records of {topic}/{partition} from offset \
                 {end} on; see `tidemark txn list`"
            ));
        }
    }

    /// Reports what was left out. Fails if that includes a partition.
    pub(super) fn conclude(&self) -> Result<(), CliError> {
        self.report_hidden();
        let Some(first) = self.unread.values().next() else { return Ok(()) };
        let exit = if self.high_watermarks.is_empty() { first.exit } else { Exit::Partial };
        let lines =
            self.unread.iter().map(|((topic, index), why)| format!("{topic}/{index}: {why}"));
        let hint = first.hint.as_deref().unwrap_or("see `tidemark cluster health`");
        Err(unread_error(exit, &lines.collect::<Vec<_>>()).with_hint(hint))
    }
}

/// Ends a read when none of its remaining partitions advances any more.
#[derive(Debug)]
pub(super) struct Stall {
    timeout: Duration,
    progress: u64,
    since: Instant,
}

impl Stall {
    pub(super) fn new(timeout: Option<Duration>) -> Self {
        let timeout = timeout.unwrap_or(STALL_TIMEOUT_DEFAULT);
        Self { timeout, progress: 0, since: Instant::now() }
    }

    /// Fails if `progress` has not changed within the timeout. `remaining` has the next offset of each
    /// partition that is not read to its end.
    pub(super) fn check<'a>(
        &mut self,
        progress: u64,
        remaining: impl Iterator<Item = (&'a str, PartitionIndex, Offset)>,
    ) -> Result<(), CliError> {
        if progress != self.progress {
            self.progress = progress;
            self.since = Instant::now();
        }
        if self.since.elapsed() < self.timeout {
            return Ok(());
        }
        let waited = quantity::duration(self.timeout);
        let line = |(topic, partition, next)| {
            format!("{topic}/{partition}: offset {next} has not arrived within {waited}")
        };
        Err(unread_error(Exit::Partial, &remaining.map(line).collect::<Vec<_>>())
            .with_hint("see `tidemark cluster health`, or raise --timeout"))
    }
}

pub(super) fn unread_error(exit: Exit, lines: &[String]) -> CliError {
    let partitions = quantity::counted(lines.len() as u64, "partition");
    let lines = lines.join("\n  ");
    CliError::new(
        exit,
        format!("{partitions} could not be read, so records may be missing:\n  {lines}"),
    )
}
