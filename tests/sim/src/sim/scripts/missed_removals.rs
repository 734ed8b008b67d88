//! Kills the leader of a compacted partition, and keeps it down until the other replicas may have
//! dropped tombstones and markers that it has not seen. The next leader has never had a fetch from it,
//! and so retains nothing for it.

use tidemark_protocol::TopicPartition;

use super::{POLL_INTERVAL_US, Scripted, Stop};
use crate::sim::{
    core::{Micros, SECOND},
    shape::COPIES,
    world::World,
};

/// How long the logs are compared after the return. Its own compaction later hides what it has missed.
const COMPARED_US: Micros = 2 * SECOND;

impl World {
    pub(super) fn miss_removals(&mut self) -> Scripted {
        if !self.settle()? {
            return Ok(());
        }
        let Some(partition) = self.await_compacted()? else { return Ok(()) };
        let Some(leader) = self.running_leader(partition) else { return Ok(()) };
        self.core.figures.fault("leader killed before removals");
        self.take_down(leader, Stop::Kill)?;
        let away_us = self.core.draw(8 * SECOND, 16 * SECOND);
        self.wait(away_us)?;
        self.bring_back(leader)?;
        for _ in 0..COMPARED_US / POLL_INTERVAL_US {
            self.wait(POLL_INTERVAL_US)?;
            self.compare_all_compacted()?;
        }
        Ok(())
    }

    /// Chooses a compacted partition. If it has transactions, this waits for one that is open.
    fn await_compacted(&mut self) -> Scripted<Option<TopicPartition>> {
        let topic = |id: &TopicPartition| self.model.metadata.image.topic_by_id(id.topic_id);
        let mut compacted = self.partitions();
        compacted.retain(|id| topic(id).is_some_and(|it| it.config.cleanup_policy.compact));
        let is_copy = |id: &&TopicPartition| topic(id).is_some_and(|it| &*it.name == COPIES);
        let copies: Vec<_> = compacted.iter().filter(is_copy).copied().collect();
        let open =
            |it: &Self| copies.iter().copied().find(|id| it.model.scan.has_open_transaction(*id));
        if !copies.is_empty() && self.wait_until(3 * SECOND, |world| open(world).is_some())? {
            return Ok(open(self));
        }
        Ok((!compacted.is_empty()).then(|| *self.core.random.pick(&compacted)))
    }
}
