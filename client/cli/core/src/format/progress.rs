//! A progress bar on standard error: records, bytes, rate and time remaining. It is hidden if
//! standard error is not a terminal, and for short operations.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::format::quantity;

/// Work that takes less time shows no bar.
const SHOW_AFTER: Duration = Duration::from_millis(400);
const REDRAW_EVERY: Duration = Duration::from_millis(100);

/// A progress bar that may be hidden.
#[derive(Debug)]
pub struct Progress {
    bar: ProgressBar,
    started: Instant,
    redrawn: Instant,
    /// Whether the bar is shown, or never will be.
    shown: bool,
}

impl Progress {
    /// `total` has the unit of the position in [`Progress::update`]; `None` shows no time left.
    pub fn new(total: Option<u64>) -> Self {
        let (bar, template) = match total {
            Some(total) => {
                (ProgressBar::new(total.max(1)), "{msg} [{wide_bar}] {percent:>3}% {eta} left")
            }
            None => (ProgressBar::no_length(), "{spinner} {msg} {elapsed}"),
        };
        bar.set_draw_target(ProgressDrawTarget::hidden());
        let style = ProgressStyle::with_template(template).expect("the template is a constant");
        bar.set_style(style.progress_chars("=> "));
        let started = Instant::now();
        Self { bar, started, redrawn: started, shown: false }
    }

    /// A bar that is never shown.
    pub fn hidden() -> Self {
        let mut hidden = Self::new(None);
        hidden.shown = true;
        hidden
    }

    /// Updates the bar; cheap enough to call for every batch.
    pub fn update(&mut self, position: u64, records: u64, bytes: u64) {
        let now = Instant::now();
        if now - self.redrawn < REDRAW_EVERY {
            return;
        }
        self.redrawn = now;
        let elapsed = now - self.started;
        if !self.shown && elapsed >= SHOW_AFTER {
            self.shown = true;
            // Stays hidden if standard error is no terminal.
            self.bar.set_draw_target(ProgressDrawTarget::stderr());
        }
        self.bar.set_position(position);
        self.bar.set_message(format!(
            "{} records, {} ({}/s)",
            quantity::count(records),
            quantity::bytes(bytes),
            quantity::rate(quantity::per_second(records, elapsed)),
        ));
        self.bar.tick();
    }

    /// Removes the bar, so that the summary starts on a clean line.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

/// One line about something that is waited for, on standard error if that is a terminal.
#[derive(Debug)]
pub struct Status(ProgressBar);

impl Status {
    #[expect(clippy::new_without_default, reason = "it draws on the terminal")]
    pub fn new() -> Self {
        let style = ProgressStyle::with_template("{msg}").expect("the template is a constant");
        Self(ProgressBar::no_length().with_style(style))
    }

    pub fn show(&self, text: String) {
        self.0.set_message(text);
        self.0.tick();
    }
}

impl Drop for Status {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.finish();
    }
}
