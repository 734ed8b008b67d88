//! The retry policy for a request to the active controller: the timeout of an attempt, when to
//! retry, and what to report. It does no I/O; the controller client makes the attempts.
//!
//! Invariant: once an attempt may have taken effect, the request ends with the controller's decision
//! or with `Timeout`. Clients take the other transient errors to mean that nothing was changed, so
//! whatever loses track of an attempt, a controller or a connection, reports `Timeout`.

use tidemark_protocol::{ErrorCode, Failure, NodeId, quantity::millis};

use crate::peers::pause;

/// How long one node may take before the next attempt.
const ATTEMPT_TIMEOUT_MS: u64 = 2_000;

/// The attempts of one request. Times count from its start.
#[derive(Clone, Debug)]
pub(crate) struct Attempts {
    deadline_ms: u64,
    failures: u32,
    may_have_taken_effect: bool,
}

impl Attempts {
    pub(crate) fn new(deadline_ms: u64) -> Self {
        Self { deadline_ms, failures: 0, may_have_taken_effect: false }
    }

    /// How long an attempt may take that begins now; 0: the time is over.
    pub(crate) fn timeout_ms(&self, now_ms: u64) -> u64 {
        self.deadline_ms.saturating_sub(now_ms).min(ATTEMPT_TIMEOUT_MS)
    }

    /// An attempt has failed. Gives the pause before the next one; `None`: the request ends.
    pub(crate) fn retry_in_ms(
        &mut self,
        me: NodeId,
        now_ms: u64,
        failure: &Failure,
    ) -> Option<u64> {
        self.failures += 1;
        self.may_have_taken_effect |= failure.code == ErrorCode::Timeout;
        let pause_ms = millis(pause(self.failures, me));
        let may_pass = is_transient(failure.code) || failure.code == ErrorCode::DuplicateBroker;
        (may_pass && now_ms + pause_ms < self.deadline_ms).then_some(pause_ms)
    }

    /// What to report of a request whose `last` attempt, or whose wait for a controller, has failed.
    pub(crate) fn outcome(&self, last: Failure) -> Failure {
        if self.may_have_taken_effect && is_transient(last.code) {
            Failure::new(ErrorCode::Timeout, last.message)
        } else {
            last
        }
    }
}

/// Whether the error says nothing about the request itself.
fn is_transient(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotController | ErrorCode::NotReady | ErrorCode::Timeout | ErrorCode::Overloaded
    )
}
