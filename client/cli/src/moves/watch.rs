//! Watches reassignments until they finish, and shows progress on standard error: a bar on a
//! terminal, otherwise periodic lines.
//!
//! Interrupting the watch does not cancel the reassignments.

use std::{
    io::{self, IsTerminal as _},
    time::{Duration, Instant},
};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tidemark_client::Admin;
use tidemark_protocol::messages::MetadataResponse;

use super::tracker::{Observation, Tracker, View};
use crate::{
    exit::{CliError, Exit},
    format::output,
    placement::{self, Partition},
};

/// Interval between requests.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between lines if there is no terminal.
const LINE_EVERY: Duration = Duration::from_secs(5);
/// How long the cluster may fail to answer: a failover during a move is no reason to stop watching.
const UNREACHABLE_MAX: Duration = Duration::from_mins(1);
/// If no byte is copied for this long, the user should know.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// Returns the cluster's metadata once `is_going` holds for no partition. A move that has ended may
/// have been cancelled: the caller checks.
pub(crate) async fn while_going(
    admin: &Admin,
    is_going: impl Fn(&MetadataResponse, &Partition) -> bool,
) -> Result<MetadataResponse, CliError> {
    let started = Instant::now();
    let mut tracker = Tracker::default();
    let mut display = Display::new();
    let mut answered = started;
    let mut moved = (0, started);
    loop {
        match look(admin, &is_going).await {
            Ok((metadata, observations)) => {
                answered = Instant::now();
                let view = tracker.observe(started.elapsed(), &observations);
                if observations.is_empty() {
                    display.end(&view);
                    return Ok(metadata);
                }
                if view.bytes_done != moved.0
                    || observations.iter().any(|look| look.bytes.is_none())
                {
                    moved = (view.bytes_done, answered);
                }
                display.update(&view, answered - moved.1 >= STALLED_AFTER);
            }
            Err(error) if answered.elapsed() < UNREACHABLE_MAX => display.missing(&error),
            Err(error) => {
                let hint =
                    "the moves continue without this command; run it again to see the progress";
                return Err(error.context("cannot track the moves any longer").with_hint(hint));
            }
        }
        // Polls, because no event tells when a move ends.
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn look(
    admin: &Admin,
    is_going: &impl Fn(&MetadataResponse, &Partition) -> bool,
) -> Result<(MetadataResponse, Vec<Observation>), CliError> {
    // Ask the controller: other brokers may not know of the moves yet.
    let mut metadata = admin.newest_whole_cluster().await?;
    metadata.topics.extend(admin.audit_placement().await?);
    let mut going = placement::partitions(&metadata.topics);
    going.retain(|it| is_going(&metadata, it));
    let seen = match super::progress(admin, &going).await {
        Ok(seen) => seen,
        // Without the leaders' answers it is still known which moves are under way.
        Err(error) if error.exit == Exit::Error => std::collections::BTreeMap::new(),
        Err(error) => return Err(error),
    };
    let observations = going.iter().map(|it| Observation::of(it, seen.get(&it.id()))).collect();
    Ok((metadata, observations))
}

/// The progress display.
struct Display {
    is_terminal: bool,
    /// On a terminal, once there is something to show.
    bar: Option<ProgressBar>,
    written: Option<Instant>,
    stalled: bool,
}

impl Display {
    fn new() -> Self {
        let is_terminal = io::stderr().is_terminal();
        Self { is_terminal, bar: None, written: None, stalled: false }
    }

    fn begin() -> ProgressBar {
        output::note(
            "Ctrl-C stops this display, not the moves; run the command again to see the progress.",
        );
        let style = ProgressStyle::with_template("[{bar:30}] {percent:>3}% {msg}");
        let style = style.expect("the template is a constant").progress_chars("=> ");
        ProgressBar::with_draw_target(Some(1), ProgressDrawTarget::stderr()).with_style(style)
    }

    fn update(&mut self, view: &View, stalled: bool) {
        if stalled && !std::mem::replace(&mut self.stalled, true) {
            self.print("no data has been copied for 30 seconds; see `tidemark cluster health`");
        }
        self.stalled &= stalled;
        self.show(view);
    }

    fn show(&mut self, view: &View) {
        if self.is_terminal {
            let bar = self.bar.get_or_insert_with(Self::begin);
            bar.set_length(view.bytes_total.max(1));
            bar.set_position(view.bytes_done);
            bar.set_message(view.line());
            bar.tick();
        } else if self.written.is_none_or(|at| at.elapsed() >= LINE_EVERY) {
            self.written = Some(Instant::now());
            output::note(view.line());
        }
    }

    fn missing(&self, error: &CliError) {
        if let Some(bar) = &self.bar {
            bar.set_message(format!("the cluster is not responding: {error}"));
            bar.tick();
        }
    }

    fn print(&self, line: &str) {
        match &self.bar {
            Some(bar) => bar.println(line),
            None => output::note(line),
        }
    }

    fn end(&mut self, view: &View) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        } else if self.written.take().is_some() {
            self.show(view);
        }
    }
}

impl Drop for Display {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
