//! Logging to standard error, as text or JSON. Nothing is logged to standard output.

use std::io::{self, IsTerminal};

use tracing_subscriber::{EnvFilter, util::SubscriberInitExt};

use crate::config::value::{Kind, LogFormat, LogLevel};

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    #[error("TIDEMARK_LOG is not a list of filters such as `info,tidemark_storage=debug`: {0}")]
    Filter(#[from] tracing_subscriber::filter::ParseError),
    #[error("logging is already initialized")]
    Twice(#[from] tracing_subscriber::util::TryInitError),
}

/// Sends events of `level` and above to standard error. `filter`, the content of `TIDEMARK_LOG`,
/// overrides the level. Call it once per process, because tracing keeps its subscriber globally.
pub fn start(level: LogLevel, format: LogFormat, filter: Option<&str>) -> Result<(), LoggingError> {
    let level = LogLevel::render(&level);
    // The level does not apply to audit events, but a filter can name their target.
    let filter = EnvFilter::try_new(format!("audit=info,{}", filter.unwrap_or(&level)))?;
    // A line that cannot be written is lost. Reporting that on standard error, which is what
    // failed, would panic the logging thread.
    let builder = tracing_subscriber::fmt().log_internal_errors(false);
    let builder = builder.with_env_filter(filter).with_writer(io::stderr);
    match format {
        LogFormat::Text if io::stderr().is_terminal() => {
            // An operator who reads along knows the program and the date.
            builder.compact().with_target(false).finish().try_init()?;
        }
        LogFormat::Text => builder.compact().with_ansi(false).finish().try_init()?,
        LogFormat::Json => builder.json().flatten_event(true).finish().try_init()?,
    }
    Ok(())
}
