//! Failures of all replicas at once, after which they return in any order, or not all of them.

use tidemark_protocol::{
    NodeId, TopicPartition,
    messages::{ElectLeadersRequest, Election},
};

use super::{Scripted, Stop, TIMEOUT_US};
use crate::{
    oracle::{ReplicaState, Violation, violation},
    sim::{
        calls::TIMEOUT_MS,
        core::{MS, Micros, SECOND},
        heal::RunError,
        trace::Who,
        world::World,
    },
};

/// How long an election may take without other faults.
const ELECTION_US: Micros = 30 * SECOND;

impl World {
    /// All nodes fail. One may be damaged meanwhile, and one may stay away.
    pub(super) fn black_out(&mut self) -> Scripted {
        let was_settled = self.core.chance(600) && self.settle()?;
        self.core.figures.fault("blackout");
        self.core.note(Who::World, "blackout", [0, 0], String::new);
        let (index, partitions) = (self.model.metadata.end(), self.partitions());
        let stop = *self.core.random.pick(&[Stop::Kill, Stop::PowerLoss, Stop::PowerLoss]);
        let order = self.pick_nodes(self.shape.nodes.len() as u64);
        order.iter().try_for_each(|id| self.take_down(*id, stop))?;
        let victim = *self.core.random.pick(&order);
        if self.core.chance(650) && self.may_damage(victim) {
            self.damage_file(victim, 650);
        }
        let away = order.last().copied().filter(|_| self.core.chance(500));
        let gap_us = *self.core.random.pick(&[10 * MS, 500 * MS, 3 * SECOND]);
        for id in order.into_iter().filter(|id| Some(*id) != away) {
            self.wait_up_to(gap_us)?;
            self.bring_back(id)?;
        }
        if let Some(away) = away {
            if was_settled && (victim == away || !self.scripts.has_damaged(victim)) {
                self.core.figures.check("blackouts with a node that stays away");
                self.demand(ELECTION_US, |world| world.unserved(&partitions, index))?;
            }
            self.wait_up_to(3 * SECOND)?;
            self.bring_back(away)?;
        }
        self.await_repair()
    }

    /// L16: partitions that were in sync when the metadata log ended at `index` are served by the
    /// nodes that have returned.
    fn unserved(&self, partitions: &[TopicPartition], index: u64) -> Option<Violation> {
        let metadata = &self.model.metadata;
        if metadata.term(index) == metadata.term(index.checked_sub(1)?) {
            // An entry was in flight during the blackout, and may have removed a replica from an
            // ISR.
            return None;
        }
        partitions.iter().find_map(|partition| {
            let assigned = metadata.partition(*partition)?;
            let replica = assigned.leader.and_then(|id| self.model.replicas.get(&(id, *partition)));
            let led = replica.and_then(|replica| replica.led.as_ref());
            let text = || format!("{partition} is not served after a blackout: {assigned:?}");
            led.is_none_or(|led| led.isr.len() < 2).then(|| violation("L16", text()))
        })
    }

    /// The first replica of a partition fails and falls behind. Then the other two fail, and at most
    /// one of them returns with it. The operator requests an unclean election.
    pub(super) fn elect_uncleanly(&mut self) -> Scripted {
        if !self.settle()? {
            return Ok(());
        }
        let mut partitions = self.partitions();
        partitions.retain(|it| self.is_plain(*it) && !self.model.may_have_lost_data(*it));
        if partitions.is_empty() {
            return Ok(());
        }
        let partition = *self.core.random.pick(&partitions);
        let assigned = self.model.metadata.partition(partition).expect("it was just listed");
        let [stale, second, third] = assigned.replicas[..] else { return Ok(()) };
        self.take_down(stale, Stop::Kill)?;
        let end = self.model.replicas.get(&(stale, partition)).map_or(0, ReplicaState::end);
        if !self.wait_until(5 * SECOND, |world| world.model.committed_end(partition) > end)? {
            return Ok(());
        }
        self.take_down(second, Stop::PowerLoss)?;
        self.take_down(third, Stop::PowerLoss)?;
        let loses_records = self.has_quorum_without(&[second, third]) && self.core.chance(400);
        let returning = if loses_records { vec![stale] } else { vec![stale, second] };
        returning.iter().try_for_each(|id| self.bring_back(*id))?;
        let is_offline = |world: &mut Self| {
            let metadata = &world.model.metadata;
            returning
                .iter()
                .all(|id| metadata.is_live(*id) && !world.model.loss.has_unreported_crash(*id))
                && !metadata.is_live(third)
                && (!loses_records || !metadata.is_live(second))
                && metadata.partition(partition).is_some_and(|it| it.leader.is_none())
        };
        if !self.wait_until(TIMEOUT_US, is_offline)? {
            return Ok(());
        }
        self.core.figures.fault("unclean election");
        self.model.unclean.insert(partition);
        self.model.lost.extend(loses_records.then_some(partition));
        self.request_unclean_election(stale, partition)?;
        self.wait_up_to(2 * SECOND)
    }

    fn request_unclean_election(&mut self, id: NodeId, partition: TopicPartition) -> Scripted {
        let (election, partitions) = (Election::Unclean, vec![partition]);
        let request =
            ElectLeadersRequest { election, partitions, to: None, timeout_ms: TIMEOUT_MS };
        let deadline_us = self.core.now_us() + ELECTION_US;
        while self.model.unclean.contains(&partition) {
            let response = self.call(id, &request)?;
            if self.core.now_us() > deadline_us {
                let text = format!("an unclean election of {partition} fails: {response:?}");
                return Err(RunError::Liveness(violation("L3", text)));
            }
            self.wait(200 * MS)?;
        }
        Ok(())
    }

    fn has_quorum_without(&self, ids: &[NodeId]) -> bool {
        let controllers = &self.shape.controllers;
        2 * ids.iter().filter(|id| controllers.contains(id)).count() < controllers.len()
    }
}
