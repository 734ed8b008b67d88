//! The final phase of a run: all faults are healed, and the cluster must converge within a bounded
//! simulated time. `oracle/liveness` defines the requirements.

use std::collections::BTreeSet;

use super::{
    client::named,
    core::{MS, Micros, SECOND},
    trace::Who,
    world::World,
};
use crate::{
    checker,
    history::{Action, Send},
    oracle::{Model, Verdict, Violation, delivered, liveness, violation},
};

/// How long the cluster may take to recover.
const SETTLE_US: Micros = 90 * SECOND;
/// The minimum size limit of a push to a follower after the faults.
const HEALED_PUSH_BYTES: usize = 64 << 10;
/// How often the liveness goals are checked.
const POLL_INTERVAL_US: Micros = 200 * MS;

/// A violation that ends a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunError {
    /// Something happened that must never happen.
    Safety(Violation),
    /// Something that must happen in the absence of faults did not happen in time.
    Liveness(Violation),
}

impl World {
    /// Heals all faults, waits until the cluster has recovered, and runs the final checks.
    pub fn heal(&mut self) -> Result<(), RunError> {
        self.heal_all().map_err(RunError::Safety)?;
        let healed_us = self.core.now_us();
        self.history.healed_ns = Some(healed_us * 1_000);
        let mut goals = liveness::Goals::begin(self);
        // A fetch from the bucket returns at most one object, and those are tiny here.
        let settle_us = if self.backup.is_some() { 2 * SETTLE_US } else { SETTLE_US };
        loop {
            let until_us = self.core.now_us() + POLL_INTERVAL_US;
            self.run(until_us).map_err(RunError::Safety)?;
            let Some(unmet) = self.unrepaired().or_else(|| goals.unmet(self)) else { break };
            if self.core.now_us() - healed_us > settle_us {
                return Err(RunError::Liveness(unmet));
            }
        }
        let took_ms = (self.core.now_us() - healed_us) / MS;
        self.core.figures.happened_times("milliseconds to recover", took_ms);
        if self.backup.is_some() {
            self.await_backup()?;
        }
        self.model.check_no_loss().map_err(RunError::Safety)?;
        if !self.copiers.is_empty() && self.can_coordinate() && !self.model.scan.exactly_once.is_off
        {
            self.core.figures.check("copies compared");
            self.model.scan.compare_copies().map_err(RunError::Safety)?;
        }
        self.compare_all_compacted().map_err(RunError::Safety)?;
        self.check_history().map_err(RunError::Safety)
    }

    fn heal_all(&mut self) -> Verdict {
        self.core.note(Who::World, "heal", [0, 0], String::new);
        self.are_faults_on = false;
        self.end_faults()?;
        self.undo_drains();
        for producer in self.producers.values_mut() {
            producer.skips_leaderless = true;
        }
        Ok(())
    }

    /// Ends the faults that are in effect, and starts the nodes that are down.
    pub(super) fn end_faults(&mut self) -> Verdict {
        // With the small push size that a seed may draw, a replica that is far behind a busy leader
        // would never catch up.
        self.shape.push_bytes = self.shape.push_bytes.max(HEALED_PUSH_BYTES);
        self.shape.stalls_per_mille = 0;
        self.net.unblock_all(&mut self.core);
        self.net.corrupt(0);
        for id in self.shape.nodes.clone() {
            self.heal_disk(id);
            self.net.hosts.update_dns(id);
            self.resume(id)?;
            let node = &self.nodes[&id];
            if node.is_up() {
                let process = node.process().expect("it is up");
                if process.broker.has_disk_failed() || process.broker.is_terminated() {
                    self.crash(id);
                }
            }
            self.start(id)?;
        }
        Ok(())
    }

    fn undo_drains(&mut self) {
        for broker_id in self.shape.nodes.clone() {
            let command = tidemark_controller::SetDraining { broker_id, draining: false };
            self.submit(tidemark_controller::Command::SetDraining(command));
        }
    }

    /// Removes the partitions that may have lost data from the history. Their offsets may have been
    /// reused, so their operations describe two different logs.
    fn forget_lossy_partitions(&mut self) {
        let Model { lossy, lost, .. } = &self.model;
        let beyond: BTreeSet<_> = lossy.union(lost).copied().map(named).collect();
        self.history.operations.retain_mut(|operation| match &mut operation.action {
            Action::Send(Send { partition, .. })
            | Action::OutOfRange { partition, .. }
            | Action::ReadEnd { partition, .. } => !beyond.contains(partition),
            Action::Poll(poll) => {
                poll.records.retain(|(partition, _)| !beyond.contains(partition));
                true
            }
            Action::Assign(positions) => {
                positions.retain(|(partition, _)| !beyond.contains(partition));
                true
            }
            _ => true,
        });
    }

    /// Checks the clients' history with the checker that the system tests use.
    fn check_history(&mut self) -> Verdict {
        let served = liveness::served(self);
        let stuck = self.partitions().len() - served.len();
        self.core.figures.happened_times("partitions left to the operator", stuck as u64);
        let kept: BTreeSet<_> = served.into_iter().map(named).collect();
        self.forget_lossy_partitions();
        delivered::check(&self.model, &self.history)?;
        for operation in &mut self.history.operations {
            if let Action::Send(send) = &mut operation.action {
                // Records of a deleted or unavailable partition need not survive.
                send.survives &= kept.contains(&send.partition);
            }
        }
        let report = checker::check(&self.history);
        self.core.figures.check("history");
        match report.findings.anomalies.first_key_value() {
            None => Ok(()),
            Some((kind, anomaly)) => {
                Err(violation("history", format!("{}: {:?}", kind.name(), anomaly.evidence)))
            }
        }
    }
}
