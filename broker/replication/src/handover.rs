//! A planned change of leader. The leader stops taking writes, waits until its followers have its log, and
//! then proposes its successor together with the ISR. See `docs/design/elections.md`.
//!
//! # Invariants
//!
//! 1. A successor is proposed only when every replica of the proposed ISR has all records from before the
//!    handover. So no later election from that ISR loses one either. A broker that stops cannot resume, so
//!    in the second half of its timeout only the successor needs them.
//! 2. While the leadership may pass at any moment, no record is acknowledged before it is committed. That
//!    lasts beyond the handover's deadline if the controller has not decided by then.
//! 3. An eligible leader replica is elected without a handover, if it is up while the leader is not. So no record
//!    is acknowledged while a controlled shutdown keeps one out of the ISR, and a leader that stops waits for
//!    those that are copying its log. Without a controller, a follower that stops stays in the ISR, and is
//!    elected in the same way. So from its announcement on, no record is acknowledged before it is committed.

use tidemark_protocol::{BrokerId, Offset};

use crate::{core::Core, event::HandoverState, leader::Leader, progress::Progress};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Handover {
    /// `None`: the first in-sync replica.
    successor: Option<BrokerId>,
    /// The log end when the handover began.
    end_offset: Offset,
    /// From then on, only the successor needs the log.
    urgent_ms: u64,
    deadline_ms: u64,
}

impl Handover {
    fn is_stored_by(self, follower: &Progress, core: &Core) -> bool {
        follower.stored_offset(core.config.durability) >= self.end_offset
    }

    /// The next time at which the leader has to reconsider it.
    pub(crate) fn next_deadline_ms(self, now_ms: u64) -> u64 {
        if now_ms < self.urgent_ms { self.urgent_ms } else { self.deadline_ms }
    }
}

impl Leader {
    /// Begins a handover. One in progress continues instead, so that repeated requests cannot hold back writes
    /// for longer.
    pub(crate) fn hand_over(&mut self, core: &Core, successor: Option<BrokerId>, deadline_ms: u64) {
        let end_offset = core.log.log_end_offset;
        let urgent_ms =
            if successor.is_some() { deadline_ms } else { core.now_ms.midpoint(deadline_ms) };
        self.handover.get_or_insert(Handover { successor, end_offset, urgent_ms, deadline_ms });
    }

    /// Abandons the handover at its deadline, or when no replica is left to wait for.
    pub(crate) fn check_handover(&mut self, core: &Core) {
        let is_hopeless = |handover: Handover| {
            let has_successor = self.successors(handover).next().is_some();
            core.now_ms >= handover.deadline_ms
                || !has_successor && !self.awaits_eligible_leader(core, handover)
        };
        if self.handover.is_some_and(is_hopeless) {
            self.handover = None;
        }
    }

    /// The successor to propose, once the in-sync followers have the log.
    pub(crate) fn ready_successor(&self, core: &Core) -> Option<BrokerId> {
        let handover = self.handover?;
        let has_log = |follower: &Progress| handover.is_stored_by(follower, core);
        let mut in_sync = self.followers.iter().filter(|follower| follower.is_in_sync());
        let is_ready = in_sync.all(has_log) || core.now_ms >= handover.urgent_ms;
        let ready = self.successors(handover).filter(|follower| is_ready && has_log(follower));
        // An idle follower has the log even if it hangs.
        ready.min_by_key(|follower| follower.is_unresponsive).map(|follower| follower.broker.id)
    }

    fn successors(&self, handover: Handover) -> impl Iterator<Item = &Progress> {
        let in_sync = self.followers.iter().filter(|it| it.is_in_sync() && it.broker.eligible);
        in_sync.filter(move |it| handover.successor.is_none_or(|id| id == it.broker.id))
    }

    /// Whether this broker stops, and an eligible leader replica that is up lacks some of the log.
    fn awaits_eligible_leader(&self, core: &Core, handover: Handover) -> bool {
        let is_awaited = |follower: &Progress| {
            follower.is_eligible_leader
                && follower.is_up()
                && !handover.is_stored_by(follower, core)
        };
        handover.successor.is_none()
            && core.high_watermark < handover.end_offset
            && self.followers.iter().any(is_awaited)
    }

    pub(crate) fn note_unresponsive(&mut self, brokers: &[BrokerId]) {
        for follower in &mut self.followers {
            follower.is_unresponsive = brokers.contains(&follower.broker.id);
        }
    }

    pub(crate) fn follower_stops(&mut self, id: BrokerId) {
        if let Some(follower) = self.followers.iter_mut().find(|it| it.broker.id == id) {
            follower.is_stopping = true;
        }
        self.note_stopped_replicas();
    }

    /// Follows a change of the replicas. One that has stopped stays missed while it starts again.
    pub(crate) fn note_stopped_replicas(&mut self) {
        let was_missed = self.misses_stopped_replica;
        let is_missed = |follower: &Progress| {
            follower.is_eligible_leader
                && (follower.broker.is_stopped || follower.is_stopping || was_missed)
        };
        self.misses_stopped_replica = self.followers.iter().any(is_missed);
    }

    pub(crate) fn handover_state(&self) -> HandoverState {
        if self.handover.is_some() {
            HandoverState::Draining
        } else if self.pending_isr.as_ref().is_some_and(|pending| pending.may_elect) {
            HandoverState::Undecided
        } else {
            HandoverState::None
        }
    }

    /// Whether another replica may be elected although this one works.
    pub(crate) fn may_be_replaced(&self, core: &Core) -> bool {
        let is_leaving = core.leave_by_ms.is_some() && !self.followers.is_empty();
        let has_stopping_member = self.followers.iter().any(|it| it.is_stopping && it.is_in_sync());
        is_leaving || has_stopping_member || self.handover_state() != HandoverState::None
    }
}
