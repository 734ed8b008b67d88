//! Trims, and failovers right after them.

use tidemark_protocol::{
    NodeId, Offset, TopicPartition,
    messages::{DeleteRecordsPartition, DeleteRecordsRequest},
};

use super::Scripted;
use crate::{
    oracle::Violation,
    sim::{
        calls::TIMEOUT_MS,
        core::{MS, SECOND},
        shape::{EXPIRING, TRIMMED},
        world::World,
    },
};

impl World {
    /// Trims a partition, often while its followers stall, and then kills its leader.
    pub(super) fn trim_and_fail_over(&mut self) -> Scripted {
        let Some(partition) = self.pick_trimmable() else { return Ok(()) };
        let Some(leader) = self.running_leader(partition) else { return Ok(()) };
        let fails_over = self.core.chance(400);
        if fails_over {
            let until_us = self.core.now_us() + self.core.draw(50 * MS, SECOND);
            for follower in self.shape.nodes.clone() {
                self.net.stall_streams((leader, follower), until_us);
            }
        }
        if self.trim(partition, leader)? && fails_over && self.nodes[&leader].is_up() {
            self.core.figures.fault("leader killed after a trim");
            self.crash(leader);
            self.start_later(leader, 3 * SECOND);
        }
        Ok(())
    }

    /// Whether no consumer depends on the records of this partition.
    fn is_trimmable(&self, partition: TopicPartition) -> bool {
        let topic = self.model.metadata.image.topic_by_id(partition.topic_id);
        topic.is_some_and(|topic| [TRIMMED, EXPIRING].contains(&&*topic.name))
    }

    pub(super) fn pick_trimmable(&mut self) -> Option<TopicPartition> {
        let mut partitions = self.partitions();
        partitions.retain(|partition| self.is_trimmable(*partition));
        (!partitions.is_empty()).then(|| *self.core.random.pick(&partitions))
    }

    /// The operator trims only committed records, and none of an open transaction.
    pub(super) fn trimmable_end(&self, partition: TopicPartition) -> Offset {
        let scan = &self.model.scan;
        let open = scan.decided_end(partition).filter(|_| scan.has_open_transaction(partition));
        open.unwrap_or_else(|| self.model.committed_end(partition))
    }

    pub(super) fn running_leader(&self, partition: TopicPartition) -> Option<NodeId> {
        self.model.metadata.partition(partition)?.leader.filter(|id| self.nodes[id].is_up())
    }

    /// Trims to a random offset, if the topic has trims. Returns whether that was acknowledged.
    pub(in crate::sim) fn trim(
        &mut self,
        partition: TopicPartition,
        leader: NodeId,
    ) -> Result<bool, Violation> {
        if !self.is_trimmable(partition) {
            return Ok(false);
        }
        let end = self.trimmable_end(partition);
        let start = self.model.replicas.get(&(leader, partition)).map_or(0, |it| it.start.min(end));
        let least = if self.core.chance(500) { start } else { 0 };
        let before = self.core.draw(least, end);
        self.trim_to(partition, leader, before)
    }

    /// Returns whether the trim was acknowledged. B9: the bucket then has it.
    pub(super) fn trim_to(
        &mut self,
        partition: TopicPartition,
        leader: NodeId,
        before: Offset,
    ) -> Result<bool, Violation> {
        self.model.trim_requested(partition, before);
        if let Some(backup) = &mut self.backup {
            backup.tiers.may_delete(partition, before);
        }
        let partitions = vec![DeleteRecordsPartition { partition, before_offset: Some(before) }];
        let trimmed = self.call(
            leader,
            &DeleteRecordsRequest { timeout_ms: TIMEOUT_MS, partitions, keeps_offloaded: false },
        )?;
        if !trimmed.is_ok_and(|it| it.partitions[0].is_ok()) {
            return Ok(false);
        }
        self.core.figures.check("trims");
        self.model.trim_acknowledged(partition, before)?;
        self.audit_trim(partition, before)?;
        Ok(true)
    }
}
