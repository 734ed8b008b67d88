//! Runs a command for each record of a queue, and only while the record is locked.
//!
//! The shell sees only the operator's command. A record's contents go to standard input, and the
//! environment has nothing that a producer could choose.

use std::{convert::Infallible, future::pending, io, pin::pin, process::ExitStatus};

use bytes::Bytes;
use tidemark_client::{ConsumedRecord, FailedRecord, QueueOutcome, QueueRecord};
use tidemark_protocol::batch::Record;
use tokio::{io::AsyncWriteExt as _, process::ChildStdin};

use super::{
    super::{
        ConsumeArgs,
        print::{Style, render},
    },
    Worker,
    process::ProcessGroup,
    running::Running,
};
use crate::{
    exit::CliError,
    format::output::{self, Format},
    session::Session,
};

/// `EX_DATAERR` of sysexits.h: the input is wrong, so a retry cannot help.
const REJECT: i32 = 65;
/// The shell cannot find or cannot execute the command.
const CANNOT_RUN: [i32; 2] = [126, 127];
const SUPERSEDED: &str = "a later delivery shows that its lock is lost";

pub(super) struct Command<'a> {
    line: &'a str,
    /// `None`: the value as it is.
    style: Option<Style>,
    running: Running,
}

/// How the work on a record has ended.
enum End {
    Exited(io::Result<ExitStatus>),
    /// The worker is stopping.
    Unstarted,
    /// Why the command was killed, or not started.
    Lost(String),
}

impl<'a> Command<'a> {
    pub(super) fn new(
        session: &Session,
        args: &ConsumeArgs,
        line: &'a str,
    ) -> Result<Self, CliError> {
        let style = match session.output.format {
            Format::Json => Some(Style::Json),
            Format::Csv => {
                return Err(CliError::usage("--exec cannot pass CSV; use -o json or -f"));
            }
            _ => args.format.clone().map(Style::Template),
        };
        Ok(Self { line, style, running: Running::default() })
    }

    /// Works on one record after the other.
    pub(super) async fn serve(&self, worker: &Worker<'_>) -> Result<(), CliError> {
        while let Some(jobs) = worker.next(1).await? {
            for job in jobs {
                self.process(worker, &job).await?;
            }
        }
        Ok(())
    }

    async fn process(&self, worker: &Worker<'_>, job: &QueueRecord) -> Result<(), CliError> {
        let place = place(job);
        let status = match Box::pin(self.run(worker, job)).await {
            End::Exited(status) => status,
            End::Unstarted => {
                worker.queue.acknowledge(&[(job.receipt, QueueOutcome::Return)]).await;
                return Ok(());
            }
            End::Lost(why) => {
                output::note(format_args!("warning: stopped working on {place}: {why}"));
                // With -n, its next delivery counts in its place.
                worker.taken.set(worker.taken.get() - 1);
                return Ok(());
            }
        };
        let outcome = match status.as_ref().map(ExitStatus::code) {
            Ok(Some(0)) => QueueOutcome::Accept,
            Ok(Some(REJECT)) => QueueOutcome::Reject,
            Ok(Some(code)) if CANNOT_RUN.contains(&code) => QueueOutcome::Return,
            Ok(_) => QueueOutcome::Release,
            Err(_) => QueueOutcome::Return,
        };
        let is_broken = outcome == QueueOutcome::Return;
        if is_broken {
            worker.stop();
        }
        let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
        match worker.queue.acknowledge(&[(job.receipt, outcome)]).await.pop() {
            Some(Err(error)) => {
                output::note(format_args!("warning: {place} may be delivered again: {error}"));
            }
            _ if is_broken || outcome == QueueOutcome::Accept => {}
            _ => output::note(describe_failure(job, outcome, &status)),
        }
        if is_broken {
            let hint = format!(
                "no attempt was used up; if {place} causes this, `tidemark group skip` removes it"
            );
            let message = format!("the command of --exec cannot be run: {status}");
            return Err(CliError::error(message).with_hint(hint));
        }
        Ok(())
    }

