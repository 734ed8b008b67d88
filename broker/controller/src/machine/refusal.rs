//! Errors from a controller that cannot process commands, with a hint at the active controller.

use tidemark_protocol::{ErrorCode, Failure, NodeId};

use crate::quorum::ProposeError;

/// Precedes the leader's node id in a refusal. Nodes of other releases parse it: do not change it.
const LEADER_MARK: &str = "the active controller is node ";

/// The refusal of a node that is not the active controller. Names the active one if it is known.
pub fn not_controller(leader: Option<NodeId>) -> Failure {
    let message = match leader {
        Some(leader) => format!("{LEADER_MARK}{leader}"),
        None => "no active controller is known: an election is running, or no majority of \
                 controllers is reachable"
            .to_owned(),
    };
    Failure::new(ErrorCode::NotController, message)
}

/// The active controller that a refusal names, if any.
pub fn leader_hint(failure: &Failure) -> Option<NodeId> {
    let id = failure.message.strip_prefix(LEADER_MARK)?;
    id.parse().ok().filter(|_| failure.code == ErrorCode::NotController)
}

/// The error for a command that may be in the log. `NotController` would say that it had no effect.
pub(super) fn abandoned(cause: &Failure) -> Failure {
    if cause.code != ErrorCode::NotController {
        return cause.clone();
    }
    Failure::new(ErrorCode::Timeout, "the controller lost its leadership before the commit")
}

pub(super) fn not_proposed(error: &ProposeError, leader: Option<NodeId>) -> Failure {
    let code = match error {
        ProposeError::NotLeader => return not_controller(leader),
        ProposeError::TooLarge { .. } => ErrorCode::TooLarge,
        ProposeError::Full => ErrorCode::DiskFull,
        ProposeError::Failed(_) => ErrorCode::StorageFailed,
    };
    Failure::new(code, error.to_string())
}

/// The refusal of any decision before the raise to the minimum feature level.
pub(super) fn below_minimum() -> Failure {
    Failure::new(ErrorCode::NotReady, "the controller has yet to raise the feature level; retry")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_active_controller() {
        assert_eq!(leader_hint(&not_controller(Some(7))), Some(7));
        assert_eq!(leader_hint(&not_controller(None)), None);
        let other = Failure::new(ErrorCode::Timeout, not_controller(Some(7)).message);
        assert_eq!(leader_hint(&other), None);
    }
}
