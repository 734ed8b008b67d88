//! `tidemark topic export`: write a topic into a file.

mod offline;

use std::{
    fs::{File, OpenOptions},
    io::{self, BufReader, BufWriter, Seek as _, SeekFrom, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Instant,
};

use clap::Args;
use tidemark_client::Client;
use tidemark_protocol::{Offset, limits::TOPIC_PARTITIONS_MAX};

use super::transfer::{
    Item, Omission, Transferred, Without,
    archive::{ArchiveError, Reader, Title, Writer},
    origin::Origin,
    schemas,
    source::Source,
};
use crate::{
    commands::consume,
    exit::{CliError, Exit},
    format::{output, progress::Progress},
    session::{self, Session},
    stop::Stop,
};

const BUFFER_BYTES: usize = 1 << 20;

/// Export a topic to a file for `topic import`
///
/// The file contains the topic's settings, its schemas and its current records, in the broker's storage
/// format. If the export is interrupted, run the same command to resume. It exits with 7 if it had to
/// leave anything out, such as records that were deleted before it could read them.
///
/// Only Tidemark reads that format. For other programs, use `tidemark consume -o csv` or `-o json`.
///
/// With --data-dir, the records come from the files of a stopped broker, and no cluster is needed.
/// Such an export has no topic settings and no schemas.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark topic export orders orders.tidemark
  tidemark topic export orders - | zstd > orders.zst
  tidemark topic export orders orders.tidemark --data-dir /var/lib/tidemark")]
pub(crate) struct ExportArgs {
    /// Name of the topic
    #[arg(value_name = "TOPIC")]
    topic: String,

    /// File to write; `-` is standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Read this data directory of a stopped broker instead of the cluster; it is not modified
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// The topic's partition count, for --data-dir [default: up to the last partition found there]
    #[arg(long, value_name = "COUNT", requires = "data_dir",
        value_parser = clap::value_parser!(u32).range(1..=i64::from(TOPIC_PARTITIONS_MAX)))]
    partitions: Option<u32>,

    #[command(flatten)]
    without: Without,
}

impl ExportArgs {
    fn is_stdout(&self) -> bool {
        self.file == Path::new("-")
    }

    fn resumes(&self) -> bool {
        !self.is_stdout() && self.file.exists()
    }

    fn unwritable(&self, error: &io::Error) -> CliError {
        CliError::error(format!("cannot write {}: {error}", self.file.display()))
    }

    /// The error for a write after the file was begun.
    fn interrupted(&self, error: &io::Error) -> CliError {
        self.unwritable(error).with_hint("run the same command to resume")
    }
}

/// What is there, and where to go on in each partition.
struct OpenExport {
    writer: Writer<Box<dyn Write>>,
    title: Title,
    positions: Vec<Offset>,
    /// The omissions that the file already has.
    omissions: Vec<Omission>,
    resumed: bool,
}

impl OpenExport {
    /// Begins the file, or resumes it. `origin` is the title's id without its time.
    fn open(args: &ExportArgs, title: Title, origin: &str) -> Result<Self, CliError> {
        let unwritable = |error: io::Error| args.unwritable(&error);
        if args.is_stdout() {
            consume::check_stdout().map_err(unwritable)?;
            begin(Box::new(io::stdout()), title).map_err(unwritable)
        } else if args.resumes() {
            resume(&args.file, &title, origin)
        } else {
            let file = create(&args.file).map_err(unwritable)?;
            begin(Box::new(file), title).map_err(unwritable)
        }
    }

    fn empty_report(&self, args: &ExportArgs) -> Transferred {
        let file = args.file.display().to_string();
        let report = Transferred::new("exported", &args.topic, &file, self.positions.len());
        let omitted = self.omissions.iter().map(Omission::to_string).collect();
        Transferred { resumed: self.resumed, omitted, ..report }
    }

    fn add(&mut self, item: &Item, report: &mut Transferred) -> io::Result<()> {
        match item {
            Item::Portion(portion) => {
                report.records += u64::from(portion.batch.header.record_count);
                report.bytes += portion.batch.bytes().len() as u64;
            }
            Item::Omission(omission) if self.omissions.contains(omission) => return Ok(()),
            Item::Omission(omission) => report.omitted.push(omission.to_string()),
        }
        self.writer.add(item)
    }
}

pub(super) async fn run(session: &Session, args: ExportArgs) -> Result<Exit, CliError> {
    if let Some(data_dir) = &args.data_dir {
        return offline::run(session, &args, data_dir);
    }
    let client = session.client().await?;
    let source = Source::describe(&client, &args.topic).await?;
    let id = format!("{}@{}", source.id, session::now_ms());
    let settings = source.required_settings(args.without)?;
    let mut title = Title::new(&args.topic, id, settings, source.partitions.clone());
    if !args.without.schemas && !args.resumes() {
        title.schemas = Some(schemas::read(&client, &args.topic, source.partitions).await?);
    }
    let begun = OpenExport::open(&args, title, &source.id)?;
    let mut report = begun.empty_report(&args);
    if let Some(exit) = write(&client, &args, begun, &mut report).await? {
        output::note("interrupted; run the same command to resume");
        return Ok(exit);
    }
    conclude(session, &args, &report)?;
    Ok(report.verdict())
}

