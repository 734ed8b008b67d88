//! `tidemark consume --queue`: work on the records of a share group, by printing them or by running a
//! command for each.

mod exec;
mod print;
mod process;
mod running;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use clap::Args;
use futures_util::future::join_all;
use tidemark_client::{
    Admin, Client, DeletedJobs, Queue, QueueConfig, QueueOutcome, QueueReceipt, QueueRecord,
};
use tidemark_protocol::{TopicId, messages::RecordCounts};

use super::{
    ConsumeArgs, POLL_WAIT, Pace, check_stdout,
    outages::Outages,
    outbox::Outbox,
    print::{Printer, unwritable},
};
use crate::{
    exit::{CliError, Exit},
    format::{output, quantity},
    pattern,
    position::{Point, Range},
    session::{self, Session},
    stop::Stop,
};

#[derive(Debug, Args)]
pub(super) struct QueueArgs {
    /// Work on the topics as a queue, in this share group: each record goes to one worker
    #[arg(id = "queue", long = "queue", value_name = "GROUP")]
    #[arg(conflicts_with_all = ["group", "last", "from", "partition", "rack", "read_uncommitted", "FilterArgs"])]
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

/// What gets the records.
enum Handler<'a> {
    Command(exec::Command<'a>),
    Output(Box<Outbox<QueueReceipt>>),
}

/// What the jobs of one worker share.
struct Worker<'a> {
    args: &'a ConsumeArgs,
    admin: Admin,
    group: &'a str,
    topics: BTreeMap<TopicId, String>,
    outages: Outages,
    queue: Queue,
    pace: Pace,
    /// Records that were received, or are being asked for.
    taken: Cell<u64>,
    is_stopping: Cell<bool>,
    /// Records that were deleted before their delivery.
    missed: Cell<u64>,
    /// The partitions in which an open transaction hid records at the last look, in words.
    hidden: RefCell<Vec<String>>,
}

pub(super) async fn run(
    session: &Session,
    client: &Client,
    args: &ConsumeArgs,
    group: &str,
    range: Range,
    printer: Printer,
) -> Result<Exit, CliError> {
    // In place of a closed standard output, a job's command would inherit one that discards everything.
    check_stdout().map_err(|error| unwritable(&error))?;
    let command = args.queue.exec.as_deref().map(|line| exec::Command::new(session, args, line));
    let handler = match command.transpose()? {
        Some(command) => Handler::Command(command),
        None => Handler::Output(Box::new(Outbox::new(printer, None)?)),
    };
    let worker = Worker::new(session, client, args, group, range).await?;
    let member = worker.queue.join().await?;
    let mut stop = Stop::new()?;
    let mut work = Box::pin(async {
        let command = match handler {
            Handler::Command(command) => command,
            Handler::Output(outbox) => return worker.print(*outbox).await,
        };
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
    // Report the gaps that requests have found before they were cut short.
    worker.report_gaps();
    worker.conclude(outcome?)
}

impl<'a> Worker<'a> {
    async fn new(
        session: &Session,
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
        let admin = client.admin();
        let mut topics = Vec::new();
        let names = pattern::expand(&admin, &args.topics).await?;
        for name in &names {
            topics.push(session::topic(&admin, name).await?);
        }
        client.check_advertised().await?;
        let mut config = QueueConfig::new(group, names);
        (config.starts_at_end, config.lock_duration) = (starts_at_end, args.queue.lock);
        config.confirms_gaps_in_next_call = true;
        let queue = client.queue(config);
        let pace = Pace::new(args.rate);
        Ok(Self {
            args,
            outages: Outages::new(admin.clone(), &topics, session.timeout),
            admin,
            group,
            topics: topics.into_iter().map(|topic| (topic.id, topic.name)).collect(),
            queue,
            pace,
            taken: 0.into(),
            is_stopping: false.into(),
            missed: 0.into(),
            hidden: RefCell::default(),
        })
    }

    fn stop(&self) {
        self.is_stopping.set(true);
    }

    /// Waits for up to `count` records. `None`: the job is to end.
    async fn next(&self, count: u32) -> Result<Option<Vec<QueueRecord>>, CliError> {
        let mut has_warned = false;
        let mut is_drained = false;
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
            // A last request finds a gap that has drained the queue since the one before.
            let wait = if is_drained { Duration::ZERO } else { POLL_WAIT };
            let received = self.queue.receive(wanted, wait).await;
            let missed_before = self.missed.get();
            self.report_gaps();
            let records = match received {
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
            // A gap cuts a request short, and a slower leader may have another.
            if is_drained && self.missed.get() == missed_before {
                return Ok(None);
            }
            if self.args.exit_at_end {
                self.outages.probe().await;
                self.outages.check()?;
                is_drained = self.outages.is_empty() && self.is_drained().await;
            }
        }
    }

    fn report_gaps(&self) {
        for DeletedJobs { topic, partition, records, log_start_offset, .. } in
            self.queue.take_deleted_jobs()
        {
            self.missed.set(self.missed.get().saturating_add(records));
            let records = quantity::counted(records, "record");
            output::note(format_args!(
                "warning: retention or a trim has deleted up to {records} of {topic}/{partition} \
                 before their delivery; the partition now starts at offset {log_start_offset}"
            ));
        }
    }

    /// Whether the group has nothing left that it could deliver without an operator, or the end of a
    /// transaction.
    async fn is_drained(&self) -> bool {
        let Ok(described) = self.admin.describe_queue(self.group).await else { return false };
        let mut seen = BTreeSet::new();
        let mut counts = RecordCounts::default();
        let mut hidden = Vec::new();
        for mut one in described.partitions {
            let Some(topic) = self.topics.get(&one.partition.topic_id) else { continue };
            let Some(end) = one.end_offset else { return false };
            if let Some(stall) = one.stall.filter(|stall| stall.reason == "transaction") {
                let unscanned = end.saturating_sub(one.frontier);
                one.records.available = one.records.available.saturating_sub(unscanned);
                hidden.push(format!("{topic}/{}: {}", one.partition.partition, stall.message));
            }
            seen.insert(one.partition.topic_id);
            counts += one.records;
        }
        self.hidden.replace(hidden);
        let is_idle = counts.available == 0 && counts.acquired == 0 && counts.delayed == 0;
        seen.len() == self.topics.len() && is_idle && (counts.blocked == 0 || counts.parked > 0)
    }

    /// Says what the worker has not got.
    fn conclude(&self, exit: Exit) -> Result<Exit, CliError> {
        for hidden in self.hidden.take() {
            output::note(format_args!("warning: {hidden}"));
        }
        if self.missed.get() == 0 {
            return Ok(exit);
        }
        let missed = quantity::counted(self.missed.get(), "record");
        let message = format!(
            "group `{}` has missed up to {missed} that retention or a trim deleted",
            self.group
        );
        Err(CliError::new(Exit::Partial, message)
            .with_hint("run workers sooner, or raise the topic's retention"))
    }
}
