//! The fault model for damage: one node at a time, until the cluster has repaired it. This module
//! decides whether a node may be damaged now, and notices when it has been repaired.

use std::collections::BTreeSet;

use tidemark_protocol::{NodeId, Offset, TopicPartition};
use tidemark_storage::disk::Faults;

use super::Scripts;
use crate::{
    oracle::{Violation, violation},
    sim::{crash_images::recover, trace::Who, world::World},
};

/// What damage may have destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DamageScope {
    /// No record and no metadata.
    Nothing,
    /// The same, but every log is marked as incomplete.
    Checkpoint,
    Partition(TopicPartition),
    AllPartitions,
    Metadata,
    Everything,
}

/// The node that a script has damaged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Damaged {
    pub(super) node: NodeId,
    pub(super) scope: DamageScope,
    /// If only a start can find the damage: the last incarnation that started before it.
    pub(super) hidden_from: Option<u64>,
}

impl Scripts {
    pub(in crate::sim) fn has_damaged(&self, id: NodeId) -> bool {
        self.damaged.is_some_and(|damaged| damaged.node == id)
    }
}

impl World {
    /// The nodes that may have lost data that they had stored.
    pub(super) fn damaged_nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<_> = self.model.damaged.iter().map(|(id, _)| *id).collect();
        nodes.extend(self.scripts.damaged.map(|damaged| damaged.node));
        nodes.extend(self.wiped.iter().chain(&self.model.replaced));
        for partition in self.partitions() {
            let assigned = self.model.metadata.partition(partition).expect("it was just listed");
            let is_flagged = |id: &&NodeId| self.model.loss.is_flagged(**id, partition);
            nodes.extend(assigned.replicas.iter().filter(is_flagged));
        }
        nodes
    }

    /// Whether a random fault may destroy data on this node, as far as the scripts are concerned.
    pub(in crate::sim) fn is_within_fault_model(&mut self, id: NodeId) -> bool {
        !self.shape.survives_damage || self.scripts.damaged.is_none() && self.may_damage(id)
    }

    /// Whether the cluster has to survive any damage to this node now.
    pub(super) fn may_damage(&mut self, id: NodeId) -> bool {
        self.damaged_nodes().iter().all(|other| *other == id)
            && self.replicas_on(id).into_iter().all(|it| self.has_other_copy(id, it))
    }

    /// Whether another electable replica has all committed records, and will have the next ones.
    fn has_other_copy(&mut self, id: NodeId, partition: TopicPartition) -> bool {
        let image = &self.model.metadata.image;
        let Some(topic) = image.topic_by_id(partition.topic_id) else { return true };
        let Some(assigned) = image.partition(partition) else { return true };
        let others = assigned.isr.iter().chain(&assigned.elr).filter(|other| **other != id);
        let others: Vec<_> = others.map(|other| (*other, partition)).collect();
        topic.config.min_insync_replicas >= 2
            && others
                .into_iter()
                .any(|key| self.model.may_have_lost_data(partition) || self.model.is_complete(key))
    }

    pub(super) fn set_damaged(&mut self, node: NodeId, scope: DamageScope, needs_start: bool) {
        let hidden_from = needs_start.then_some(self.nodes[&node].incarnation);
        self.scripts.damaged = Some(Damaged { node, scope, hidden_from });
        self.mark_corrupt(node, scope);
    }

    /// Tells the oracles what the process that starts next may find missing.
    pub(in crate::sim) fn note_damage(&mut self, id: NodeId) {
        let Some(Damaged { scope, .. }) = self.scripts.damaged.filter(|it| it.node == id) else {
            return;
        };
        self.mark_corrupt(id, scope);
        // Its last shutdown may have been clean, but the controller cannot know what is left.
        self.model.loss.crashed(id);
        if matches!(scope, DamageScope::Metadata | DamageScope::Everything) {
            self.model.raft.loses_all(id);
            self.model.metadata.damaged = Some((id, self.nodes[&id].incarnation + 1));
        }
    }

    fn mark_corrupt(&mut self, id: NodeId, scope: DamageScope) {
        if scope == DamageScope::Checkpoint {
            self.scripts.lost_checkpoints.insert(id);
            self.model.note_unflushed(id);
        }
        let partitions = match scope {
            DamageScope::Nothing | DamageScope::Checkpoint | DamageScope::Metadata => Vec::new(),
            DamageScope::Partition(partition) => vec![partition],
            DamageScope::AllPartitions | DamageScope::Everything => {
                let assigned = self.replicas_on(id);
                let others = self.partitions().into_iter().filter(|it| !assigned.contains(it));
                self.scripts.former_replicas.extend(others.map(|it| (id, it)));
                [self.model.kept_by(id), assigned].concat()
            }
        };
        for partition in partitions {
            self.model.mark_corrupt((id, partition), 0..Offset::MAX);
        }
    }

    /// Whether the node is damaged in a way that only its next start can detect.
    pub(super) fn is_damage_hidden(&self, id: NodeId) -> bool {
        let incarnation = self.nodes[&id].incarnation;
        self.scripts.damaged.is_some_and(|it| it.node == id && it.hidden_from == Some(incarnation))
    }

    /// Notes the repairs that have completed.
    pub(in crate::sim) fn note_repairs(&mut self) {
        if !self.shape.survives_damage {
            return;
        }
        for (id, partition) in self.model.damaged.clone() {
            self.note_replica_repair(id, partition);
        }
        let Some(Damaged { node, .. }) = self.scripts.damaged else { return };
        if self.is_back(node) && self.model.damaged.iter().all(|(id, _)| *id != node) {
            self.core.note(Who::Node(node), "repaired", [0, 0], String::new);
            self.core.figures.happened("nodes repaired");
            self.scripts.damaged = None;
        }
    }

    fn note_replica_repair(&mut self, id: NodeId, partition: TopicPartition) {
        let Some(process) = self.nodes[&id].process().filter(|_| self.has_registered(id)) else {
            return;
        };
        let assigned = self.model.metadata.partition(partition);
        let Some(assigned) = assigned.filter(|it| it.replicas.contains(&id)) else {
            if !process.broker.holds(partition) {
                self.scripts.former_replicas.insert((id, partition));
                self.model.removed((id, partition));
                self.model.forget_damage((id, partition));
            }
            return;
        };
        let is_open = self.model.replicas.get(&(id, partition)).is_some_and(|it| it.is_running);
        if !is_open
            || !assigned.isr.contains(&id)
            || process.broker.damaged_from(partition).is_some()
        {
            return;
        }
        let dir = self.log_dir(partition).expect("its topic exists");
        let disk = self.nodes[&id].disk.fork(0);
        disk.set_faults(Faults::default());
        disk.crash();
        disk.evict();
        if let Ok(stored) = recover(&disk, &dir, partition, None)
            && self.model.note_repair((id, partition), stored)
        {
            self.core.figures.happened("replicas repaired");
        }
    }

    /// Whether a process that was able to detect the node's damage has registered with the
    /// controller.
    fn has_registered(&self, id: NodeId) -> bool {
        !self.is_damage_hidden(id)
            && !self.model.loss.has_unreported_crash(id)
            && self.nodes[&id].process().is_some_and(|process| process.broker.is_active())
    }

    /// Whether a node is active again. A controller must also be a voter and have the whole
    /// metadata log.
    fn is_back(&self, id: NodeId) -> bool {
        let node = &self.nodes[&id];
        let quorum = node.process().and_then(|process| process.broker.quorum());
        let votes = quorum.is_none_or(|status| {
            status.committed_index >= self.model.metadata.end()
                && node.is_among(&status)
                && status.voters.len() == self.shape.controllers.len()
        });
        self.has_registered(id) && votes
    }

    /// L15: all damage is repaired.
    pub(in crate::sim) fn unrepaired(&mut self) -> Option<Violation> {
        if !self.shape.survives_damage {
            return None;
        }
        self.note_repairs();
        if let Some(&(id, partition)) = self.model.damaged.first() {
            let known = self.nodes[&id].process().map(|it| it.broker.damaged_from(partition));
            let assigned = self.model.metadata.partition(partition);
            let text = format!(
                "{partition} on node {id} is not repaired; it knows of damage from {known:?}: {assigned:?}"
            );
            return Some(violation("L15", text));
        }
        let damaged = self.scripts.damaged?;
        Some(violation("L15", format!("a node has not recovered: {damaged:?}")))
    }
}
