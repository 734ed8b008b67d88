//! Runs a command for each record of a queue, and keeps the record locked meanwhile.
//!
//! The shell sees only the operator's command. A record's contents go to standard input, and the
//! environment has nothing that a producer could choose.

use std::{
    convert::Infallible,
    future::pending,
    io,
    process::{ExitStatus, Stdio},
};

use bytes::Bytes;
use tidemark_client::{ConsumedRecord, ErrorCode, Queue, QueueOutcome, QueueRecord};
use tidemark_protocol::batch::Record;
use tokio::{io::AsyncWriteExt as _, time::sleep};

use super::{
    super::{
        ConsumeArgs,
        print::{Style, render},
    },
    Worker,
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

pub(super) struct Command<'a> {
    line: &'a str,
    /// `None`: the value as it is.
    style: Option<Style>,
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
        Ok(Self { line, style })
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
        let status = tokio::select! {
            biased;
            status = self.run(job, worker.taken.get()) => status,
            never = keep_locked(&worker.queue, job) => match never {},
        };
        let (code, place) = (status.as_ref().ok().and_then(ExitStatus::code), place(job));
        let (outcome, verb) = match code {
            Some(0) => (QueueOutcome::Accept, "accepted"),
            Some(REJECT) => (QueueOutcome::Reject, "rejected"),
            _ => (QueueOutcome::Release, "released"),
        };
        // Going on would use up the attempts of every record.
        let is_broken = status.is_err() || code.is_some_and(|code| CANNOT_RUN.contains(&code));
        if is_broken {
            worker.stop();
        }
        let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
        match worker.queue.acknowledge(&[(job.receipt, outcome)]).await.pop() {
            Some(Err(error)) => {
                output::note(format_args!("warning: {place} may be delivered again: {error}"));
            }
            _ if outcome == QueueOutcome::Accept => {}
            _ => output::note(format_args!(
                "{place} {verb} after attempt {}: {status}",
                job.delivery_count
            )),
        }
        if is_broken {
            return Err(CliError::error(format!("the command of --exec cannot be run: {status}")));
        }
        Ok(())
    }

    async fn run(&self, job: &QueueRecord, number: u64) -> io::Result<ExitStatus> {
        let record = &job.record;
        let mut child = tokio::process::Command::new("sh")
            .args(["-c", self.line])
            .env("TIDEMARK_RECORD_TOPIC", &*record.topic)
            .env("TIDEMARK_RECORD_PARTITION", record.partition.to_string())
            .env("TIDEMARK_RECORD_OFFSET", record.offset.to_string())
            .env("TIDEMARK_RECORD_DELIVERY_COUNT", job.delivery_count.to_string())
            .stdin(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (mut stdin, input) =
            (child.stdin.take().expect("it is piped"), self.input(record, number));
        let feed = async move {
            // A command need not read its input.
            let _unread = stdin.write_all(&input).await;
            drop(stdin);
            pending::<Infallible>().await
        };
        tokio::select! {
            biased;
            status = child.wait() => status,
            never = feed => match never {},
        }
    }

    fn input(&self, record: &ConsumedRecord, number: u64) -> Bytes {
        let ConsumedRecord { topic, partition, offset, timestamp_ms, key, value, headers, .. } =
            record.clone();
        let Some(style) = &self.style else { return value.unwrap_or_default() };
        let (record, mut input) =
            (Record { offset, timestamp_ms, key, value, headers }, Vec::new());
        render(style, (&topic, partition), &record.into(), number, &mut input);
        input.into()
    }
}

/// Renews a record's lock until it is lost.
async fn keep_locked(queue: &Queue, job: &QueueRecord) -> Infallible {
    loop {
        sleep(job.lock_duration / 3).await;
        if let Err(error) = queue.renew(job.receipt).await
            && error.code() == Some(ErrorCode::InvalidRecordState)
        {
            output::note(format_args!("warning: another worker may get {}: {error}", place(job)));
            return pending().await;
        }
    }
}

fn place(QueueRecord { record, .. }: &QueueRecord) -> String {
    format!("{}/{}/{}", record.topic, record.partition, record.offset)
}
