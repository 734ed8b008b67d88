//! Holds back produce requests while their partition's leadership is handed over. The replica decides
//! when a handover begins and ends.
//!
//! The requests then continue in their order. They are refused with the new leader's name, which spares
//! clients a backoff, or appended if the handover was abandoned.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use tidemark_controller::Succession;
use tidemark_protocol::{BrokerId, TopicPartition, quantity::millis};
use tidemark_replication::{Event, HandoverState};
use tokio::sync::mpsc;

use super::Shard;

/// The terms of the handovers of one command.
#[derive(Clone, Debug)]
pub struct HandoverTerms {
    /// The longest time for which writes wait.
    pub limit: Duration,
    /// A clone is dropped when each handover has succeeded or failed. Only the metadata tells the
    /// outcome.
    pub waiter: mpsc::Sender<Infallible>,
}

/// The handovers that had not ended after the last pass.
#[derive(Debug, Default)]
pub(super) struct Handovers(BTreeMap<TopicPartition, Handover>);

#[derive(Debug, Default)]
struct Handover {
    holds_writes: bool,
    waiters: Vec<mpsc::Sender<Infallible>>,
}

impl Handovers {
    pub(super) fn hold_writes(&self, partition: TopicPartition) -> bool {
        self.0.get(&partition).is_some_and(|handover| handover.holds_writes)
    }
}

impl Shard {
    pub(super) fn hand_over_to(&mut self, successions: &[Succession], terms: &HandoverTerms) {
        let deadline_ms = self.context.now_ms + millis(terms.limit);
        for &Succession { partition, successor } in successions {
            self.begin_handover(partition, Event::HandOver { successor, deadline_ms }, terms);
        }
    }

    pub(super) fn leave(&mut self, terms: &HandoverTerms, unresponsive: &[BrokerId]) {
        self.is_leaving = true;
        self.partitions.values_mut().for_each(|it| it.replica.note_unresponsive(unresponsive));
        let deadline_ms = self.context.now_ms + millis(terms.limit);
        for id in self.partitions.keys().copied().collect::<Vec<_>>() {
            self.begin_handover(id, Event::Leave { deadline_ms }, terms);
        }
    }

    pub(super) fn follower_stops(&mut self, follower: BrokerId, partitions: &[TopicPartition]) {
        for id in partitions {
            if let Some(partition) = self.partitions.get_mut(id) {
                partition.replica.follower_stops(follower);
            }
        }
    }

    fn begin_handover(&mut self, id: TopicPartition, event: Event, terms: &HandoverTerms) {
        self.step_one(id, event);
        if self
            .partitions
            .get(&id)
            .is_some_and(|partition| partition.replica.handover_state() != HandoverState::None)
        {
            let handover = self.handovers.0.entry(id).or_default();
            handover.holds_writes = true;
            handover.waiters.push(terms.waiter.clone());
        }
    }

    /// Lets the requests continue whose handovers have ended or have passed their deadline.
    pub(super) fn settle_handovers(&mut self) {
        let mut has_released = false;
        self.handovers.0.retain(|id, handover| {
            let partition = self.partitions.get(id);
            let state = partition
                .map_or(HandoverState::None, |partition| partition.replica.handover_state());
            has_released |= handover.holds_writes && state != HandoverState::Draining;
            handover.holds_writes = state == HandoverState::Draining;
            state != HandoverState::None
        });
        if has_released {
            self.run_held();
        }
    }
}
