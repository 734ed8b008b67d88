//! Keeps a controller that is blocked on its disk from losing leadership.
//!
//! The controller thread fsyncs before it sends, which can take a second on a disk that is busy
//! with records. Its peers would treat the silence as a failure and elect another controller, whose
//! disk may be no faster. A task therefore resends the last quorum messages that hold off an
//! election, and the peers see them as duplicates. If the disk stalls much longer, the task stops
//! too, and the peers hold an election.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use tidemark_protocol::messages::VoterId;

/// Shared by the controller's thread and the task. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Keepalive(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// Since when the thread has been busy.
    busy_since: Option<Instant>,
    /// The last message to each peer that can be repeated.
    said: BTreeMap<VoterId, Bytes>,
}

impl Keepalive {
    /// The thread begins to work, and may block on its disk.
    pub(super) fn begin(&self, now: Instant) {
        self.state().busy_since = Some(now);
    }

    pub(super) fn end(&self) {
        self.state().busy_since = None;
    }

    /// Records a message that was sent and may arrive twice.
    pub(super) fn note(&self, to: VoterId, message: Bytes) {
        self.state().said.insert(to, message);
    }

    /// Forgets all messages, because the leader has changed.
    pub(super) fn forget(&self) {
        self.state().said.clear();
    }

    /// The messages to repeat: some if the thread has been busy for longer than `after`, but not
    /// for `until`.
    pub(super) fn due(
        &self,
        now: Instant,
        after: Duration,
        until: Duration,
    ) -> Vec<(VoterId, Bytes)> {
        let state = self.state();
        let busy = state.busy_since.map(|since| now.saturating_duration_since(since));
        if busy.is_none_or(|busy| busy < after || busy >= until) {
            return Vec::new();
        }
        state.said.iter().map(|(to, message)| (*to, message.clone())).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::DirectoryId;

    use super::*;

    #[test]
    fn who_is_busy_repeats_itself_for_a_while() {
        let [after, until] = [60, 1_500].map(Duration::from_millis);
        let start = Instant::now();
        let pulse = Keepalive::default();
        let due = |ms| pulse.due(start + Duration::from_millis(ms), after, until).len();
        let to = VoterId { node: 2, directory: DirectoryId([2; 16]) };
        pulse.note(to, Bytes::from_static(b"old"));
        pulse.note(to, Bytes::from_static(b"here"));
        assert_eq!(due(100), 0, "it speaks for itself");
        pulse.begin(start);
        assert_eq!([due(59), due(60), due(1_499), due(1_500)], [0, 1, 1, 0]);
        assert_eq!(pulse.due(start + after, after, until), [(to, Bytes::from_static(b"here"))]);
        pulse.forget();
        assert_eq!(due(100), 0);
        pulse.note(to, Bytes::new());
        pulse.end();
        assert_eq!(due(100), 0);
    }
}