    /// Runs the command while the record is locked. When this returns, the command has ended.
    async fn run(&self, worker: &Worker<'_>, job: &QueueRecord) -> End {
        let entry = self.running.enter(job).await;
        let held = tokio::select! {
            biased;
            () = entry.superseded() => return End::Lost(SUPERSEDED.to_owned()),
            held = worker.queue.hold(job) => held,
        };
        let mut lock = match held {
            Ok(_) if worker.is_stopping.get() => return End::Unstarted,
            Ok(lock) => lock,
            Err(lost) => return End::Lost(lost.to_string()),
        };
        let (mut group, mut stdin) = match self.spawn(job) {
            Ok(spawned) => spawned,
            Err(error) => return End::Exited(Err(error)),
        };
        let input = self.input(&job.record, worker.taken.get());
        let feed = async move {
            // A command need not read its input.
            let _unread = stdin.write_all(&input).await;
            drop(stdin);
            pending::<Infallible>().await
        };
        // The input stays open until the command is killed, which could otherwise take a part for the whole.
        let mut feed = pin!(feed);
        let end = tokio::select! {
            biased;
            status = group.wait() => End::Exited(status),
            () = entry.superseded() => End::Lost(SUPERSEDED.to_owned()),
            lost = lock.lost() => End::Lost(lost.to_string()),
            never = &mut feed => match never {},
        };
        match &end {
            End::Exited(Ok(status)) if status.success() => group.detach().await,
            // What it has left behind would run beside the next attempt.
            _ => group.kill().await,
        }
        end
    }

    fn spawn(&self, job: &QueueRecord) -> io::Result<(ProcessGroup, ChildStdin)> {
        let record = &job.record;
        ProcessGroup::spawn(
            tokio::process::Command::new("sh")
                .args(["-c", self.line])
                .env("TIDEMARK_RECORD_TOPIC", &*record.topic)
                .env("TIDEMARK_RECORD_PARTITION", record.partition.to_string())
                .env("TIDEMARK_RECORD_OFFSET", record.offset.to_string())
                .env("TIDEMARK_RECORD_DELIVERY_COUNT", job.delivery_count.to_string()),
        )
    }

    fn input(&self, record: &ConsumedRecord, number: u64) -> Bytes {
        let ConsumedRecord { topic, partition, offset, timestamp_ms, key, value, headers, .. } =
            record.clone();
        let Some(style) = &self.style else { return value.unwrap_or_default() };
        let (record, mut input) =
            (Record { offset, timestamp_ms, key, value, headers }, Vec::new());
        render(style, &topic, partition, &record.into(), number, &mut input);
        input.into()
    }
}

/// Says what becomes of a record that was rejected or released.
fn describe_failure(job: &QueueRecord, outcome: QueueOutcome, status: &str) -> String {
    let failure = job.fails_with(outcome);
    let verb = match (outcome, failure) {
        (QueueOutcome::Reject, _) => "rejected",
        (_, Some(_)) => "failed",
        (_, None) => "released",
    };
    let consequence = match failure {
        Some(FailedRecord::Kept) => "; it is kept for `tidemark group redrive`",
        Some(FailedRecord::Discarded) => {
            "; it is discarded, because the broker is older than 0.6.0 and the group has no \
             dead-letter topic"
        }
        Some(FailedRecord::DeadLettered) => "; it goes to the group's dead-letter topic",
        Some(FailedRecord::Parked) => "; it is parked, and blocks its key",
        _ => "",
    };
    format!("{} {verb} after attempt {}: {status}{consequence}", place(job), job.delivery_count)
}

fn place(QueueRecord { record, .. }: &QueueRecord) -> String {
    format!("{}/{}/{}", record.topic, record.partition, record.offset)
}
