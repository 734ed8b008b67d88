//! ISR changes: how the leader proposes them to the controller, and which set applies while one is
//! pending.
//!
//! Only the controller changes the ISR. The leader proposes one change at a time. Until it receives
//! metadata with a newer partition epoch, the high watermark waits for the union of the committed
//! and the proposed ISR.

use tidemark_protocol::{BrokerId, ErrorCode, PartitionEpoch};

use crate::{
    core::Core,
    event::{Assignment, Effect, IsrChange, ReplicaId},
    leader::Leader,
    progress::{InSync, Progress},
};

/// The pause before a change that was refused or not answered is proposed again.
const ISR_RETRY_MS: u64 = 500;

/// A proposed change that is not decided yet.
#[derive(Debug)]
pub(crate) struct PendingIsr {
    change: IsrChange,
    /// When to propose it again. `None`: wait for the metadata, which will show whether it was
    /// carried out.
    repeat_at_ms: Option<u64>,
    /// It named a successor when it was first sent.
    pub(crate) may_elect: bool,
}

impl Leader {
    /// Applies the replicas and the in-sync set of the metadata. The state of a follower is kept,
    /// unless it has restarted.
    pub(crate) fn set_replicas(&mut self, core: &Core, assignment: &Assignment) {
        if self.partition_epoch != assignment.partition_epoch {
            // A proposal is based on one partition epoch: it was carried out, or never will be.
            self.pending_isr = None;
            self.partition_epoch = assignment.partition_epoch;
        }
        let mut before = std::mem::take(&mut self.followers);
        for broker in &assignment.replicas {
            let in_isr = assignment.isr.contains(&broker.id);
            if broker.id == self.me.broker_id {
                assert!(in_isr, "the leader is not in sync: {assignment:?}");
                self.me = broker.replica_id();
                continue;
            }
            let known = before.iter().position(|old| old.broker.id == broker.id);
            let mut follower = match known.map(|index| before.swap_remove(index)) {
                Some(same) if same.broker.replica_id() == broker.replica_id() => same,
                former => Progress::new(*broker, in_isr, core.log.log_end_offset, core.now_ms)
                    .after_restart(former.as_ref()),
            };
            follower.broker = *broker;
            follower.is_eligible_leader = assignment.elr.contains(&broker.id);
            follower.set_in_isr(in_isr, core);
            if self.pending_isr.is_none() {
                follower.forget_proposal();
            }
            self.followers.push(follower);
        }
        self.note_stopped_replicas();
    }

    /// The number of in-sync replicas in the committed set.
    pub(crate) fn isr_size(&self) -> usize {
        1 + self.followers.iter().filter(|follower| follower.is_in_sync()).count()
    }

    /// The number of replicas that are in the committed or the proposed set.
    pub(crate) fn maximal_isr_size(&self) -> usize {
        let in_either = |follower: &&Progress| follower.in_sync != InSync::No;
        1 + self.followers.iter().filter(in_either).count()
    }

    /// Fewest in-sync replicas with which records are committed.
    pub(crate) fn min_insync(&self, core: &Core) -> usize {
        usize::from(core.config.min_insync_replicas).min(1 + self.followers.len())
    }

    pub(crate) fn isr_answered(
        &mut self,
        core: &Core,
        partition_epoch: PartitionEpoch,
        answer: Result<(), ErrorCode>,
    ) {
        let committed = self.isr_of(Progress::is_in_sync);
        let Some(pending) = &mut self.pending_isr else { return };
        if pending.change.partition_epoch != partition_epoch {
            return;
        }
        match answer {
            Ok(()) => pending.repeat_at_ms = None,
            // The controller changed nothing, and the leader's state is current. But another copy
            // of the change may still be on its way, and would be carried out if the replica is
            // eligible again when it arrives. So the leader proposes the committed set instead.
            // Once that is carried out, every copy of the first change has an old partition epoch
            // and is refused. Until the metadata shows which of the two was carried out, the high
            // watermark waits for both sets.
            Err(ErrorCode::IneligibleReplica) => {
                let successor = pending.change.successor.take();
                let is_withdrawn = pending.change.isr == committed && successor.is_none();
                pending.change.isr = committed;
                let pause_ms = if is_withdrawn { ISR_RETRY_MS } else { 0 };
                pending.repeat_at_ms = Some(core.now_ms.saturating_add(pause_ms));
                self.propose_at_ms = core.now_ms.saturating_add(ISR_RETRY_MS);
            }
            Err(code) => {
                pending.repeat_at_ms =
                    code.is_retriable().then(|| core.now_ms.saturating_add(ISR_RETRY_MS));
            }
        }
    }

