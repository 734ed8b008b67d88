//! `tidemark bench`: measures produce, consume and end-to-end throughput and latency.
//!
//! With `--rate`, latency is measured from a record's scheduled send time instead of its actual
//! one, so a stall counts against every record it delays (no coordinated omission). The load runs
//! on dedicated threads because the runtime's timer is too coarse to pace it.

mod consume;
mod e2e;
mod load;
mod produce;
mod report;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};
use tidemark_client::{Admin, Client, NewTopic};

use crate::{
    commands::Running,
    commands::produce::Tuning,
    exit::{CliError, Exit},
    format::{output, quantity},
    session::{self, Session},
    stop::Stop,
};
use report::BenchReport;

/// Records to produce when neither `--records` nor `--duration` is given.
const RECORDS_DEFAULT: u64 = 500_000;

#[derive(Debug, Args)]
pub struct BenchArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Produce(produce::ProduceArgs),
    Consume(consume::ConsumeArgs),
    E2e(e2e::E2eArgs),
}

/// The topic to measure, and where the result goes.
#[derive(Debug, Args)]
struct Setup {
    /// Use an existing topic [default: create bench-…, and delete it at the end]
    #[arg(short, long)]
    topic: Option<String>,

    /// Partitions of the new topic
    #[arg(short, long, default_value_t = 1, conflicts_with = "topic")]
    partitions: u32,

    /// A setting of the new topic, name=value; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = crate::format::parse_setting)]
    #[arg(conflicts_with = "topic")]
    set: Vec<(String, String)>,

    /// Keep the new topic instead of deleting it at the end
    #[arg(long, conflicts_with = "topic")]
    keep: bool,

    /// Also write the report to this file, as JSON; `-o json` prints it instead
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// How many records to send, of which size.
#[derive(Clone, Debug, Args)]
struct Volume {
    /// Number of records [default: 500,000, or as many as fit in --duration]
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = quantity::parse_count)]
    records: Option<u64>,

    /// How long to send records
    #[arg(short, long, value_parser = quantity::parse_duration)]
    duration: Option<Duration>,

    /// Size of each value; the bytes are random and do not compress
    #[arg(long, value_name = "SIZE", default_value = "1KiB", value_parser = quantity::parse_bytes)]
    record_bytes: u64,

    #[command(flatten)]
    tuning: Tuning,
}

/// The topic of one run.
#[derive(Debug)]
struct BenchTopic {
    name: String,
    partitions: u32,
    created: bool,
}

pub fn run(session: &Session, args: BenchArgs) -> Running<'_> {
    Box::pin(bench(session, args))
}

async fn bench(session: &Session, args: BenchArgs) -> Result<Exit, CliError> {
    let setup = match &args.verb {
        Verb::Produce(args) => &args.setup,
        Verb::Consume(args) => &args.setup,
        Verb::E2e(args) => &args.setup,
    };
    if setup.json.as_deref() == Some(Path::new("-")) {
        return Err(CliError::usage("--json requires a file name")
            .with_hint("-o json prints the report as JSON on standard output"));
    }
    let client = session.client().await?;
    let admin = client.admin();
    let subject = prepare(&admin, setup).await?;
    let mut stop = Stop::new()?;
    let outcome = tokio::select! {
        outcome = measure(session, &client, &args.verb, &subject) => outcome.map(Some),
        _ = stop.next() => Ok(None),
    };
    if subject.created && !setup.keep {
        // A failure to clean up does not hide the result.
        if let Err(error) = admin.delete_topic(&subject.name, None).await {
            output::note(format_args!("note: cannot delete topic {}: {error}", subject.name));
        }
    }
    let Some(report) = outcome? else { return Ok(Exit::Interrupted) };
    if let Some(path) = &setup.json {
        std::fs::write(path, output::json(&report)?).map_err(|error| {
            CliError::error(format!("cannot write {}: {error}", path.display()))
        })?;
    }
    session.output.print(&report)?;
    Ok(Exit::Success)
}

async fn measure(
    session: &Session,
    client: &Client,
    verb: &Verb,
    subject: &BenchTopic,
) -> Result<BenchReport, CliError> {
    match verb {
        Verb::Produce(args) => produce::measure(session, client, args, subject).await,
        Verb::Consume(args) => consume::measure(session, client, args, subject).await,
        Verb::E2e(args) => e2e::measure(session, client, args, subject).await,
    }
}

async fn prepare(admin: &Admin, setup: &Setup) -> Result<BenchTopic, CliError> {
    if let Some(name) = &setup.topic {
        let topic = session::topic(admin, name).await?;
        let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        return Ok(BenchTopic { name: name.clone(), partitions, created: false });
    }
    let mut topic = NewTopic::new(format!("bench-{:x}", session::now_ms()));
    topic.partitions = Some(setup.partitions);
    topic.settings = setup.set.iter().cloned().collect();
    let name = topic.name.clone();
    let partitions = admin.create_topic(topic).await?.partitions;
    Ok(BenchTopic { name, partitions, created: true })
}
