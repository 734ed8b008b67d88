//! `tidemark consume --group`: read as a member of a consumer group.
//!
//! Printed records are committed before more are fetched. If this process dies, another member
//! prints the records that were not committed; only those printed since the last commit appear
//! twice. "Printed" means written to standard output: records still in a pipe when its reader exits
//! count as read. To read a fixed number of records, use `-n` rather than `| head`.

use std::{collections::BTreeMap, pin::pin, sync::Arc};

use tidemark_client::{
    Client, ConsumeError, ConsumedRecord, GroupConfig, GroupConsumer, GroupError, Rebalance,
    StartAt,
};
use tidemark_protocol::{Offset, PartitionIndex};

use super::{
    ConsumeArgs, POLL_WAIT, Pace,
    idle::Idle,
    print::{Printed, Printer},
    reader,
};
use crate::{
    exit::{CliError, Exit},
    format::{output, progress::Progress},
    pattern,
    position::{Point, Range},
    session,
    stop::Stop,
};

/// Most records between two commits.
const RECORDS_PER_COMMIT_MAX: usize = 4096;

type Places = BTreeMap<(Arc<str>, PartitionIndex), Offset>;

/// Reads as a member of the group until the command ends.
pub(super) async fn run(
    client: &Client,
    args: &ConsumeArgs,
    group: &str,
    range: Range,
    mut printer: Printer,
) -> Result<Exit, CliError> {
    let mut config = config(args, group, range)?;
    let is_named = |name: &&String| !pattern::is_pattern(name);
    config.topics = args.topics.iter().filter(is_named).cloned().collect();
    config.pattern = pattern::regex(&args.topics);
    // A member may wait for future topics, but a person has more likely mistyped the name.
    let (admin, mut topics) = (client.admin().with_isolation(args.isolation()), BTreeMap::new());
    for topic in &pattern::expand(&admin, &args.topics).await? {
        topics.insert(session::topic(&admin, topic).await?.id, topic.clone());
    }
    if args.num == Some(0) {
        return Ok(Exit::Success);
    }
    client.check_advertised().await?;
    let mut idle = Idle::new(admin, group, topics);
    let wait = |why: &str| output::note(format_args!("waiting: {why}"));
    let mut member = client.group_consumer(config).on_rebalance(announce).on_waiting(wait);
    let mut progress = Progress::new(args.num);
    let pace = Pace::new(args.rate);
    let mut stop = Stop::new()?;
    let mut reader_closed = pin!(reader::closed());
    let mut ends: Option<Places> = None;
    let exit = loop {
        let records = tokio::select! {
            records = async {
                pace.wait(printer.records()).await;
                member.poll(POLL_WAIT).await
            } => records?,
            () = &mut reader_closed => break Exit::Success,
            exit = stop.next() => {
                let bounded = args.num.is_some() || args.exit_at_end;
                break if bounded { exit } else { Exit::Success };
            }
        };
        let (printed, done) = print(&mut printer, records, args.num).await?;
        printer.flush()?;
        if printer.reader_has_closed() {
            // Some records could not be written. Do not commit them: another member will print
            // them.
            break Exit::Success;
        }
        // Also commits past markers and aborted records, for which no record is returned.
        report_refusal(match done {
            Printed::Enough => member.commit_offsets(offsets(printed)).await,
            Printed::More => member.commit().await,
        })?;
        if done == Printed::Enough {
            break Exit::Success;
        }
        let is_idle = idle.check(&member).await;
        if args.exit_at_end
            && (is_at_end(&member, &mut ends).await? || is_idle && idle.is_at_end().await?)
        {
            break Exit::Success;
        }
        if !printer.is_terminal() {
            progress.update(printer.records(), printer.records(), printer.bytes());
        }
    };
    member.close().await?;
    Ok(exit)
}

