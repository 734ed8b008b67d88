//! Trims, and failovers right after them.

use tidemark_protocol::{
    NodeId, TopicPartition,
    messages::{DeleteRecordsPartition, DeleteRecordsRequest},
};

use super::Scripted;
use crate::{
    oracle::Violation,
    sim::{
        calls::TIMEOUT_MS,
        core::{MS, SECOND},
        shape::TRIMMED,
        world::World,
    },
};

impl World {
    /// Trims a partition, often while its followers stall, and then kills its leader.
    pub(super) fn trim_and_fail_over(&mut self) -> Scripted {
        let Some(topic) = self.model.metadata.image.topic(TRIMMED) else { return Ok(()) };
        let at = self.core.draw(0, u64::from(topic.partition_count()) - 1);
        let at = u32::try_from(at).expect("the number is small");
        let partition = TopicPartition { topic_id: topic.id, partition: at };
        let leader = self.model.metadata.partition(partition).and_then(|it| it.leader);
        let Some(leader) = leader.filter(|id| self.nodes[id].is_up()) else { return Ok(()) };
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

    /// Returns whether the trim was acknowledged. B9: the bucket then has it.
    pub(in crate::sim) fn trim(
        &mut self,
        partition: TopicPartition,
        leader: NodeId,
    ) -> Result<bool, Violation> {
        let topic = self.model.metadata.image.topic(TRIMMED);
        if topic.is_none_or(|topic| topic.id != partition.topic_id) {
            return Ok(false);
        }
        let end = self.model.committed_end(partition);
        let start = self.model.replicas.get(&(leader, partition)).map_or(0, |it| it.start.min(end));
        let least = if self.core.chance(500) { start } else { 0 };
        let before = self.core.draw(least, end);
        self.model.trim_requested(partition, before);
        if let Some(backup) = &mut self.backup {
            backup.tiers.may_delete(partition, before);
        }
        let partitions = vec![DeleteRecordsPartition { partition, before_offset: Some(before) }];
        let trimmed =
            self.call(leader, &DeleteRecordsRequest { timeout_ms: TIMEOUT_MS, partitions })?;
        if !trimmed.is_ok_and(|it| it.partitions[0].is_ok()) {
            return Ok(false);
        }
        self.core.figures.check("trims");
        self.model.trim_acknowledged(partition, before)?;
        self.audit_trim(partition, before)?;
        Ok(true)
    }
}
