//! `tidemark mirror verify`: compare the copies with the source.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::{Offset, PartitionIndex};

use super::{RETRY_PAUSE, choose, explain, find, may_pass};
use crate::{
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Rows, Tone},
        progress, quantity,
    },
    session::Session,
};

const PARTITIONS_IN_FLIGHT: usize = 8;
/// How long a partition may be unavailable on either side.
const FAILOVER_TIME: Duration = Duration::from_secs(30);

/// Compare every copied record with the source
///
/// The leaders read both sides and compare batches by checksum, and record by record where
/// compaction has rewritten them. Exits with 6 if a record differs or is missing.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark mirror verify kafka
  tidemark mirror verify kafka --topics 'orders*'")]
pub(crate) struct VerifyArgs {
    /// The mirror
    #[arg(value_name = "NAME")]
    name: String,

    /// Only these topics; * matches anything
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    topics: Vec<String>,
}

#[derive(Serialize)]
struct Verified {
    topics: Vec<Topic>,
    /// Not compared, because the mirror has more topics than a response lists.
    unlisted_topics: u32,
}

#[derive(Default, Serialize)]
struct Topic {
    name: String,
    /// Including transaction markers.
    equal_records: u64,
    /// The first of each partition.
    differences: Vec<Difference>,
}

#[derive(Serialize)]
struct Difference {
    partition: PartitionIndex,
    offset: Offset,
}

impl Report for Verified {
    const SCHEMA: &'static str = "tidemark/mirror.verify/1";

    fn page(&self, page: &mut Page) {
        let mut rows = Rows::new(&["TOPIC", ">EQUAL", "DIFFERS AT"]);
        for topic in &self.topics {
            let places =
                topic.differences.iter().map(|it| format!("{}@{}", it.partition, it.offset));
            let places = places.reduce(|all, it| all + ", " + &it).unwrap_or("-".to_owned());
            rows.push(vec![topic.name.clone(), quantity::count(topic.equal_records), places]);
        }
        page.table(&rows);
        match self.topics.iter().map(|topic| topic.differences.len() as u64).sum() {
            0 if self.unlisted_topics > 0 => {
                let topics = quantity::counted(self.unlisted_topics.into(), "more topic");
                page.line(&format!("these are equal, but {topics} could not be listed"), Tone::Bad);
            }
            0 if self.topics.iter().all(|topic| topic.equal_records == 0) => {
                page.line("nothing was compared: no record is in both clusters", Tone::Plain);
            }
            0 => page.line("all copied records equal the source's", Tone::Good),
            count => page.line(
                &format!(
                    "differences in {}; `tidemark mirror resync` copies a topic again",
                    quantity::counted(count, "partition")
                ),
                Tone::Bad,
            ),
        }
    }

    fn names(&self) -> Vec<String> {
        self.topics.iter().map(|topic| topic.name.clone()).collect()
    }
}

/// Compares up to where the copy ended at first. Returns the equal records and the first difference.
pub(super) async fn compare(
    admin: &Admin,
    topic: &str,
    partition: PartitionIndex,
) -> Result<(u64, Option<Offset>), CliError> {
    let (mut from, mut end, mut equal, mut progressed_at) = (0, None, 0, Instant::now());
    loop {
        match admin.verify_mirror((topic, partition), from).await {
            Ok(part) => {
                (from, progressed_at) = (part.next, Instant::now());
                equal += part.equal_records;
                if part.difference.is_some() || from >= *end.get_or_insert(part.end) {
                    return Ok((equal, part.difference));
                }
            }
            Err(error) if may_pass(&error) && progressed_at.elapsed() < FAILOVER_TIME => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Err(error) => {
                let error = explain(error);
                return Err(error.context(format_args!("cannot verify {topic}/{partition}")));
            }
        }
    }
}

pub(super) async fn run(
    session: &Session,
    admin: &Admin,
    args: &VerifyArgs,
) -> Result<Exit, CliError> {
    let mirror = find(admin, &args.name).await?;
    let is_exact = !args.topics.is_empty() && !args.topics.iter().any(|it| it.contains('*'));
    let unlisted_topics = if is_exact { 0 } else { mirror.unlisted_topics };
    let chosen = choose(mirror, &args.topics)?;
    if chosen.is_empty() {
        let message =
            format!("nothing was compared: mirror `{}` has no read-only topic", args.name);
        return Err(CliError::new(Exit::NotFound, message)
            .with_hint("promoted topics cannot be verified; see `tidemark mirror status`"));
    }
    let partitions: Vec<_> =
        chosen.iter().flat_map(|it| (0..it.partitions).map(|index| (&*it.name, index))).collect();
    let (waiting, mut done, mut topics) = (progress::Status::new(), 0, BTreeMap::<_, Topic>::new());
    let mut compared = stream::iter(&partitions)
        .map(async |&(name, index)| {
            Ok::<_, CliError>(((name, index), compare(admin, name, index).await?))
        })
        .buffered(PARTITIONS_IN_FLIGHT);
    while let Some(((name, partition), (equal, difference))) = compared.try_next().await? {
        let topic = topics
            .entry(name)
            .or_insert_with(|| Topic { name: name.to_owned(), ..Topic::default() });
        topic.equal_records += equal;
        topic.differences.extend(difference.map(|offset| Difference { partition, offset }));
        done += 1;
        waiting.show(format!("verifying: {done} of {} partitions", partitions.len()));
    }
    drop(waiting);
    let is_equal = topics.values().all(|topic| topic.differences.is_empty());
    session.output.print(&Verified { topics: topics.into_values().collect(), unlisted_topics })?;
    Ok(match unlisted_topics {
        _ if !is_equal => Exit::Degraded,
        0 => Exit::Success,
        _ => Exit::Partial,
    })
}
