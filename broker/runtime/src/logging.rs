//! Logging to standard error, as text or JSON. Nothing is logged to standard output.
//!
//! A thread of its own writes the lines, because standard error can be a file on a hung disk, or a
//! full pipe.

mod queue;

use std::{
    io::{self, IsTerminal, Write as _},
    sync::Arc,
    time::Duration,
};

use tracing_subscriber::{EnvFilter, util::SubscriberInitExt};

use self::queue::Queue;
use crate::{
    config::value::{Kind, LogFormat, LogLevel},
    tasks::{Shutdown, Tasks},
};

/// How long the end of the process waits for a log that blocks.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    #[error("TIDEMARK_LOG is not a list of filters such as `info,tidemark_storage=debug`: {0}")]
    Filter(#[from] tracing_subscriber::filter::ParseError),
    #[error("logging is already initialized")]
    Twice(#[from] tracing_subscriber::util::TryInitError),
    #[error("cannot start the thread that writes the log: {0}")]
    Thread(#[from] io::Error),
}

/// The running log.
#[derive(Clone, Debug)]
#[must_use = "the last lines are lost without `finish`"]
pub struct Log(Arc<Queue>);

impl Log {
    /// Adds `text` as it is, and waits briefly until all lines are written. Call it before the process ends.
    pub fn finish(&self, text: &str) {
        (&*self.0).write_all(text.as_bytes()).expect("the queue never fails");
        self.0.drain(DRAIN_TIMEOUT);
    }
}

/// Sends events of `level` and above to standard error. `filter`, the content of `TIDEMARK_LOG`,
/// overrides the level. Call it once per process, because tracing keeps its subscriber globally.
pub fn start(
    level: LogLevel,
    format: LogFormat,
    filter: Option<&str>,
) -> Result<Log, LoggingError> {
    let level = LogLevel::render(&level);
    // The level does not apply to audit events, but a filter can name their target.
    let filter = EnvFilter::try_new(format!("audit=info,{}", filter.unwrap_or(&level)))?;
    let queue = Arc::new(Queue::default());
    // An internal error would be written to standard error by the thread that logs.
    let builder = tracing_subscriber::fmt().log_internal_errors(false);
    let builder = builder.with_env_filter(filter).with_writer(Arc::clone(&queue));
    match format {
        LogFormat::Text if io::stderr().is_terminal() => {
            // An operator who reads along knows the program and the date.
            builder.compact().with_target(false).finish().try_init()?;
        }
        LogFormat::Text => builder.compact().with_ansi(false).finish().try_init()?,
        LogFormat::Json => builder.json().flatten_event(true).finish().try_init()?,
    }
    let log = Log(Arc::clone(&queue));
    let report = |dropped| tracing::error!(dropped, "dropped log lines: standard error is blocked");
    // Not awaited: the thread writes until the process ends.
    Tasks::new(Shutdown::new()).spawn_thread("log", move || {
        loop {
            queue.write_next(&mut io::stderr(), report);
        }
    })?;
    Ok(log)
}