    /// The leader, and the followers for which `wanted` is true.
    fn isr_of(&self, wanted: impl Fn(&Progress) -> bool) -> Vec<ReplicaId> {
        let followers = self.followers.iter().filter(|follower| wanted(follower));
        std::iter::once(self.me)
            .chain(followers.map(|follower| follower.broker.replica_id()))
            .collect()
    }

    /// Proposes a change of the in-sync set if one is due, or repeats the last proposal.
    pub(crate) fn propose_isr(&mut self, core: &Core, effects: &mut Vec<Effect>) {
        self.check_handover(core);
        if self.followers.is_empty() {
            return;
        }
        if let Some(PendingIsr { change, repeat_at_ms: Some(repeat_at_ms), .. }) =
            &mut self.pending_isr
            && core.now_ms >= *repeat_at_ms
        {
            *repeat_at_ms = core.now_ms.saturating_add(ISR_RETRY_MS);
            effects.push(Effect::AlterIsr(change.clone()));
        }
        if self.pending_isr.is_some() || core.now_ms < self.propose_at_ms {
            return;
        }
        let durability = core.config.durability;
        let end = core.log.log_end_offset;
        let lag_ms = core.config.replica_lag_ms;
        let behind = |follower: &Progress| {
            follower.is_in_sync() && !follower.is_caught_up(durability, end, lag_ms, core.now_ms)
        };
        if self.followers.iter().any(behind) {
            let isr = self.isr_of(|follower| follower.is_in_sync() && !behind(follower));
            return self.propose(core, isr, None, effects);
        }
        if self.can_spare_full(core) {
            let mut isr = self.isr_of(Progress::is_in_sync);
            let spare = isr.len() - self.min_insync(core);
            let full = isr.extract_if(.., |member| core.is_only_other_full(member.broker_id));
            full.take(spare).for_each(drop);
            return self.propose(core, isr, None, effects);
        }
        if let Some(successor) = self.ready_successor(core) {
            let isr = self.isr_of(Progress::is_in_sync);
            return self.propose(core, isr, Some(successor), effects);
        }
        let mut any_joins = false;
        for index in 0..self.followers.len() {
            if self.may_join(core, &self.followers[index]) {
                self.followers[index].in_sync = InSync::Proposed;
                any_joins = true;
            }
        }
        if any_joins {
            let isr = self.isr_of(|follower| follower.in_sync != InSync::No);
            self.propose(core, isr, None, effects);
        }
    }

    /// Whether the ISR has a follower that cannot append, and meets its minimum without it.
    fn can_spare_full(&self, core: &Core) -> bool {
        let is_full = |it: &Progress| core.is_only_other_full(it.broker.id) && it.is_in_sync();
        self.followers.iter().any(is_full) && self.isr_size() > self.min_insync(core)
    }

    /// A follower that cannot append joins only an ISR that needs it to commit what it already has.
    fn may_join(&self, core: &Core, follower: &Progress) -> bool {
        follower.may_join(core, self.start_offset)
            && (!core.is_only_other_full(follower.broker.id)
                || self.isr_size() < self.min_insync(core))
    }

    fn propose(
        &mut self,
        core: &Core,
        isr: Vec<ReplicaId>,
        successor: Option<BrokerId>,
        effects: &mut Vec<Effect>,
    ) {
        let partition_epoch = self.partition_epoch;
        let change = IsrChange { leader_epoch: self.epoch, partition_epoch, isr, successor };
        effects.push(Effect::AlterIsr(change.clone()));
        let repeat_at_ms = Some(core.now_ms.saturating_add(ISR_RETRY_MS));
        self.pending_isr =
            Some(PendingIsr { change, repeat_at_ms, may_elect: successor.is_some() });
    }

    /// When the next proposal may be due without any other event.
    pub(crate) fn next_isr_ms(&self, core: &Core) -> Option<u64> {
        if let Some(pending) = &self.pending_isr {
            return pending.repeat_at_ms;
        }
        let durability = core.config.durability;
        let end = core.log.log_end_offset;
        let lag_ms = core.config.replica_lag_ms;
        let in_isr = self.followers.iter().filter(|follower| follower.is_in_sync());
        let behind_at_ms =
            in_isr.filter_map(|follower| follower.falls_behind_at_ms(durability, end, lag_ms));
        let is_due = self.followers.iter().any(|follower| self.may_join(core, follower))
            || self.can_spare_full(core)
            || self.ready_successor(core).is_some();
        let first_ms = behind_at_ms.chain(is_due.then_some(self.propose_at_ms)).min()?;
        Some(first_ms.max(self.propose_at_ms))
    }
}
