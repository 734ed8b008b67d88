//! `tidemark topic import`: create a topic from a file written by `tidemark topic export`.

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    path::{Path, PathBuf},
    time::Instant,
};

use clap::Args;
use tidemark_client::Client;
use tidemark_protocol::{messages::TopicSettings, subject::transfer::Renaming};
use tokio::sync::mpsc;

use super::{
    copy::NewTopicArgs,
    transfer::{
        Item, Transferred,
        archive::{ArchiveError, Reader, Title},
        fill::{Filler, Plan},
        schemas::{self, AssignedIds},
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
/// The new topic has the settings, schemas, partitions, keys, headers and timestamps of the exported
/// one. If the import is interrupted, run the same command to resume without duplicates. Nothing else
/// may write to the topic until the import completes.
///
/// Replication and placement follow this cluster's defaults. Schemas keep their ids, and nothing is
/// imported if one of them means another schema here. It exits with 7 if the export lacks records.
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
    let without = args.new.without;
    let plan = Plan {
        topic: args.topic.unwrap_or_else(|| title.topic.clone()),
        origin: title.id.clone(),
        partitions: title.partitions.clone(),
        settings: if without.settings { TopicSettings::new() } else { title.settings.clone() },
        chosen,
        replication_factor: args.new.replication_factor,
        bounds: None,
    };
    let client = session.client().await?;
    let mut report = Transferred::new("imported", &file, &plan.topic, plan.partitions.len());
    let mut filler = Filler::prepare(&client, plan).await?;
    report.resumed = filler.is_resumed();
    let forbidden = if without.schemas {
        AssignedIds::default()
    } else {
        import_schemas(&client, &title, &report.to).await?
    };
    let began = Instant::now();
    let total = title.partitions.iter().map(|(start, end)| end.saturating_sub(*start)).sum();
    let outcome = fill(&mut filler, read(reader, forbidden), total, &mut report).await;
    (report.records, report.bytes) = (filler.records, filler.bytes);
    report.end(began);
    match outcome {
        Ok(None) => {
            filler.finish().await?;
            session.output.print(&report)?;
            Ok(report.verdict())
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

/// Returns the ids that the records may not name, because the file has no schemas to compare.
async fn import_schemas(
    client: &Client,
    title: &Title,
    topic: &str,
) -> Result<AssignedIds, CliError> {
    let admin = client.admin();
    let renaming = Renaming { from: &title.topic, to: topic };
    let is_own = title.cluster_id() == &*client.cluster_id();
    match &title.schemas {
        Some(carried) if is_own => {
            schemas::register(&admin, &carried.without_unreadable(), title.cluster_id(), renaming)
                .await?;
        }
        Some(carried) => schemas::register(&admin, carried, title.cluster_id(), renaming).await?,
        None if is_own => {}
        None => return AssignedIds::of(&admin).await,
    }
    Ok(AssignedIds::default())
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
    forbidden: AssignedIds,
) -> mpsc::Receiver<Result<Item, Failure>> {
    let (sender, receiver) = mpsc::channel(BATCHES_QUEUED_MAX);
    std::thread::spawn(move || {
        while let Some(next) = reader.next().transpose() {
            let next = next.map_err(Failure::File).and_then(|item| {
                if let Item::Portion(portion) = &item {
                    forbidden.check(portion)?;
                }
                Ok(item)
            });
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
    mut items: mpsc::Receiver<Result<Item, Failure>>,
    total: u64,
    report: &mut Transferred,
) -> Result<Option<Exit>, Failure> {
    // If the first batch is refused, no topic is created.
    let mut next = match items.recv().await {
        Some(Err(refused @ Failure::Cluster(_))) => return Err(refused),
        first => first,
    };
    filler.begin().await?;
    let mut progress = Progress::new(Some(total));
    let mut stop = Stop::new()?;
    while let Some(item) = next {
        match item? {
            Item::Portion(portion) => filler.add(&portion).await?,
            Item::Omission(omission) => report.omitted.push(format!("in the export, {omission}")),
        }
        progress.update(filler.records, filler.records, filler.bytes);
        next = tokio::select! {
            item = items.recv() => item,
            exit = stop.next() => return Ok(Some(exit)),
        };
    }
    Ok(None)
}
