//! The active controller's periodic work: it fences brokers whose session has expired, has leaders
//! hand over to preferred ones, and moves replicas off draining brokers. It works in bounded
//! batches. All progress is recorded in the image, so the next controller can resume it.

use std::collections::BTreeMap;

use tidemark_protocol::{BrokerId, TopicPartition};

use super::{
    Active, ControllerMachine,
    event::{ControllerConfig, ControllerEffect, Succession},
};
use crate::{
    command::{Command, Reassign},
    image::Partition,
    plan,
    quorum::{Quorum, QuorumEvent},
};

/// Most leaders that change in one batch.
const LEADERS_MOVED_MAX: usize = 500;
/// Pause between batches if one is not enough.
const LEADERS_MOVED_PAUSE_MS: u64 = 1_000;
/// How long after its return a broker gets no leadership back, or half the balance interval if that
/// is less. Clients may still be stuck connecting to its old address: librdkafka gives up after 30 s.
const SETTLE_MS: u64 = 30_000;
/// Least time between two automatic elections of a partition. A preferred leader with a corrupt log
/// hands leadership back, and leaves the ISR only if its successor leads for `replica_lag_timeout`.
const REELECTION_MS: u64 = 30_000;
/// Most partitions that draining brokers move at a time.
const DRAINED_AT_ONCE_MAX: usize = 50;

#[derive(Debug)]
pub(super) struct Maintenance {
    next_balance_ms: u64,
    /// When each broker was last seen fenced, until it has settled.
    last_fenced_ms: BTreeMap<BrokerId, u64>,
    /// The automatic elections within [`REELECTION_MS`].
    elected_ms: BTreeMap<TopicPartition, u64>,
    /// Metadata index at the last check of draining brokers.
    drain_checked_index: Option<u64>,
    /// Whether this controller had lost most brokers at the last tick.
    pub(super) has_lost_most: bool,
}

impl Maintenance {
    pub(super) fn new(now_ms: u64, config: &ControllerConfig) -> Self {
        let next_balance_ms = now_ms.saturating_add(config.leader_balance_interval_ms);
        Self {
            next_balance_ms,
            last_fenced_ms: BTreeMap::new(),
            elected_ms: BTreeMap::new(),
            drain_checked_index: None,
            has_lost_most: false,
        }
    }
}

impl<Q: Quorum> ControllerMachine<Q> {
    pub(super) fn run_maintenance(&mut self, now_ms: u64, effects: &mut Vec<ControllerEffect>) {
        if self.take_due_handover(now_ms) {
            tracing::warn!("this controller has lost contact with most brokers; stepping down");
            return self.step_quorum(now_ms, QuorumEvent::TransferLeadership { to: None }, effects);
        }
        self.fence_expired(now_ms);
        self.balance_leaders(now_ms, effects);
        self.drain();
        self.heal(now_ms);
    }

    fn balance_leaders(&mut self, now_ms: u64, effects: &mut Vec<ControllerEffect>) {
        let interval_ms = self.config.leader_balance_interval_ms;
        let Some(active) = &mut self.active else { return };
        let unsettled = &mut active.maintenance.last_fenced_ms;
        unsettled.retain(|_, fenced_ms| now_ms - *fenced_ms < SETTLE_MS.min(interval_ms / 2));
        unsettled.extend(active.image.brokers().filter(|it| it.fenced).map(|it| (it.id, now_ms)));
        if now_ms < active.maintenance.next_balance_ms {
            return;
        }
        active.maintenance.elected_ms.retain(|_, elected_ms| now_ms - *elected_ms < REELECTION_MS);
        let elected_ms = &active.maintenance.elected_ms;
        let mut due = better_leaders(active).filter(|it| !elected_ms.contains_key(&it.partition));
        let successions: Vec<_> = due.by_ref().take(LEADERS_MOVED_MAX).collect();
        let pause_ms = if due.next().is_some() { LEADERS_MOVED_PAUSE_MS } else { interval_ms };
        drop(due);
        active.maintenance.next_balance_ms = now_ms.saturating_add(pause_ms);
        active.maintenance.elected_ms.extend(successions.iter().map(|it| (it.partition, now_ms)));
        if !successions.is_empty() {
            effects.push(ControllerEffect::HandOver(successions));
        }
    }

    fn drain(&mut self) {
        let Some(Active { image, maintenance, .. }) = &mut self.active else { return };
        let draining: Vec<_> =
            image.brokers().filter(|one| one.draining).map(|one| one.id).collect();
        let index = image.metadata_index();
        if draining.is_empty() || maintenance.drain_checked_index == Some(index) {
            return;
        }
        let is_leaving =
            |partition: &Partition| partition.removing.iter().any(|id| draining.contains(id));
        let moving = image.partitions().filter(|(_, _, partition)| is_leaving(partition)).count();
        let changes = plan::drain(image, DRAINED_AT_ONCE_MAX.saturating_sub(moving)).changes;
        // A new plan is useful only after the metadata has changed.
        maintenance.drain_checked_index = Some(index);
        if changes.is_empty() {
            return;
        }
        let throttle_bytes_per_second = None;
        self.decide_internal(&Command::Reassign(Reassign {
            changes,
            throttle_bytes_per_second,
            keeps_replica_count: false,
        }));
    }
}

/// The partitions that should have another leader: their first replica, or while that cannot
/// lead, one in a rack that `leader_racks` prefers to the leader's. A broker with a full disk is left
/// out: it would hand them over again.
fn better_leaders(
    Active { image, sessions, maintenance, .. }: &Active,
) -> impl Iterator<Item = Succession> {
    let may_lead = |partition: &Partition, id: BrokerId| {
        partition.isr.contains(&id)
            && !maintenance.last_fenced_ms.contains_key(&id)
            && !sessions.get(id).is_some_and(|session| session.is_full)
            && image.broker(id).is_some_and(|broker| broker.is_eligible() && !broker.draining)
    };
    image.partitions().filter_map(move |(topic, index, partition)| {
        let (id, first) = ((topic.id, index).into(), partition.replicas[0]);
        let leader = partition.leader.filter(|it| *it != first && !partition.is_reassigning())?;
        if may_lead(partition, first) {
            return Some(Succession { partition: id, successor: first });
        }
        let rank = |broker| image.leader_racks(topic).rank_of(image, broker);
        let mut better = partition.replicas.iter().take_while(|it| rank(**it) < rank(leader));
        let successor = *better.find(|it| may_lead(partition, **it))?;
        Some(Succession { partition: id, successor })
    })
}
