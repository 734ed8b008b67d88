//! `tidemark consume --queue`: work on the records of a share group, by printing them or by running a
//! command for each.

mod exec;
mod process;
mod running;

use std::{cell::Cell, collections::BTreeSet, pin::pin, time::Duration};

use clap::Args;
use futures_util::future::join_all;
use tidemark_client::{Admin, Client, Queue, QueueConfig, QueueOutcome, QueueRecord, RequestError};
use tidemark_protocol::{TopicId, messages::RecordCounts};

use super::{ConsumeArgs, POLL_WAIT, Pace, print::Printer, reader};
use crate::{
    exit::{CliError, Exit},
    format::{output, quantity},
    pattern,
    position::{Point, Range},
    session::{self, Session},
    stop::Stop,
};

/// Most records that are printed before they are accepted.
const PRINTED_MAX: u32 = 1_000;

#[derive(Debug, Args)]
pub(super) struct QueueArgs {
    /// Work on the topics as a queue, in this share group: each record goes to one worker
    #[arg(id = "queue", long = "queue", value_name = "GROUP")]
    #[arg(conflicts_with_all = ["group", "last", "from", "partition", "rack", "read_committed", "FilterArgs"])]
    pub(super) group: Option<String>,

    /// Run this shell command for each record, with the value (or the output of -f or -o json) on its
    /// standard input. Exit code 0 accepts the record, 65 rejects it, and any other has it retried
    #[arg(long, value_name = "COMMAND", requires = "queue", conflicts_with_all = ["meta_only", "null", "decode"])]
    exec: Option<String>,

    /// Run this many commands at a time
    #[arg(short, long, value_name = "COUNT", requires = "exec", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1_024))]
    jobs: u16,

    /// How long the queue waits for this worker if it dies [default: as the group is configured]
    #[arg(long, value_name = "DURATION", requires = "queue", value_parser = quantity::parse_duration)]
    lock: Option<Duration>,
}

/// What the jobs of one worker share.
struct Worker<'a> {
    args: &'a ConsumeArgs,
    admin: Admin,
    group: &'a str,
    topics: BTreeSet<TopicId>,
    queue: Queue,
    pace: Pace,
    /// Records that were received, or are being asked for.
    taken: Cell<u64>,
    is_stopping: Cell<bool>,
}

pub(super) async fn run(
    session: &Session,
    client: &Client,
    args: &ConsumeArgs,
    group: &str,
    range: Range,
    printer: Printer,
) -> Result<Exit, CliError> {
    let command = args.queue.exec.as_deref().map(|line| exec::Command::new(session, args, line));
    let command = command.transpose()?;
    let worker = Worker::new(client, args, group, range).await?;
    let (member, mut stop) = (worker.queue.join().await?, Stop::new()?);
    let mut work = Box::pin(async {
        let Some(command) = &command else { return worker.print(printer).await };
        let job = async |_| command.serve(&worker).await.inspect_err(|_| worker.stop());
        join_all((0..args.queue.jobs).map(job)).await.into_iter().collect()
    });
    let outcome = tokio::select! {
        biased;
        exit = stop.next() => {
            worker.stop();
            let is_bounded = args.num.is_some() || args.exit_at_end;
            // The commands that are running may finish, unless a second signal comes.
            tokio::select! {
                biased;
                exit = stop.next() => Ok(exit),
                done = &mut work => done.map(|()| if is_bounded { exit } else { Exit::Success }),
            }
        }
        done = &mut work => done.map(|()| Exit::Success),
    };
    // This kills the commands that still run.
    drop(work);
    member.leave().await;
    outcome
}

