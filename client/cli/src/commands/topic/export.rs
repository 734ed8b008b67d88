//! `tidemark topic export`: write a topic into a file.

use std::{
    fs::{File, OpenOptions},
    io::{self, BufReader, BufWriter, Seek as _, SeekFrom, Write},
    path::{Path, PathBuf},
    time::Instant,
};

use clap::Args;
use tidemark_client::Client;
use tidemark_protocol::Offset;

use super::{
    copy,
    transfer::{
        Transferred,
        archive::{ArchiveError, Reader, Title, Writer},
        origin::Origin,
    },
};
use crate::{
    exit::{CliError, Exit},
    format::{output, progress::Progress},
    session::{self, Session},
    stop::Stop,
};

const BUFFER_BYTES: usize = 1 << 20;

/// Export a topic to a file for `topic import`
///
/// The file contains the topic's settings and its current records, in the broker's storage format.
/// If the export is interrupted, run the same command to resume.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark topic export orders orders.tidemark
  tidemark topic export orders - | zstd > orders.zst")]
pub(crate) struct ExportArgs {
    /// Name of the topic
    #[arg(value_name = "TOPIC")]
    topic: String,

    /// File to write; `-` is standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// What is there, and where to go on in each partition.
struct OpenExport {
    writer: Writer<Box<dyn Write>>,
    title: Title,
    positions: Vec<Offset>,
    resumed: bool,
}

pub(super) async fn run(session: &Session, args: ExportArgs) -> Result<Exit, CliError> {
    let client = session.client().await?;
    let origin = copy::describe(&client, &args.topic).await?;
    let id = format!("{}@{}", origin.id, session::now_ms());
    let title = Title::new(&args.topic, id, origin.settings, origin.partitions);
    let unwritable = |error: io::Error| {
        CliError::error(format!("cannot write {}: {error}", args.file.display()))
    };
    let is_stdout = args.file == Path::new("-");
    let begun = if is_stdout {
        begin(Box::new(io::stdout()), title).map_err(unwritable)?
    } else if args.file.exists() {
        resume(&args.file, &title, &origin.id)?
    } else {
        begin(Box::new(File::create(&args.file).map_err(unwritable)?), title).map_err(unwritable)?
    };
    let file = args.file.display().to_string();
    let mut report = Transferred::new("exported", &args.topic, &file, begun.positions.len());
    report.resumed = begun.resumed;
    let exit = write(&client, &args, begun, &mut report).await?;
    if exit != Exit::Success {
        output::note("interrupted; run the same command to resume");
    } else if is_stdout {
        output::note(String::from_utf8_lossy(&session.output.render(&report)?).trim_end());
    } else {
        File::open(&args.file).and_then(|file| file.sync_all()).map_err(unwritable)?;
        session.output.print(&report)?;
    }
    Ok(exit)
}

fn begin(out: Box<dyn Write>, title: Title) -> io::Result<OpenExport> {
    let out: Box<dyn Write> = Box::new(BufWriter::with_capacity(BUFFER_BYTES, out));
    let positions = title.partitions.iter().map(|(start, _)| *start).collect();
    Ok(OpenExport { writer: Writer::begin(out, &title)?, title, positions, resumed: false })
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
    loop {
        match reader.next() {
            Ok(Some(it)) => positions[it.partition as usize] = it.batch.header.next_offset(),
            Ok(None) => return Err(taken("already contains a complete export")),
            Err(ArchiveError::Io(error)) => {
                return Err(CliError::error(format!("cannot read {shown}: {error}")));
            }
            Err(_end) => break,
        }
    }
    let mut file = OpenOptions::new().write(true).open(path).map_err(failed)?;
    file.set_len(reader.at).map_err(failed)?;
    file.seek(SeekFrom::End(0)).map_err(failed)?;
    let out: Box<dyn Write> = Box::new(BufWriter::with_capacity(BUFFER_BYTES, file));
    let writer = Writer::resume(out, reader.batches);
    Ok(OpenExport { writer, title: reader.title, positions, resumed: true })
}

async fn write(
    client: &Client,
    args: &ExportArgs,
    begun: OpenExport,
    report: &mut Transferred,
) -> Result<Exit, CliError> {
    let OpenExport { mut writer, title, positions, .. } = begun;
    let failed = |error: io::Error| {
        CliError::error(format!("cannot write {}: {error}", args.file.display()))
            .with_hint("run the same command to resume")
    };
    let began = Instant::now();
    let ranges = positions.into_iter().zip(&title.partitions).map(|(next, (_, end))| (next, *end));
    let ranges: Vec<_> = (0..).zip(ranges).collect();
    let total: u64 = ranges.iter().map(|(_, (next, end))| end.saturating_sub(*next)).sum();
    let mut origin = Origin::open(client, &args.topic, ranges.into_iter()).await?;
    let mut progress = Progress::new(Some(total));
    let mut stop = Stop::new()?;
    loop {
        let portions = tokio::select! {
            portions = origin.next() => portions?,
            exit = stop.next() => {
                // What is in the buffer is written when it is dropped.
                return Ok(exit);
            }
        };
        let Some(portions) = portions else { break };
        for portion in portions {
            writer.add(&portion).map_err(failed)?;
            report.records += u64::from(portion.batch.header.record_count);
            report.bytes += portion.batch.bytes().len() as u64;
        }
        progress.update(report.records, report.records, report.bytes);
    }
    writer.end().map_err(failed)?;
    copy::tell_lost(origin.lost);
    report.end(began);
    Ok(Exit::Success)
}
