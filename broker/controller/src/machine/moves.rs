//! The active controller's part in [moves that only remove replicas](crate::moves).

use tidemark_protocol::Failure;

use super::ControllerMachine;
use crate::{decide::complete_moves, moves::CompleteMoves, quorum::Quorum};

#[doc(hidden)]
impl<Q: Quorum> ControllerMachine<Q> {
    /// Makes such moves wait for [`Self::complete_moves`], which the owner must then call.
    #[must_use]
    pub fn with_verified_moves(self) -> Self {
        Self { verifies_moves: true, ..self }
    }

    /// Proposes to complete verified moves. If leadership of the quorum changes before a committed
    /// [`Image`](crate::Image) shows that, ask again.
    pub(crate) fn complete_moves(
        &mut self,
        now_ms: u64,
        command: &CompleteMoves,
    ) -> Result<(), Failure> {
        self.propose_decided(now_ms, None, |image| complete_moves::decide(image, command))
    }
}
