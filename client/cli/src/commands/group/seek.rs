//! `tidemark group seek`: reset a group's committed offsets.

use std::collections::BTreeSet;

use clap::{ArgGroup, Args};
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::{Offset, PartitionIndex, TopicPartition, quantity::counted};

use super::{Change, changes, table_of_changes, user};
use crate::{
    commands::consume::extents,
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::output::{self, Page, Report, Tone},
    pattern,
    position::{POSITIONS, Point, Range},
    session::{self, Session},
};

/// Reset a consumer group's offsets
///
/// The group must have no active members: stop its consumers first. Shows each offset before and
/// after the reset, and asks for confirmation. `tidemark group undo` reverts a reset; `tidemark
/// group history` lists past resets.
#[derive(Debug, Args)]
#[command(
    visible_alias = "reset-offsets",
    group(ArgGroup::new("target").required(true).args(["to", "by"])),
    after_help = "\
Examples:
  tidemark group seek billing orders --to start
  tidemark group seek billing '*' --to @-1h --dry-run
  tidemark group seek billing orders --to 1200 --partition 3 --yes
  tidemark group seek billing orders --by -100",
    after_long_help = format!("\
Examples:
  tidemark group seek billing orders --to start
  tidemark group seek billing '*' --to @-1h --dry-run
  tidemark group seek billing orders --to 1200 --partition 3 --yes
  tidemark group seek billing orders --by -100

Positions:
{POSITIONS}")
)]
pub(crate) struct SeekArgs {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    group: String,

    /// Topics whose offsets to reset; `*` is a wildcard over the topics that the group consumes
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,

    /// New position: an offset, a time, `start` or `end`; see --help
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    to: Option<String>,

    /// Shift the committed offset forward (`+100`) or back (`-100`) by this many records
    #[arg(long, value_name = "RECORDS", allow_hyphen_values = true)]
    by: Option<i64>,

    /// Only these partitions, separated by commas [default: all]
    #[arg(short, long, value_name = "PARTITIONS", value_delimiter = ',')]
    partition: Vec<PartitionIndex>,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
pub(super) struct OffsetsSet {
    pub(super) group: String,
    pub(super) dry_run: bool,
    /// Number of the change that this one undid.
    pub(super) undo_of: Option<u64>,
    pub(super) changes: Vec<Change>,
}

impl Report for OffsetsSet {
    const SCHEMA: &'static str = "tidemark/group.seek/1";

    fn page(&self, page: &mut Page) {
        page.table(&table_of_changes(&self.changes));
        if self.dry_run {
            page.line("nothing was changed", Tone::Plain);
        }
    }

    fn names(&self) -> Vec<String> {
        vec![self.group.clone()]
    }
}

pub(super) async fn run(session: &Session, args: SeekArgs) -> Result<Exit, CliError> {
    let point = args.to.as_deref().map(|to| Point::parse(to, session::now_ms())).transpose()?;
    let admin = session.admin().await?;
    let mut offsets = Vec::new();
    for topic in topics(&admin, &args).await? {
        offsets.extend(targets(&admin, &args, &topic, point).await?);
    }
    let planned = admin.seek_group(&args.group, &user(), offsets.clone(), true).await?;
    let mut report = OffsetsSet {
        group: args.group.clone(),
        dry_run: args.consent.dry_run,
        undo_of: None,
        changes: changes(&admin, &planned).await?,
    };
    if !args.consent.dry_run {
        let table = output::plain_table(&table_of_changes(&report.changes));
        let question = Question::new(session, &admin, "Reset these offsets?")
            .after(table.trim_end())
            .after_all(kept_jobs_warning(&admin, &args.group, &offsets).await);
        args.consent.obtain(&question)?;
        let done = admin.seek_group(&args.group, &user(), offsets, false).await?;
        report.changes = changes(&admin, &done).await?;
    }
    session.output.print(&report)?;
    Ok(Exit::Success)
}

/// Names the kept jobs that the reset of a queue forgets. A consumer group has no queue to describe.
async fn kept_jobs_warning(
    admin: &Admin,
    group: &str,
    offsets: &[(TopicPartition, Offset)],
) -> Option<String> {
    let sought: BTreeSet<_> = offsets.iter().map(|(id, _)| *id).collect();
    let partitions = admin.describe_queue(group).await.ok()?.partitions;
    let affected = partitions.iter().filter(|one| sought.contains(&one.partition));
    let kept: u64 = affected.map(|one| one.records.kept).sum();
    (kept > 0).then(|| {
        format!(
            "The queue forgets {}, which `tidemark group redrive` then cannot requeue.",
            counted(kept, "kept job")
        )
    })
}

/// The topics that are named, and those that match a pattern and have committed offsets.
async fn topics(admin: &Admin, args: &SeekArgs) -> Result<Vec<String>, CliError> {
    if !args.topics.iter().any(|name| pattern::is_pattern(name)) {
        return Ok(args.topics.clone());
    }
    let committed = admin.fetch_offsets(&args.group, None).await?;
    let read: BTreeSet<_> = committed.iter().map(|one| one.partition.topic_id).collect();
    let known = admin.list_topics().await?.into_iter().filter(|topic| read.contains(&topic.id));
    let known: Vec<_> = known.map(|topic| topic.name).collect();
    pattern::expand_among(&known, &args.topics).map_err(|error| {
        error.with_hint(format!(
            "`tidemark group describe {}` shows the topics that it consumes",
            args.group
        ))
    })
}

/// The new offset of each partition of a topic.
async fn targets(
    admin: &Admin,
    args: &SeekArgs,
    topic: &str,
    point: Option<Point>,
) -> Result<Vec<(TopicPartition, Offset)>, CliError> {
    let known = session::topic(admin, topic).await?;
    let count = known.partitions.len();
    if let Some(missing) = args.partition.iter().find(|it| **it as usize >= count) {
        let message = format!("{topic} has no partition {missing}: it has {count}");
        return Err(CliError::new(Exit::NotFound, message));
    }
    let wanted = |it: &PartitionIndex| args.partition.is_empty() || args.partition.contains(it);
    let partitions: Vec<PartitionIndex> = (0..).take(count).filter(wanted).collect();
    let ids: Vec<_> = partitions
        .iter()
        .map(|partition| TopicPartition { topic_id: known.id, partition: *partition })
        .collect();
    let range = Range { from: point, to: None };
    let extents = extents(admin, topic, &partitions, range).await?;
    let offsets: Vec<Offset> = match (point, args.by) {
        (Some(point), _) => {
            extents.iter().map(|extent| point.resolve(extent, extent.from_time)).collect()
        }
        (None, by) => {
            let by = by.unwrap_or(0);
            let committed = admin.fetch_offsets(&args.group, Some(ids.clone())).await?;
            let moved = committed.into_iter().zip(&extents).map(|(one, extent)| {
                let committed = one.outcome.map_err(|failure| CliError::from_failure(&failure))?;
                let committed = committed.map(|committed| committed.offset).ok_or_else(|| {
                    let place = format!("{topic}/{}", one.partition.partition);
                    let message =
                        format!("group {} has no committed offset for {place}", args.group);
                    CliError::new(Exit::NotFound, message)
                        .with_hint("set an offset with --to instead of --by")
                })?;
                Ok(committed.saturating_add_signed(by).clamp(extent.start, extent.end))
            });
            moved.collect::<Result<_, CliError>>()?
        }
    };
    Ok(ids.into_iter().zip(offsets).collect())
}
