//! `tidemark topic import`: create a topic from a file written by `tidemark topic export`.

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    path::{Path, PathBuf},
    time::Instant,
};

use clap::Args;
use tokio::sync::mpsc;

use super::{
    copy::NewTopicArgs,
    transfer::{
        Portion, Transferred,
        archive::{ArchiveError, Reader},
        fill::{Filler, Plan},
    },
};
use crate::{
    exit::{CliError, Exit},
    format::{output, progress::Progress, quantity},
    session::Session,
    stop::Stop,
};

const BUFFER_BYTES: usize = 1 << 20;
/// Batches read ahead.
const BATCHES_QUEUED_MAX: usize = 16;

/// Create a topic from a file written by `topic export`
///
/// The new topic has the settings, partitions, keys, headers and timestamps of the exported one. If
/// the import is interrupted, run the same command to resume without duplicates. Nothing else may
/// write to the topic until the import completes.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark topic import orders.tidemark
  tidemark topic import orders.tidemark orders-of-may
  zstd -dc orders.zst | tidemark topic import - orders")]
pub(crate) struct ImportArgs {
    /// File to read; `-` is standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Name of the topic to create [default: the name of the exported one]
    #[arg(value_name = "TOPIC")]
    topic: Option<String>,

    #[command(flatten)]
    new: NewTopicArgs,
}

pub(super) async fn run(session: &Session, args: ImportArgs) -> Result<Exit, CliError> {
    let file = args.file.display().to_string();
    let chosen = super::settings(args.new.set)?;
    let reader = open(&args.file).map_err(|error| match &args.topic {
        Some(second) if !args.file.exists() && Path::new(second).is_file() => {
            error.with_hint(format!("the file comes first: import {second} {file}"))
        }
        _ => error,
    })?;
    let title = reader.title.clone();
    let plan = Plan {
        topic: args.topic.unwrap_or_else(|| title.topic.clone()),
        origin: title.id,
        partitions: title.partitions.clone(),
        settings: title.settings,
        chosen,
        replication_factor: args.new.replication_factor,
    };
    let client = session.client().await?;
    let mut report = Transferred::new("imported", &file, &plan.topic, plan.partitions.len());
    let mut filler = Filler::open(&client, plan).await?;
    report.resumed = filler.is_resumed();
    let began = Instant::now();
    let total = title.partitions.iter().map(|(start, end)| end.saturating_sub(*start)).sum();
    let outcome = fill(&mut filler, read(reader), total).await;
    (report.records, report.bytes) = (filler.records, filler.bytes);
    report.end(began);
    match outcome {
        Ok(None) => {
            filler.finish().await?;
            session.output.print(&report)?;
            Ok(Exit::Success)
        }
        Ok(Some(exit)) => {
            filler.save().await?;
            output::note("interrupted; run the same command to resume");
            Ok(exit)
        }
        Err(Failure::File(error)) => {
            filler.save().await?;
            let taken = quantity::counted(filler.records, "record");
            let message = format!("{file}: {error}; {taken} before that are in {}", report.to);
            Err(CliError::new(Exit::Partial, message).with_hint(
                "resume with an intact copy of the file, or delete the topic and export it again",
            ))
        }
        Err(Failure::Cluster(error)) => Err(error),
    }
}

/// Why the import stopped.
enum Failure {
    File(ArchiveError),
    Cluster(CliError),
}

impl From<CliError> for Failure {
    fn from(error: CliError) -> Self {
        Self::Cluster(error)
    }
}

fn open(path: &Path) -> Result<Reader<Box<dyn BufRead + Send>>, CliError> {
    let input: Box<dyn BufRead + Send> = if path == Path::new("-") {
        Box::new(BufReader::with_capacity(BUFFER_BYTES, io::stdin()))
    } else {
        let file = File::open(path).map_err(|error| {
            let is_missing = error.kind() == io::ErrorKind::NotFound;
            let exit = if is_missing { Exit::NotFound } else { Exit::Error };
            CliError::new(exit, format!("cannot read {}: {error}", path.display()))
        })?;
        Box::new(BufReader::with_capacity(BUFFER_BYTES, file))
    };
    Reader::open(input).map_err(|error| {
        CliError::error(format!("{}: {error}", path.display()))
            .with_hint("`tidemark produce --help` shows how to send other files")
    })
}

/// Reads the file on a thread of its own. The queue ends at the end of the file, or after an error.
fn read(
    mut reader: Reader<Box<dyn BufRead + Send>>,
) -> mpsc::Receiver<Result<Portion, ArchiveError>> {
    let (sender, receiver) = mpsc::channel(BATCHES_QUEUED_MAX);
    std::thread::spawn(move || {
        while let Some(next) = reader.next().transpose() {
            let is_last = next.is_err();
            if sender.blocking_send(next).is_err() || is_last {
                return;
            }
        }
    });
    receiver
}

/// Returns the exit code if a signal stopped it.
async fn fill(
    filler: &mut Filler,
    mut portions: mpsc::Receiver<Result<Portion, ArchiveError>>,
    total: u64,
) -> Result<Option<Exit>, Failure> {
    let mut progress = Progress::new(Some(total));
    let mut stop = Stop::new()?;
    loop {
        let portion = tokio::select! {
            portion = portions.recv() => portion,
            exit = stop.next() => return Ok(Some(exit)),
        };
        let Some(portion) = portion else { return Ok(None) };
        filler.add(&portion.map_err(Failure::File)?).await?;
        progress.update(filler.records, filler.records, filler.bytes);
    }
}
