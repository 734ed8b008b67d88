//! `tidemark consume --group`: read as a member of a consumer group.
//!
//! A record is committed once it has left standard output; see [`super::outbox`]. If this process dies,
//! another member prints the records that were not committed, so those printed since the last commit
//! appear twice.

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use tidemark_client::{
    Admin, Client, ConsumeError, ConsumedRecord, GroupConfig, GroupConsumer, GroupError, Rebalance,
    StartAt,
};
use tidemark_protocol::{Offset, PartitionIndex};

use super::{
    ConsumeArgs, POLL_WAIT, Pace,
    idle::Idle,
    omissions::Omissions,
    outages::Outages,
    outbox::{Delivery, Outbox},
    print::Printer,
    reader,
};
use crate::{
    exit::{CliError, Exit},
    format::{output, progress::Progress, quantity},
    pattern,
    position::{Point, Range},
    session::{self, Session},
    stop::Stop,
};

/// Most records between two commits.
const RECORDS_PER_COMMIT_MAX: usize = 4096;

type Partition = (Arc<str>, PartitionIndex);
type Places = BTreeMap<Partition, Offset>;

/// A member, and the records that it has polled but not committed.
struct Reading<'a> {
    args: &'a ConsumeArgs,
    admin: Admin,
    member: GroupConsumer,
    /// Each record with its offset.
    outbox: Outbox<(Partition, Offset)>,
    idle: Idle,
    /// Where the partitions ended when they were assigned.
    ends: Option<Places>,
    omissions: Omissions,
    outages: Outages,
    /// Whether the last poll has returned records.
    has_received: bool,
    /// Offsets that were deleted before the group read them.
    missed: u64,
}

/// Reads as a member of the group until the command ends.
pub(super) async fn run(
    session: &Session,
    client: &Client,
    args: &ConsumeArgs,
    group: &str,
    range: Range,
    printer: Printer,
) -> Result<Exit, CliError> {
    let mut config = config(args, group, range)?;
    let is_named = |name: &&String| !pattern::is_pattern(name);
    config.topics = args.topics.iter().filter(is_named).cloned().collect();
    config.pattern = pattern::regex(&args.topics);
    // A member may wait for future topics, but a person has more likely mistyped the name.
    let admin = client.admin().with_isolation(args.isolation());
    let mut topics = Vec::new();
    for topic in &pattern::expand(&admin, &args.topics).await? {
        topics.push(session::topic(&admin, topic).await?);
    }
    if args.num == Some(0) {
        return Ok(Exit::Success);
    }
    client.check_advertised().await?;
    let wait = |why: &str| output::note(format_args!("waiting: {why}"));
    let mut reading = Reading {
        args,
        outages: Outages::new(client.admin(), &topics, session.timeout),
        has_received: false,
        idle: Idle::new(
            admin.clone(),
            group,
            topics.into_iter().map(|topic| (topic.id, topic.name)).collect(),
        ),
        admin,
        member: client.group_consumer(config).on_rebalance(announce).on_waiting(wait),
        outbox: Outbox::new(printer, args.num)?,
        ends: None,
        omissions: Omissions::default(),
        missed: 0,
    };
    let outcome = reading.run().await;
    let closed = reading.member.close().await;
    let exit = outcome?;
    closed?;
    reading.omissions.report_hidden();
    if reading.missed > 0 {
        let missed = quantity::counted(reading.missed, "offset");
        let message =
            format!("group `{group}` has missed {missed} that retention or a trim deleted");
        return Err(CliError::new(Exit::Partial, message)
            .with_hint("consume sooner, or raise the topic's retention"));
    }
    Ok(exit)
}