/// Creates an export file that other users cannot read.
pub(super) fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o660).open(path)
}

/// Makes a complete file durable, and prints the report.
fn conclude(session: &Session, args: &ExportArgs, report: &Transferred) -> Result<(), CliError> {
    if args.is_stdout() {
        output::note(String::from_utf8_lossy(&session.output.render(report)?).trim_end());
        return Ok(());
    }
    let synced = File::open(&args.file).and_then(|file| file.sync_all());
    synced.map_err(|error| args.unwritable(&error))?;
    session.output.print(report)
}

fn begin(out: Box<dyn Write>, title: Title) -> io::Result<OpenExport> {
    let out: Box<dyn Write> = Box::new(BufWriter::with_capacity(BUFFER_BYTES, out));
    let positions = title.partitions.iter().map(|(start, _)| *start).collect();
    let writer = Writer::begin(out, &title)?;
    Ok(OpenExport { writer, title, positions, omissions: Vec::new(), resumed: false })
}

/// Goes on with a file that an earlier run left incomplete.
fn resume(path: &Path, wanted: &Title, origin: &str) -> Result<OpenExport, CliError> {
    let shown = path.display();
    let failed = |error: io::Error| CliError::error(format!("cannot resume {shown}: {error}"));
    let taken = |why: &str| {
        CliError::new(Exit::Conflict, format!("{shown} exists, and {why}"))
            .with_hint("choose another file, or delete that one first")
    };
    let file = File::open(path).map_err(failed)?;
    let mut reader = Reader::open(BufReader::with_capacity(BUFFER_BYTES, file))
        .map_err(|_| taken("is not an export"))?;
    let is_same = reader.title.id.rsplit_once('@').is_some_and(|(id, _)| id == origin);
    if !is_same || reader.title.partitions.len() != wanted.partitions.len() {
        return Err(taken("contains an export of another topic"));
    }
    let mut positions: Vec<_> = reader.title.partitions.iter().map(|(start, _)| *start).collect();
    let mut omissions = Vec::new();
    loop {
        match reader.next() {
            Ok(Some(item)) => {
                if let Some((partition, next)) = item.progress() {
                    positions[partition as usize] = next;
                }
                if let Item::Omission(omission) = item {
                    omissions.push(omission);
                }
            }
            Ok(None) => return Err(taken("already contains a complete export")),
            Err(ArchiveError::Io(error)) => {
                return Err(CliError::error(format!("cannot read {shown}: {error}")));
            }
            Err(_end) => break,
        }
    }
    if !reader.title.has_current_format() {
        return Err(taken("was begun by an earlier release, which did not export schemas"));
    }
    let mut file = OpenOptions::new().write(true).open(path).map_err(failed)?;
    file.set_len(reader.at).map_err(failed)?;
    file.seek(SeekFrom::End(0)).map_err(failed)?;
    let out: Box<dyn Write> = Box::new(BufWriter::with_capacity(BUFFER_BYTES, file));
    let writer = Writer::resume(out, reader.batches);
    Ok(OpenExport { writer, title: reader.title, positions, omissions, resumed: true })
}

/// Returns the exit code if a signal stopped it.
async fn write(
    client: &Client,
    args: &ExportArgs,
    mut begun: OpenExport,
    report: &mut Transferred,
) -> Result<Option<Exit>, CliError> {
    let failed = |error: io::Error| args.interrupted(&error);
    let began = Instant::now();
    let ranges = begun.positions.iter().zip(&begun.title.partitions);
    let ranges = ranges.map(|(next, (_, end))| (*next, *end));
    let ranges: Vec<_> = (0..).zip(ranges).collect();
    let total: u64 = ranges.iter().map(|(_, (next, end))| end.saturating_sub(*next)).sum();
    let mut origin = Origin::open(client, &args.topic, ranges.into_iter()).await?;
    let mut progress = Progress::new(Some(total));
    let mut stop = Stop::new()?;
    loop {
        let items = tokio::select! {
            items = origin.next() => items?,
            // What is in the buffer is written when it is dropped.
            exit = stop.next() => return Ok(Some(exit)),
        };
        let Some(items) = items else { break };
        for item in items {
            begun.add(&item, report).map_err(failed)?;
        }
        progress.update(report.records, report.records, report.bytes);
    }
    begun.writer.end().map_err(failed)?;
    report.end(began);
    Ok(None)
}
