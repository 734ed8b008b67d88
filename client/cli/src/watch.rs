//! `--watch`: reprints a report periodically until a signal arrives.

use std::{pin::pin, time::Duration};

use clap::Args;

use crate::{
    commands::consume,
    exit::{CliError, Exit},
    format::{
        output::{self, Report},
        quantity,
    },
    session::Session,
    stop::Stop,
};

/// Failures in a row that are no reason to stop: a broker may restart meanwhile.
const FAILURES_MAX: u32 = 30;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct WatchArgs {
    /// Refresh every two seconds until Ctrl-C, or at another interval, as in --watch=10s
    #[arg(long, value_name = "INTERVAL", value_parser = parse_interval)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "2s")]
    watch: Option<Duration>,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    match quantity::parse_duration(text)? {
        interval if interval >= Duration::from_millis(100) => Ok(interval),
        _ => Err("the interval must be at least 100ms".to_owned()),
    }
}

impl WatchArgs {
    pub(crate) fn interval(self) -> Option<Duration> {
        self.watch
    }
}

/// Prints what `fetch` returns until a signal arrives or the cluster stays silent.
pub(crate) async fn repeat<R: Report>(
    session: &Session,
    interval: Duration,
    fetch: impl AsyncFn() -> Result<R, CliError>,
) -> Result<Exit, CliError> {
    let mut stop = Stop::new()?;
    let mut reader_closed = pin!(consume::reader_closed());
    let mut failures = 0;
    loop {
        let fetched = tokio::select! {
            fetched = fetch() => fetched,
            _ = stop.next() => return Ok(Exit::Success),
        };
        match fetched {
            Ok(report) => {
                failures = 0;
                session.output.print_again(&report)?;
            }
            Err(error) if failures < FAILURES_MAX && error.exit != Exit::NotFound => {
                failures += 1;
                output::note(error);
            }
            Err(error) => return Err(error),
        }
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            _ = stop.next() => return Ok(Exit::Success),
            () = &mut reader_closed => return Ok(Exit::Success),
        }
    }
}
