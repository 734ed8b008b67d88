//! Reads files and standard input into a bounded queue, on a dedicated thread.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::encode::Encoders;
use crate::{
    exit::{CliError, Exit},
    format::{
        input::{self, Chunk, InputError, InputOptions, InputRecord},
        quantity,
    },
};

/// Most chunks read ahead of the sender.
const CHUNKS_QUEUED_MAX: usize = 16;

/// Where the records come from.
#[derive(Debug)]
pub(super) struct Source {
    /// Existing files; `-` is standard input.
    files: Vec<PathBuf>,
    /// Values from the command line, instead of files.
    values: Vec<Bytes>,
    /// Records to leave out at the beginning.
    skip: u64,
    /// `None` if one of the files is a pipe or a terminal.
    pub(super) total_bytes: Option<u64>,
    pub(super) encoders: Encoders,
}

impl Source {
    /// Checks that every file can be opened.
    pub(super) fn open(files: &[PathBuf], values: &[String], skip: u64) -> Result<Self, CliError> {
        let mut total_bytes = Some(0);
        let default = [PathBuf::from("-")];
        let files = if files.is_empty() && values.is_empty() { &default[..] } else { files };
        for path in files {
            let metadata = if is_stdin(path) {
                std::fs::metadata("/dev/stdin").ok()
            } else {
                Some(look_at(path).map_err(|error| unreadable(path, &error))?)
            };
            if metadata.as_ref().is_some_and(std::fs::Metadata::is_dir) {
                return Err(CliError::usage(format!("{} is a directory", path.display())));
            }
            let bytes = metadata.filter(std::fs::Metadata::is_file).map(|metadata| metadata.len());
            total_bytes = total_bytes.zip(bytes).map(|(total, bytes)| total + bytes);
        }
        let values = values.iter().map(|value| Bytes::from(value.clone())).collect();
        Ok(Self { files: files.to_vec(), values, skip, total_bytes, encoders: Encoders::default() })
    }

    /// Whether records are typed at a terminal.
    pub(super) fn reads_terminal(&self) -> bool {
        self.files.iter().any(|path| is_stdin(path)) && io::stdin().is_terminal()
    }

    /// Starts to read. The queue ends at the end of the input, or after an error.
    pub(super) fn start(self, options: InputOptions) -> mpsc::Receiver<Result<Chunk, CliError>> {
        let options = InputOptions { literal: self.encoders.literal(), ..options };
        let (sender, receiver) = mpsc::channel(CHUNKS_QUEUED_MAX);
        std::thread::spawn(move || {
            let record = |value: &Bytes| {
                let value = Some(value.clone())
                    .filter(|value| !(value.is_empty() && options.empty_is_tombstone));
                InputRecord { value, ..InputRecord::default() }
            };
            let given: Vec<_> = self.values.iter().map(record).collect();
            let (options, encoders, skip) = (&options, &self.encoders, self.skip);
            let mut reader =
                Reader { options, encoders, sender, skip, passed: 0, has_failed: false };
            if !given.is_empty() {
                reader.pass(Chunk { records: given, ..Chunk::default() });
            }
            for path in &self.files {
                if reader.has_failed {
                    return;
                }
                if let Err(error) = reader.read(path) {
                    // The sender may have stopped already.
                    let _gone = reader.sender.blocking_send(Err(error));
                    return;
                }
            }
        });
        receiver
    }
}

/// Reads one file after the other.
struct Reader<'a> {
    options: &'a InputOptions,
    encoders: &'a Encoders,
    sender: mpsc::Sender<Result<Chunk, CliError>>,
    /// Records still to leave out.
    skip: u64,
    /// Records read, with those left out.
    passed: u64,
    /// Whether a record did not match its schema.
    has_failed: bool,
}

impl Reader<'_> {
    fn read(&mut self, path: &Path) -> Result<(), CliError> {
        let reader: Box<dyn Read> = if is_stdin(path) {
            Box::new(io::stdin().lock())
        } else {
            Box::new(File::open(path).map_err(|error| unreadable(path, &error))?)
        };
        match input::read_records(reader, self.options, |chunk| self.pass(chunk)) {
            Ok(()) | Err(InputError::Stopped) => Ok(()),
            Err(error) => Err(bad_input(path, &error, self.passed)),
        }
    }

    /// Returns whether more is wanted.
    fn pass(&mut self, mut chunk: Chunk) -> bool {
        let count = chunk.records.len();
        let skipped = usize::try_from(self.skip).unwrap_or(usize::MAX).min(count);
        chunk.records.drain(..skipped);
        self.skip -= skipped as u64;
        let mut encoded =
            chunk.records.iter_mut().map(|record| self.encoders.encode(record)).enumerate();
        let Some((at, problem)) = encoded.find_map(|(at, outcome)| Some((at, outcome.err()?)))
        else {
            self.passed += count as u64;
            return self.sender.blocking_send(Ok(chunk)).is_ok();
        };
        let cure = self.encoders.cure(&chunk.records[at]);
        chunk.records.truncate(at);
        let passed = self.passed + (skipped + at) as u64;
        let error = CliError::error(format!("record {}: {problem}", passed + 1));
        for item in [Ok(chunk), Err(resumable(error, cure, passed))] {
            // The sender may have stopped already.
            let _gone = self.sender.blocking_send(item);
        }
        self.has_failed = true;
        false
    }
}

/// Also tries to open the file, unless it is a named pipe: its writer would take that for its only reader.
fn look_at(path: &Path) -> io::Result<std::fs::Metadata> {
    let metadata = std::fs::metadata(path)?;
    if metadata.is_file() {
        File::open(path)?;
    }
    Ok(metadata)
}

fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

fn unreadable(path: &Path, error: &io::Error) -> CliError {
    let exit = if error.kind() == io::ErrorKind::NotFound { Exit::NotFound } else { Exit::Error };
    let report = CliError::new(exit, format!("cannot read {}: {error}", path.display()));
    match exit {
        Exit::NotFound => report.with_hint("use --value to send literal text instead of a file"),
        _ => report,
    }
}

/// The error for a record that is wrong, after `passed` good ones.
fn bad_input(path: &Path, error: &InputError, passed: u64) -> CliError {
    let place =
        if is_stdin(path) { "standard input".to_owned() } else { path.display().to_string() };
    let report = CliError::error(format!("{place}: {error}"));
    let cure = match error {
        InputError::NoKey { .. } => "with -K, every record needs the key delimiter",
        InputError::TooLarge { .. } => "check the delimiter: see -D, -0 and --whole",
        InputError::Text { .. } if passed == 0 => {
            "`tidemark produce --help` describes the input of --json, --csv and --key-field"
        }
        InputError::Text { .. } => "correct the record",
        InputError::Io(_) | InputError::NotText(_) | InputError::Stopped => return report,
    };
    resumable(report, cure, passed)
}

fn resumable(report: CliError, cure: &str, passed: u64) -> CliError {
    match passed {
        0 => report.with_hint(cure),
        _ => report.with_hint(format!(
            "{cure}; {} before it passed, so resume with --skip {passed}",
            quantity::counted(passed, "record")
        )),
    }
}
