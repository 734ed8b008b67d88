//! Determines which data may be lost within the durability guarantees, and which guarantees lapse
//! when more is lost.

use super::{NodeId, TopicPartition, World};

impl World {
    /// The node's partitions with `durability=memory`, which acknowledge records before they are
    /// flushed.
    pub(super) fn in_memory_on(&self, id: NodeId) -> Vec<TopicPartition> {
        let held = self.replicas_on(id).into_iter();
        held.filter(|partition| !self.is_durable(*partition)).collect()
    }

    pub(super) fn may_lose_in_memory(&mut self, id: NodeId) -> bool {
        self.in_memory_on(id).into_iter().all(|partition| {
            self.may_lose(id, partition) && !self.exceeds_tolerance(partition, Some(id))
        })
    }

    /// Whether as many electable replicas as `min_insync_replicas` have failed at once, counting
    /// `also`. That is more than `durability=memory` tolerates, because the controller cannot tell
    /// which of them lost records.
    fn exceeds_tolerance(&self, partition: TopicPartition, also: Option<NodeId>) -> bool {
        let Some(assigned) = self.model.metadata.partition(partition) else { return false };
        let min = self.model.metadata.image.topic_by_id(partition.topic_id).map_or(1, |topic| {
            usize::from(topic.config.min_insync_replicas).min(assigned.replicas.len())
        });
        let loss = &self.model.loss;
        let is_gone = |id: &&NodeId| {
            loss.has_unreported_crash(**id)
                || loss.is_flagged(**id, partition)
                || also == Some(**id)
        };
        assigned.isr.iter().chain(&assigned.elr).filter(is_gone).count() >= min
    }

    /// Called after a node has crashed or lost data. Marks its `durability=memory` partitions as
    /// lossy if they now have more failed replicas than they tolerate.
    pub(in crate::sim) fn mark_lossy_partitions(&mut self, id: NodeId) {
        for partition in self.in_memory_on(id) {
            let Some(assigned) = self.model.metadata.partition(partition) else { continue };
            let mut electable = assigned.isr.iter().chain(&assigned.elr);
            let is_lossy = electable.any(|id| self.model.loss.is_flagged(*id, partition));
            if is_lossy
                && self.exceeds_tolerance(partition, None)
                && self.model.lossy.insert(partition)
            {
                self.core.figures.happened("partitions that may have lost data");
            }
        }
    }

    /// Handles a failed flush, after which any unflushed data may be lost even without a power
    /// loss.
    pub(in crate::sim) fn flush_failed(&mut self, id: NodeId) {
        self.model.unsynced.insert(id);
        self.model.raft.loses_unsynced(id);
        for partition in self.in_memory_on(id) {
            self.model.loss.lost_replica(id, partition);
        }
        self.mark_lossy_partitions(id);
    }

    /// Whether some replica, running or not, has everything that was committed.
    pub(super) fn has_complete_replica(&mut self, partition: TopicPartition) -> bool {
        let holders: Vec<_> =
            self.model.replicas.keys().filter(|(_, id)| *id == partition).copied().collect();
        holders
            .into_iter()
            .any(|key| self.is_sound(key.0, partition) && self.model.is_complete(key))
    }

    /// Whether a replica has no known damage or loss. This can be false for a leader or an ISR
    /// member, because a running broker finds bit rot only when it reads the data again.
    pub(in crate::sim) fn is_sound(&self, id: NodeId, partition: TopicPartition) -> bool {
        !self.model.loss.is_flagged(id, partition) && !self.model.damaged.contains(&(id, partition))
    }

    pub(in crate::sim) fn is_durable(&self, partition: TopicPartition) -> bool {
        let topic = self.model.metadata.image.topic_by_id(partition.topic_id);
        let durability = topic.map(|topic| topic.config.durability);
        durability != Some(tidemark_controller::TopicDurability::Memory)
    }

    /// Whether a replica may be lost within the fault model, which requires another replica that is
    /// up, leads, and has all committed records.
    pub(in crate::sim) fn may_lose(&mut self, id: NodeId, partition: TopicPartition) -> bool {
        let Some(assigned) = self.model.metadata.partition(partition) else { return true };
        if !assigned.replicas.contains(&id) {
            return true;
        }
        let Some(leader) = assigned.leader.filter(|leader| *leader != id) else { return false };
        let is_up = self.nodes[&leader].is_up() && self.model.metadata.is_live(leader);
        let is_led =
            self.model.replicas.get(&(leader, partition)).is_some_and(|it| it.led.is_some());
        is_up
            && is_led
            && self.is_sound(leader, partition)
            && self.model.is_complete((leader, partition))
    }
}
