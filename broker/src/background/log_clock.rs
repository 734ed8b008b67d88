//! Tells the logs the time, so that batches in the page cache are verified again when their last
//! verification is old. Storage reads no clock itself.

use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::{disk::SegmentFiles, process::tasks::Shutdown};

/// Each step costs an open file one more remembered range for its writer, and for each reader.
const STEP: Duration = Duration::from_secs(5);

/// Runs until shutdown.
pub(crate) async fn run(files: SegmentFiles, shutdown: Shutdown) {
    let started = Instant::now();
    let mut ticks = interval(STEP);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while shutdown.or_stop(ticks.tick()).await.is_some() {
        // Whole seconds, so that the timer's jitter does not delay an expiry by a step.
        files.set_time(started.elapsed().as_secs() * 1000);
    }
}
