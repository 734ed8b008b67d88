//! The scrubber: slowly reads back everything that this broker stores, and verifies it.
//!
//! Records that no consumer reads for months could otherwise rot unnoticed until the other replicas
//! are corrupt too. Corruption is handled as for any other read: a leader hands over its
//! leadership, and a follower replicates the records again.

use std::{ops::Range, sync::Arc, time::Duration};

use tidemark_partitions::{reads::read_failure, view::PartitionView};
use tidemark_protocol::Offset;
use tidemark_runtime::{metrics::Metrics, sandbox::Report, tasks::Shutdown};
use tidemark_storage::{ReadError, Scrubbed};
use tokio::time::{Instant, sleep, sleep_until};

use crate::Node;

/// Bytes read at once.
const STEP_BYTES: usize = 1 << 20;
/// Shortest pause after a step: at most some 30 MB/s are read, however much there is.
const PAUSE_MIN: Duration = Duration::from_millis(30);
/// Longest pause after a step: small logs are verified soon after a start.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Longest wait before the first round, so that a start is not disturbed.
const START_WAIT_MAX: Duration = Duration::from_mins(10);

/// Verifies all logs every `scrub_interval`, until shutdown.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    let interval = node.config.scrub_interval;
    if interval.is_zero() {
        return;
    }
    let rounds = async {
        let mut next = Instant::now() + interval.min(START_WAIT_MAX);
        loop {
            sleep_until(next).await;
            next += interval;
            scrub_all(&node, interval).await;
        }
    };
    shutdown.or_stop(rounds).await;
}

async fn scrub_all(node: &Node, interval: Duration) {
    // Each process begins with another log, so that all have their turn where no process lives for
    // a whole round.
    let mut logs = node.partitions.all();
    logs.sort_unstable_by_key(|view| view.id);
    let [.., high, low] = node.incarnation.0;
    let first = usize::from(u16::from_be_bytes([high, low])) % logs.len().max(1);
    logs.rotate_left(first);
    let bytes: u64 = logs.iter().map(|view| view.reader.size_bytes()).sum();
    let steps = u32::try_from(bytes / STEP_BYTES as u64).unwrap_or(u32::MAX);
    let pause = (interval / steps.max(1)).clamp(PAUSE_MIN, PAUSE_MAX);
    // Newer records wait for the next round. Otherwise a log that grows faster than it is read
    // would keep all others from their turn.
    let ends: Vec<_> = logs.iter().map(|view| view.reader.log_end_offset()).collect();
    for (view, end) in logs.into_iter().zip(ends) {
        let mut unverified = Unverified(view.reader.log_start_offset()..end);
        while let Some(offset) = unverified.first() {
            let was_whole = view.reader.damaged_from().is_none();
            let (step_view, metrics) = (Arc::clone(&view), node.metrics.clone());
            let step = node.cold_reads.run(move || scrub(&step_view, offset, &metrics)).await;
            let Ok((following, read_bytes)) = step else { return };
            if was_whole && view.reader.damaged_from().is_some() {
                node.tasks.report(Report::Happened("corruption found by the scrubber"));
            }
            unverified.continue_at(following);
            if read_bytes > 0 {
                sleep(pause_after(read_bytes, pause)).await;
            }
        }
    }
}

/// A step ends with its segment, so it may be short. With the full pause after each, a round over many
/// small segments would take far longer than the interval.
fn pause_after(read_bytes: u64, full: Duration) -> Duration {
    let step = u32::try_from(STEP_BYTES).expect("a step is small");
    let read = u32::try_from(read_bytes).map_or(step, |read| read.min(step));
    (full * read / step).max(PAUSE_MIN)
}

/// The offsets of one log that this round has yet to verify.
struct Unverified(Range<Offset>);

impl Unverified {
    fn first(&self) -> Option<Offset> {
        (!self.0.is_empty()).then_some(self.0.start)
    }

    /// `None`: the last step has reached the end of the log.
    fn continue_at(&mut self, offset: Option<Offset>) {
        self.0.start = offset.unwrap_or(self.0.end);
    }
}

/// Verifies a part of a log, from `offset` on. Returns where to go on, unless that was the end, and how
/// many bytes were read. May block.
fn scrub(view: &PartitionView, offset: Offset, metrics: &Metrics) -> (Option<Offset>, u64) {
    match view.reader.scrub(offset, STEP_BYTES) {
        Ok(Scrubbed { next_offset, read_bytes, only_in_memory }) => {
            metrics.disk().scrubbed(read_bytes);
            if let Some(range) = only_in_memory {
                metrics.disk().checksum_failed();
                tracing::error!(
                    partition = %view.name(), ?range,
                    "these offsets are corrupt on disk and intact only in the page cache; if \
                     there is no other replica, copy the topic before this broker stops"
                );
            }
            (next_offset, read_bytes)
        }
        Err(error) => {
            let next = match &error {
                ReadError::Corrupt { range } => Some(range.end.max(offset + 1)),
                ReadError::OutOfRange { .. } | ReadError::Disk(_) => None,
            };
            let failure = read_failure(view, offset, error, metrics);
            tracing::debug!(%failure, "a scrub has found damage, or a log that is gone");
            (next.filter(|next| *next < view.reader.log_end_offset()), 0)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(offsets: Range<Offset>, following: impl Fn(Offset) -> Option<Offset>) -> Vec<Offset> {
        let (mut unverified, mut steps) = (Unverified(offsets), Vec::new());
        while let Some(offset) = unverified.first().filter(|_| steps.len() < 10) {
            steps.push(offset);
            unverified.continue_at(following(offset));
        }
        steps
    }

    #[test]
    fn the_pause_is_in_proportion_to_what_was_read() {
        let step = STEP_BYTES as u64;
        assert_eq!(pause_after(3 * step, PAUSE_MAX), PAUSE_MAX);
        assert_eq!(pause_after(step / 4, PAUSE_MAX), PAUSE_MAX / 4);
        assert_eq!(pause_after(100, PAUSE_MAX), PAUSE_MIN);
    }

    #[test]
    fn a_round_leaves_a_log_that_grows_faster_than_it_is_read() {
        assert_eq!(steps(5..30, |offset| Some(offset + 10)), [5, 15, 25]);
    }

    #[test]
    fn a_round_leaves_a_log_that_has_become_shorter() {
        assert_eq!(steps(5..30, |_| None), [5]);
    }
}
