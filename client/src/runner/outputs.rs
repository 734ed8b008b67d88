//! The outputs of finished records, until their commit.
//!
//! Invariant: no handler starts while the waiting outputs exceed their limit, and a commit takes those of no further lane
//! once it has reached that limit, which follows the rate of commits. So memory is bounded, and a transaction ends well
//! within its timeout even if a quota slows it down.

use std::{
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use tidemark_protocol::Offset;
use tokio::sync::Notify;

use super::committer::Partition;
use crate::ProducerRecord;

const LIMIT_BYTES_MIN: usize = 4 << 10;
const LIMIT_BYTES_MAX: usize = 4 << 20;
/// For how long the commit of as many bytes as the limit should take at most.
const COMMIT_TIME: Duration = Duration::from_secs(2);

/// A consumed record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Input {
    pub(super) partition: Partition,
    pub(super) offset: Offset,
}

#[derive(Debug)]
pub(super) struct Output {
    pub(super) record: ProducerRecord,
    pub(super) input: Input,
    pub(super) is_dead_letter: bool,
}

impl Output {
    pub(super) fn bytes(&self) -> usize {
        let ProducerRecord { key, value, headers, .. } = &self.record;
        let parts = [key, value].into_iter().chain(headers.iter().map(|header| &header.value));
        size_of::<Self>() + parts.flatten().map(bytes::Bytes::len).sum::<usize>()
    }
}

/// Counts the waiting outputs of all lanes of a session.
#[derive(Debug)]
pub(super) struct Budget {
    waiting_bytes: AtomicUsize,
    limit_bytes: AtomicUsize,
    changed: Notify,
}

impl Budget {
    pub(super) fn new() -> Self {
        Self {
            waiting_bytes: 0.into(),
            limit_bytes: LIMIT_BYTES_MIN.into(),
            changed: Notify::new(),
        }
    }

    pub(super) fn limit_bytes(&self) -> usize {
        self.limit_bytes.load(Relaxed)
    }

    pub(super) fn is_spent(&self) -> bool {
        self.waiting_bytes.load(Relaxed) >= self.limit_bytes.load(Relaxed)
    }

    pub(super) fn charge(&self, bytes: usize) {
        self.waiting_bytes.fetch_add(bytes, Relaxed);
    }

    pub(super) fn refund(&self, bytes: usize) {
        self.waiting_bytes.fetch_sub(bytes, Relaxed);
        self.changed.notify_waiters();
    }

    /// Adapts the limit to a commit of this many bytes.
    pub(super) fn observe(&self, bytes: usize, took: Duration) {
        self.limit_bytes.store(next_limit(self.limit_bytes.load(Relaxed), bytes, took), Relaxed);
        self.changed.notify_waiters();
    }

    pub(super) async fn renewed(&self) {
        loop {
            let changed = pin!(self.changed.notified());
            if !self.is_spent() {
                return;
            }
            changed.await;
        }
    }
}

fn next_limit(limit: usize, bytes: usize, took: Duration) -> usize {
    if bytes < limit && took < COMMIT_TIME {
        return limit;
    }
    let in_time = bytes as u128 * COMMIT_TIME.as_micros() / took.as_micros().max(1);
    let in_time = usize::try_from(in_time).unwrap_or(usize::MAX);
    in_time.min(2 * limit).clamp(LIMIT_BYTES_MIN, LIMIT_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_doubles_after_a_quick_commit_and_fits_a_slow_one() {
        let (quick, slow) = (Duration::from_millis(10), 4 * COMMIT_TIME);
        assert_eq!(next_limit(1 << 20, 1 << 20, quick), 2 << 20);
        assert_eq!(next_limit(LIMIT_BYTES_MAX, LIMIT_BYTES_MAX, quick), LIMIT_BYTES_MAX);
        assert_eq!(next_limit(1 << 20, 1 << 20, slow), 1 << 18);
        assert_eq!(next_limit(1 << 20, 0, quick), 1 << 20);
        assert_eq!(next_limit(1 << 20, 0, slow), LIMIT_BYTES_MIN);
    }
}
