//! The retry policy for a command to the active controller: the timeout of an attempt, when to
//! retry, and when to give up. It does no I/O; the controller client sends the attempts.

use tidemark_controller::Command;
use tidemark_protocol::{ErrorCode, Failure, NodeId, quantity::millis};

use crate::peers::pause;

/// How long one node may take before the next attempt.
pub(super) const ATTEMPT_TIMEOUT_MS: u64 = 2_000;

/// A command that is tried until it is carried out or its time is over.
#[derive(Clone, Debug)]
pub(crate) struct PendingCommand {
    command: Command,
    deadline_ms: u64,
    failures: u32,
}

impl PendingCommand {
    pub(crate) fn new(command: Command, deadline_ms: u64) -> Self {
        Self { command, deadline_ms, failures: 0 }
    }

    /// The command as the next attempt sends it: a repeated one says so, since it may have been
    /// carried out before.
    pub(crate) fn command(&self) -> &Command {
        &self.command
    }

    /// How long an attempt may take that begins now; 0: the time is over.
    pub(crate) fn attempt_timeout_ms(&self, now_ms: u64) -> u64 {
        self.deadline_ms.saturating_sub(now_ms).min(ATTEMPT_TIMEOUT_MS)
    }

    /// An attempt has failed. Gives the pause before the next one; `None`: the failure is final.
    pub(crate) fn retry_in_ms(
        &mut self,
        me: NodeId,
        now_ms: u64,
        failure: &Failure,
    ) -> Option<u64> {
        self.failures += 1;
        let pause_ms = millis(pause(self.failures, me));
        if !is_worth_another_try(failure.code) || now_ms + pause_ms >= self.deadline_ms {
            return None;
        }
        self.command.mark_repeated();
        Some(pause_ms)
    }
}

/// Whether the next attempt may end otherwise, because another node is asked or the same one is
/// further by then.
pub(super) fn is_worth_another_try(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotController
            | ErrorCode::NotReady
            | ErrorCode::Timeout
            | ErrorCode::Overloaded
            | ErrorCode::DuplicateBroker
    )
}