impl Reading<'_> {
    async fn run(&mut self) -> Result<Exit, CliError> {
        let mut progress = Progress::new(self.args.num);
        let pace = Pace::new(self.args.rate);
        let mut stop = Stop::new()?;
        let mut reader_closed = pin!(reader::closed());
        let mut is_pending = false;
        loop {
            tokio::select! {
                biased;
                exit = stop.next() => {
                    let is_bounded = self.args.num.is_some() || self.args.exit_at_end;
                    return Ok(if is_bounded { exit } else { Exit::Success });
                }
                // With -e, the reader may have taken the last record. A write tells if it has not.
                () = &mut reader_closed, if !is_pending && !self.args.exit_at_end => {
                    return Err(reader::closed_error());
                }
                polled = self.poll(pace, is_pending) => polled?,
            }
            let delivery = self.deliver().await?;
            is_pending = delivery == Delivery::Pending;
            match delivery {
                Delivery::Closed => return Err(reader::closed_error()),
                Delivery::Enough => return Ok(Exit::Success),
                Delivery::Complete if self.is_done().await? => return Ok(Exit::Success),
                Delivery::Complete | Delivery::Pending => {}
            }
            let printer = self.outbox.printer();
            if !printer.is_terminal() {
                progress.update(printer.records(), printer.records(), printer.bytes());
            }
        }
    }

    /// Fetches more records. While earlier ones are pending, it only takes part in rebalances.
    async fn poll(&mut self, pace: Pace, is_pending: bool) -> Result<(), CliError> {
        for (topic, partition) in self.member.assignment() {
            if is_pending {
                self.member.pause(&topic, partition)?;
            } else {
                self.member.resume(&topic, partition)?;
            }
        }
        pace.wait(self.outbox.printer().records()).await;
        let wait = if is_pending { Duration::ZERO } else { POLL_WAIT };
        let records = match self.member.poll(wait).await {
            Err(GroupError::Consume(ref gap @ ConsumeError::Gap { ref offsets, .. })) => {
                output::note(format_args!("warning: {gap}"));
                self.missed += offsets.end - offsets.start;
                Vec::new()
            }
            Err(
                error @ (GroupError::MissingTopic { .. }
                | GroupError::Consume(ConsumeError::Unreachable { .. })),
            ) => {
                output::note(format_args!("warning: {error}"));
                Vec::new()
            }
            records => records?,
        };
        self.has_received = !records.is_empty();
        self.outbox.retain(|((topic, index), _)| self.member.position(topic, *index).is_some());
        self.outbox.extend(records.into_iter().map(|record: ConsumedRecord| {
            let place = ((Arc::clone(&record.topic), record.partition), record.offset);
            (record, place)
        }));
        Ok(())
    }

    /// Prints records, and commits those that have left standard output.
    async fn deliver(&mut self) -> Result<Delivery, CliError> {
        let delivery = self.outbox.deliver(&mut Vec::new()).await;
        let committed = if delivery == Ok(Delivery::Complete) {
            self.member.commit().await
        } else {
            let places = self.first_undelivered();
            self.member.commit_offsets(offsets(places)).await
        };
        report_refusal(committed)?;
        delivery
    }

    /// Where each partition continues. That is past markers and aborted records, whose deletion would
    /// otherwise look like a gap.
    fn first_undelivered(&self) -> Places {
        let position = |key: Partition| Some((key.clone(), self.member.position(&key.0, key.1)?));
        let mut places: Places =
            self.member.assignment().into_iter().filter_map(position).collect();
        for (partition, offset) in self.outbox.undelivered() {
            if let Some(place) = places.get_mut(partition) {
                *place = (*place).min(*offset);
            }
        }
        places
    }

    /// Whether the command is to exit at the end, and has reached it.
    async fn is_done(&mut self) -> Result<bool, CliError> {
        let is_idle = self.idle.check(&self.member).await;
        if !self.args.exit_at_end {
            return Ok(false);
        }
        if let Some(outage) = self.idle.coordinator_outage() {
            self.outages.check_coordinator(outage)?;
        }
        if self.ends.is_none() || self.is_caught_up() {
            self.outages.probe().await;
        }
        if self.is_at_end().await?
            || is_idle && self.outages.is_empty() && self.idle.is_at_end().await?
        {
            return Ok(true);
        }
        if self.is_caught_up() {
            self.outages.check()?;
        }
        Ok(false)
    }

    /// Whether the partitions that can be read have no more records for now.
    fn is_caught_up(&self) -> bool {
        let has_no_more = |(topic, index): &Partition| {
            self.member.lag(topic, *index) == Some(0) || self.outages.contains(topic, *index)
        };
        !self.has_received || self.member.assignment().iter().all(has_no_more)
    }

    /// Whether all records that existed when the partitions were assigned are printed.
    async fn is_at_end(&mut self) -> Result<bool, CliError> {
        let assigned = self.member.assignment();
        if assigned.is_empty() || !self.member.has_begun() {
            self.ends = None;
            return Ok(false);
        }
        if !self.ends.as_ref().is_some_and(|ends| ends.keys().eq(&assigned)) {
            let has_outage =
                assigned.iter().any(|(topic, index)| self.outages.contains(topic, *index));
            self.ends = if has_outage { None } else { self.look_up_ends(&assigned).await? };
        }
        let is_read = |((topic, index), end): (&Partition, &Offset)| {
            self.member.position(topic, *index).is_some_and(|position| position >= *end)
        };
        Ok(self.ends.as_ref().is_some_and(|ends| ends.iter().all(is_read)))
    }

    /// `None`: a topic was deleted, and the group will revoke its partitions.
    async fn look_up_ends(&mut self, assigned: &[Partition]) -> Result<Option<Places>, CliError> {
        self.omissions = Omissions::default();
        for of_topic in assigned.chunk_by(|left, right| left.0 == right.0) {
            let partitions: Vec<_> = of_topic.iter().map(|(_, index)| *index).collect();
            self.omissions.probe(&self.admin, &of_topic[0].0, &partitions).await?;
        }
        let found = match self.member.end_offsets().await {
            Err(GroupError::Consume(ConsumeError::UnknownTopic { .. })) => return Ok(None),
            found => found?,
        };
        let mut ends = Places::new();
        for (topic, partition, end) in found {
            self.omissions.ends_at(&topic, partition, end);
            ends.insert((topic, partition), end);
        }
        Ok(Some(ends))
    }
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
    // Only records that have left standard output are committed.
    config.auto_commit = None;
    config.consumer.isolation = args.isolation();
    // With a rate, commit a few times per second, so that the group's lag changes smoothly.
    let at_once =
        args.rate.map_or(usize::MAX, |rate| usize::try_from(rate / 4).unwrap_or(usize::MAX));
    config.consumer.poll_records_max = at_once.clamp(1, RECORDS_PER_COMMIT_MAX);
    Ok(config)
}

fn offsets(places: Places) -> impl Iterator<Item = (Arc<str>, PartitionIndex, Offset, String)> {
    places.into_iter().map(|((topic, partition), offset)| (topic, partition, offset, String::new()))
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
