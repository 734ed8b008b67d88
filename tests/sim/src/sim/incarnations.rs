//! Starts and ends the processes of nodes, and tells the oracles about it.

use tidemark_protocol::NodeId;
use tidemark_storage::{Extent, log_dir_owner};

use super::{
    core::{Event, FaultStep, MS, Micros},
    node::Node,
    trace::Who,
    world::World,
};
use crate::oracle::{Observed, Verdict, violation};

impl World {
    /// Starts a node's process. It is a violation if the start fails without a disk fault.
    pub fn start(&mut self, id: NodeId) -> Verdict {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        if node.is_up() || self.scripts.held_down.contains(&id) {
            return Ok(());
        }
        let voter = node.voter();
        let voters = self.founders.contains(&voter).then(|| self.founders.clone());
        self.core.note(Who::Node(id), "start", [node.incarnation, 0], String::new);
        self.note_truncations(id);
        self.note_damage(id);
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let faults = |node: &Node| (node.disk.fault_counts(), node.disk.refused());
        let faults_before = faults(node);
        self.model.syncs_again(id);
        match node.start(&mut self.core, &mut self.net, &self.shape, voters) {
            Ok(()) => {
                if let Some(process) = node.process() {
                    self.model.loss.started(id, process.broker.incarnation());
                    self.model.levels.started(process.broker.incarnation(), process.level);
                }
                self.after_node(id)
            }
            Err(error) => {
                let was_in_order = faults(&self.nodes[&id]) == faults_before;
                self.not_started(id, &error.to_string(), was_in_order)
            }
        }
    }

    /// Tells the oracles which truncations the node's next process has to complete.
    fn note_truncations(&mut self, id: NodeId) {
        let disk = self.nodes[&id].disk.clone();
        for partition in self.model.kept_by(id) {
            let Some(dir) = self.log_dir(partition) else { continue };
            let is_its =
                matches!(log_dir_owner(&disk, &dir), Ok(Some(owner)) if owner == partition);
            if let Ok(Extent { cut: Some(cut), .. }) = Extent::read(&disk, &dir)
                && is_its
            {
                self.model.is_being_cut((id, partition), cut);
            }
        }
    }

    fn not_started(&mut self, id: NodeId, error: &str, was_in_order: bool) -> Verdict {
        self.core.note(Who::Node(id), "not started", [0, 0], || error.to_owned());
        self.core.figures.happened("failed starts");
        let node = &self.nodes[&id];
        if was_in_order && !node.disk.is_stopped() {
            return Err(violation("start", format!("node {id} does not start: {error}")));
        }
        self.nodes.get_mut(&id).expect("the node exists").disk.crash();
        self.core.after(1_000 * MS, Event::FaultStep(FaultStep::Start { node: id }));
        Ok(())
    }

    /// Removes a process that has exited by itself, and schedules the next start.
    pub(super) fn reap(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        self.core.note(Who::Node(id), "stop", [node.incarnation, 0], String::new);
        node.reap(&mut self.core, &mut self.net);
        let outcome = if node.has_stopped { "clean shutdowns" } else { "unclean shutdowns" };
        self.core.figures.happened(outcome);
        self.model.ended(id);
        if !node.has_stopped {
            self.model.loss.crashed(id);
        }
        self.start_later(id, 3_000 * MS);
    }

    /// A shard can acknowledge records and close its logs some steps before its process exits.
    pub(super) fn note_closed_logs(&mut self, id: NodeId) -> Verdict {
        let process = self.nodes.get(&id).and_then(Node::process);
        let Some(process) = process.filter(|it| it.broker.is_terminated()) else { return Ok(()) };
        for &(partition, end) in &process.served.acknowledged {
            if process.broker.producer_ids(partition).is_none() {
                self.model.acknowledged_at_exit((id, partition), end)?;
            }
        }
        Ok(())
    }

    pub(super) fn crashed_midway(&mut self, id: NodeId) -> Verdict {
        if let Some(process) = self.nodes.get_mut(&id).and_then(Node::process_mut) {
            for (replica, followers) in process.broker.observe() {
                self.model.died(id, &Observed::of(id, &replica, &followers))?;
            }
        }
        self.scan_last_step()?;
        self.core.figures.fault("crash midway");
        self.check_interrupted(id)?;
        // The interrupted write may have torn the page of the commit index.
        self.model.raft.loses_unsynced(id);
        self.crash(id);
        self.start_later(id, 3_000 * MS);
        Ok(())
    }

    /// Scans what a process has committed in its last step. Its responses may reach their clients
    /// before any node takes another step.
    pub(super) fn scan_last_step(&mut self) -> Verdict {
        if let Some(backup) = &mut self.backup {
            backup.tiers.archive(&self.model)?;
        }
        self.scan_committed()
    }

    /// Kills a process.
    pub fn crash(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        self.core.note(Who::Node(id), "crash", [node.incarnation, 0], String::new);
        node.crash(&mut self.core, &mut self.net);
        self.model.ended(id);
        self.model.loss.crashed(id);
        self.mark_lossy_partitions(id);
    }

    pub fn start_later(&mut self, id: NodeId, within_us: Micros) {
        let delay_us = self.core.draw(10 * MS, within_us);
        self.core.after(delay_us, Event::FaultStep(FaultStep::Start { node: id }));
    }
}
