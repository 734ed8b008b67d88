//! Faults that hit controllers at the moment when something must be durable.

use super::{Event, FaultClass, FaultStep, MS, NodeId, Verdict, World};

/// The step of a controller after which the power is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) enum QuorumStep {
    /// It has entered a new term.
    Vote,
    /// It is the first to deliver an entry.
    Commit,
}

impl World {
    /// Starts an election, in which a controller will lose power.
    pub(super) fn lose_power_at_vote(&mut self) -> Verdict {
        let Some((leader, _)) = self.leading_controller() else { return Ok(()) };
        self.fatal_step = Some(QuorumStep::Vote);
        if self.core.chance(500) {
            return self.run_fault_step(FaultStep::Crash { node: leader });
        }
        self.with_process(leader, |process, _| process.broker.transfer_leadership());
        self.after_node(leader)
    }

    /// Changes the metadata. All controllers will lose power when a change is committed.
    pub(super) fn lose_power_at_commit(&mut self) -> Verdict {
        self.fatal_step = Some(QuorumStep::Commit);
        self.change_settings()
    }

    /// Cuts the power if a fault waits for this step of node `id`.
    pub(in crate::sim) fn quorum_stepped(&mut self, id: NodeId, step: QuorumStep) {
        if self.fatal_step != Some(step) || (step == QuorumStep::Vote && self.core.chance(400)) {
            return;
        }
        self.fatal_step = None;
        let (class, nodes) = match step {
            QuorumStep::Vote => (FaultClass::PowerLossAtVote, vec![id]),
            QuorumStep::Commit => (FaultClass::PowerLossAtCommit, self.shape.controllers.clone()),
        };
        for node in nodes {
            self.core.after(0, Event::FaultStep(FaultStep::PowerLoss { node, class }));
            // The node restarts before the election is over.
            let start_us = self.core.draw(MS, 100 * MS);
            self.core.after(start_us, Event::FaultStep(FaultStep::Start { node }));
        }
    }
}