impl<'a> Worker<'a> {
    async fn new(
        client: &Client,
        args: &'a ConsumeArgs,
        group: &'a str,
        range: Range,
    ) -> Result<Self, CliError> {
        let starts_at_end = match (range.from, range.to) {
            (None | Some(Point::Start), None) => false,
            (Some(Point::End), None) => true,
            _ => {
                let message = "with --queue, --offset can only be `start` or `end`: where the group \
                               starts in a topic that is new to it";
                let hint =
                    format!("`tidemark group seek {group} TOPIC --to POSITION` moves the group");
                return Err(CliError::usage(message).with_hint(hint));
            }
        };
        let (admin, mut topics) = (client.admin(), BTreeSet::new());
        let names = pattern::expand(&admin, &args.topics).await?;
        for name in &names {
            topics.insert(session::topic(&admin, name).await?.id);
        }
        client.check_advertised().await?;
        let mut config = QueueConfig::new(group, names);
        (config.starts_at_end, config.lock_duration) = (starts_at_end, args.queue.lock);
        let (queue, pace) = (client.queue(config), Pace::new(args.rate));
        Ok(Self {
            args,
            admin,
            group,
            topics,
            queue,
            pace,
            taken: 0.into(),
            is_stopping: false.into(),
        })
    }

    fn stop(&self) {
        self.is_stopping.set(true);
    }

    /// Waits for up to `count` records. `None`: the job is to end.
    async fn next(&self, count: u32) -> Result<Option<Vec<QueueRecord>>, CliError> {
        let mut has_warned = false;
        loop {
            let before = self.taken.get();
            let left = self.args.num.map_or(u64::MAX, |limit| limit - before);
            let wanted = left.min(self.args.rate.unwrap_or(u64::MAX));
            let wanted = u32::try_from(wanted).map_or(count, |wanted| wanted.min(count));
            if wanted == 0 || self.is_stopping.get() {
                return Ok(None);
            }
            self.taken.set(before + u64::from(wanted));
            self.pace.wait(before).await;
            let records = match self.queue.receive(wanted, POLL_WAIT).await {
                Err(error) if error.is_retriable() => {
                    if !std::mem::replace(&mut has_warned, true) {
                        output::note(format_args!("waiting: {error}"));
                    }
                    Vec::new()
                }
                received => received?,
            };
            self.taken.set(self.taken.get() - u64::from(wanted) + records.len() as u64);
            if self.is_stopping.get() {
                // If this fails, their locks expire.
                let returns = records.iter().map(|it| (it.receipt, QueueOutcome::Return));
                self.queue.acknowledge(&returns.collect::<Vec<_>>()).await;
                return Ok(None);
            }
            if !records.is_empty() {
                return Ok(Some(records));
            }
            if self.args.exit_at_end && self.is_drained().await {
                return Ok(None);
            }
        }
    }

    /// Whether the group has nothing left that it could deliver without an operator.
    async fn is_drained(&self) -> bool {
        let Ok(described) = self.admin.describe_queue(self.group).await else { return false };
        let (mut seen, mut counts) = (BTreeSet::new(), RecordCounts::default());
        for one in
            described.partitions.iter().filter(|it| self.topics.contains(&it.partition.topic_id))
        {
            if one.end_offset.is_none() {
                return false;
            }
            seen.insert(one.partition.topic_id);
            counts += one.records;
        }
        let is_idle = counts.available == 0 && counts.acquired == 0 && counts.delayed == 0;
        seen == self.topics && is_idle && (counts.blocked == 0 || counts.parked > 0)
    }

    /// Accepts records once they are written to standard output.
    async fn print(&self, mut printer: Printer) -> Result<(), CliError> {
        let mut reader_closed = pin!(reader::closed());
        loop {
            let records = tokio::select! {
                biased;
                () = &mut reader_closed => None,
                records = self.next(PRINTED_MAX) => records?,
            };
            let Some(records) = records else { return Ok(()) };
            let receipts: Vec<_> = records.iter().map(|it| it.receipt).collect();
            let printed = async {
                for QueueRecord { record, .. } in records {
                    printer.print_record(record, None).await?;
                }
                printer.flush()
            };
            let printed = printed.await;
            let is_written = printed.is_ok() && !printer.reader_has_closed();
            let outcome = if is_written { QueueOutcome::Accept } else { QueueOutcome::Release };
            let outcomes: Vec<_> = receipts.into_iter().map(|receipt| (receipt, outcome)).collect();
            let results = self.queue.acknowledge(&outcomes).await;
            let errors: Vec<RequestError> = results.into_iter().filter_map(Result::err).collect();
            if let Some(error) = errors.first() {
                let records = quantity::counted(errors.len() as u64, "record");
                output::note(format_args!("warning: {records} may be delivered again: {error}"));
            }
            if !is_written {
                return printed;
            }
        }
    }
}
