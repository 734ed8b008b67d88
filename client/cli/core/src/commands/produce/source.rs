//! Reads files and standard input into a bounded queue, on a dedicated thread.
//!
//! Only records that pass the [`Checks`] reach the queue. Input that can be read twice is checked
//! whole first, so that an invalid file sends nothing.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Seek as _},
    ops::ControlFlow,
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{encode::Encoders, placement::Placement, rules::Rules};
use crate::{
    exit::{CliError, Exit},
    format::{
        input::{self, Chunk, InputError, InputOptions, InputRecord},
        quantity,
    },
};

/// Most chunks read ahead of the sender.
const CHUNKS_QUEUED_MAX: usize = 16;

/// What the topic requires of the records.
#[derive(Debug)]
pub(super) struct Checks {
    pub(super) rules: Rules,
    /// `None`: the partitions in the input are ignored.
    pub(super) placement: Option<Placement>,
}

/// Why the input is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    Check,
    Send,
}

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
    pub(super) fn start(
        self,
        options: InputOptions,
        mut checks: Checks,
        pass: Pass,
    ) -> mpsc::Receiver<Result<Chunk, CliError>> {
        let options = InputOptions { literal: self.encoders.literal(), ..options };
        let (sender, receiver) = mpsc::channel(CHUNKS_QUEUED_MAX);
        std::thread::spawn(move || {
            let mut read = |pass: Pass, emit: &dyn Fn(Chunk) -> bool| {
                let checks = &mut checks;
                Reader { source: &self, options: &options, checks, pass, emit, passed: 0 }
                    .read_all()
            };
            let mut outcome = Ok(());
            if pass == Pass::Send && self.total_bytes.is_some() {
                outcome = read(Pass::Check, &|_| !sender.is_closed());
            }
            let outcome =
                outcome.and_then(|()| read(pass, &|chunk| sender.blocking_send(Ok(chunk)).is_ok()));
            if let Err(error) = outcome {
                // The receiver may have stopped already.
                let _gone = sender.blocking_send(Err(error));
            }
        });
        receiver
    }
}

/// One pass over all files.
struct Reader<'a> {
    source: &'a Source,
    options: &'a InputOptions,
    checks: &'a mut Checks,
    pass: Pass,
    /// Takes valid records, and returns whether more are wanted.
    emit: &'a dyn Fn(Chunk) -> bool,
    /// Records that were skipped or emitted.
    passed: u64,
}

/// A break ends the pass, with an error unless no more records are wanted.
type Flow = ControlFlow<Result<(), CliError>>;

impl Reader<'_> {
    fn read_all(mut self) -> Result<(), CliError> {
        let source = self.source;
        let record = |value: &Bytes| {
            let value = Some(value.clone())
                .filter(|value| !(value.is_empty() && self.options.empty_is_tombstone));
            InputRecord { value, ..InputRecord::default() }
        };
        let given =
            Chunk { records: source.values.iter().map(record).collect(), ..Chunk::default() };
        if let ControlFlow::Break(outcome) = self.take(given) {
            return outcome;
        }
        for path in &source.files {
            let flow = self.read(path).map_err(|error| unreadable(path, &error))?;
            if let ControlFlow::Break(outcome) = flow {
                return outcome;
            }
        }
        self.check_placement()
    }

    fn read(&mut self, path: &Path) -> io::Result<Flow> {
        let mut file = if is_stdin(path) {
            File::from(io::stdin().as_fd().try_clone_to_owned()?)
        } else {
            File::open(path)?
        };
        // Standard input shares its position with the next pass.
        let is_read_again = self.pass == Pass::Check && self.source.total_bytes.is_some();
        let start = is_read_again.then(|| file.stream_position()).transpose()?;
        let mut flow = ControlFlow::Continue(());
        let outcome = input::read_records(&file, self.options, |chunk| {
            flow = self.take(chunk);
            flow.is_continue()
        });
        if let Some(start) = start {
            file.seek(io::SeekFrom::Start(start))?;
        }
        Ok(match outcome {
            Ok(()) | Err(InputError::Stopped) => flow,
            Err(error) => ControlFlow::Break(Err(self.resumable(bad_input(path, &error)))),
        })
    }

    /// Emits the records of `chunk` up to the first invalid one.
    fn take(&mut self, mut chunk: Chunk) -> Flow {
        let to_skip = usize::try_from(self.source.skip.saturating_sub(self.passed));
        let skipped = to_skip.unwrap_or(usize::MAX).min(chunk.records.len());
        chunk.records.drain(..skipped);
        self.passed += skipped as u64;
        let mut outcomes = chunk.records.iter_mut().map(|record| self.admit(record)).enumerate();
        let refused = outcomes.find_map(|(at, outcome)| Some((at, outcome.err()?)));
        if let Some((at, _)) = &refused {
            chunk.records.truncate(*at);
        }
        // A check decides at its end, when it knows the highest partition.
        if self.pass == Pass::Send
            && let Err(error) = self.check_placement()
        {
            return ControlFlow::Break(Err(error));
        }
        self.passed += chunk.records.len() as u64;
        let is_wanted = (self.emit)(chunk);
        match refused {
            Some((_, error)) => {
                let message = format!("record {}: {}", self.passed + 1, error.message);
                ControlFlow::Break(Err(self.resumable(CliError { message, ..error })))
            }
            None if is_wanted => ControlFlow::Continue(()),
            None => ControlFlow::Break(Ok(())),
        }
    }

    /// Encodes a record with its schemas, and checks the result.
    fn admit(&mut self, record: &mut InputRecord) -> Result<(), CliError> {
        let encoders = &self.source.encoders;
        if let Err(problem) = encoders.encode(record) {
            return Err(CliError::error(problem).with_hint(encoders.cure(record)));
        }
        self.checks.rules.check(record)?;
        if let Some(placement) = &mut self.checks.placement {
            placement.observe(record);
        }
        Ok(())
    }

    fn check_placement(&self) -> Result<(), CliError> {
        let verdict = self.checks.placement.as_ref().map_or(Ok(()), Placement::verdict);
        verdict.map_err(|error| self.resumable(error))
    }

    /// Adds how to resume, if records were sent.
    fn resumable(&self, error: CliError) -> CliError {
        if self.pass == Pass::Check || self.passed == 0 {
            return error;
        }
        let cure = error.hint.as_ref().map_or_default(|cure| format!("{cure}; "));
        let passed = quantity::counted(self.passed, "record");
        error.with_hint(format!("{cure}{passed} passed, so resume with --skip {}", self.passed))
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

fn bad_input(path: &Path, error: &InputError) -> CliError {
    let place =
        if is_stdin(path) { "standard input".to_owned() } else { path.display().to_string() };
    let report = CliError::error(format!("{place}: {error}"));
    report.with_hint(match error {
        InputError::NoKey { .. } => "with -K, every record needs the key delimiter",
        InputError::TooLarge { .. } => "check the delimiter: see -D, -0 and --whole",
        InputError::Text { .. } => "`tidemark produce --help` describes the input",
        InputError::NotText(_) => {
            "`iconv -f ENCODING -t UTF-8` converts text, and --whole sends a file as it is"
        }
        InputError::Io(_) | InputError::Stopped => "check the file",
    })
}