fn config(args: &ConsumeArgs, group: &str, range: Range) -> Result<GroupConfig, CliError> {
    let start_at = match (range.from, range.to) {
        (None | Some(Point::Start), None) => StartAt::Earliest,
        (Some(Point::End), None) => StartAt::Latest,
        _ => {
            return Err(CliError::usage(
                "with --group, --offset can only be `start` or `end`: where to start partitions \
                 for which the group has no committed offset",
            )
            .with_hint(format!(
                "`tidemark group seek {group} TOPIC --to POSITION` changes the committed offsets"
            )));
        }
    };
    if !args.partition.is_empty() {
        return Err(CliError::usage(
            "--partition cannot be used with --group: the group assigns the partitions",
        ));
    }
    let mut config = GroupConfig::new(group);
    config.start_at = start_at;
    config.instance.clone_from(&args.instance);
    config.rack.clone_from(&args.rack);
    // Only printed records are committed.
    config.auto_commit = None;
    config.consumer.isolation = args.isolation();
    // With a rate, commit a few times per second, so that the group's lag changes smoothly.
    let at_once =
        args.rate.map_or(usize::MAX, |rate| usize::try_from(rate / 4).unwrap_or(usize::MAX));
    config.consumer.poll_records_max = at_once.clamp(1, RECORDS_PER_COMMIT_MAX);
    Ok(config)
}

/// Prints records; returns the next offset of each partition.
async fn print(
    printer: &mut Printer,
    records: Vec<ConsumedRecord>,
    limit: Option<u64>,
) -> Result<(Places, Printed), CliError> {
    let mut printed = Places::new();
    for record in records {
        let (place, next) = ((record.topic.clone(), record.partition), record.offset + 1);
        let done = printer.print_record(record, limit).await?;
        printed.insert(place, next);
        if done == Printed::Enough {
            return Ok((printed, done));
        }
    }
    Ok((printed, Printed::More))
}

fn offsets(printed: Places) -> impl Iterator<Item = (Arc<str>, PartitionIndex, Offset, String)> {
    printed
        .into_iter()
        .map(|((topic, partition), offset)| (topic, partition, offset, String::new()))
}

/// Reports a refused commit and continues.
fn report_refusal(committed: Result<(), GroupError>) -> Result<(), CliError> {
    match committed {
        Ok(()) => Ok(()),
        // Other members have the partitions by now and will print these records again.
        Err(error) if error.code().is_some() => {
            output::note(format_args!(
                "offsets not committed, so other members will consume these records again: {error}"
            ));
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether all records that existed when the partitions were assigned are printed.
async fn is_at_end(member: &GroupConsumer, ends: &mut Option<Places>) -> Result<bool, CliError> {
    let assigned = member.assignment();
    if assigned.is_empty() || !member.has_begun() {
        *ends = None;
        return Ok(false);
    }
    let is_known = |ends: &Places| {
        ends.len() == assigned.len() && assigned.iter().all(|it| ends.contains_key(it))
    };
    if !ends.as_ref().is_some_and(is_known) {
        let asked = match member.end_offsets().await {
            // The topic was deleted; the group will revoke its partitions.
            Err(GroupError::Consume(ConsumeError::UnknownTopic { .. })) => return Ok(false),
            asked => asked?,
        };
        let found = asked.into_iter().map(|(topic, partition, end)| ((topic, partition), end));
        *ends = Some(found.collect());
    }
    let known = ends.iter().flatten();
    Ok(known.into_iter().all(|((topic, partition), end)| {
        member.position(topic, *partition).is_some_and(|position| position >= *end)
    }))
}

/// Reports changes of the assignment on standard error.
fn announce(rebalance: &Rebalance) {
    let (verb, partitions) = match rebalance {
        Rebalance::Assigned(partitions) => ("reading", partitions),
        Rebalance::Revoked(partitions) => ("revoked", partitions),
        Rebalance::Lost(partitions) => ("lost", partitions),
    };
    let mut topics: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (topic, partition) in partitions {
        topics.entry(topic).or_default().push(partition.to_string());
    }
    for (topic, partitions) in topics {
        output::note(format_args!("{verb} {topic}/{}", partitions.join(",")));
    }
}
