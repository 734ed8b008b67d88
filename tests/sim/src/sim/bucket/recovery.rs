//! S32 with a bucket: after a forced recovery, the backup of the surviving partitions goes on, and
//! their offloaded records are served.

use tidemark_controller::BucketConfig;
use tidemark_protocol::{Offset, TopicPartition, messages::Isolation};

use super::restore::Restored;
use crate::{
    oracle::Verdict,
    sim::{
        core::{Micros, SECOND},
        heal::RunError,
        node::Node,
        world::World,
    },
};

const RESUME_US: Micros = 90 * SECOND;

impl World {
    /// `kept` has the partitions that the survivor had, with their committed ends.
    pub(super) fn check_recovered(
        &mut self,
        kept: &[(TopicPartition, Offset)],
    ) -> Result<(), RunError> {
        self.await_goal(("S32", RESUME_US), |it| kept.iter().find_map(|kept| it.unresumed(*kept)))?;
        for &(id, end) in kept {
            let offsets = self.backup().tiers.deleted(id).min(end)..end;
            self.read_back(&Restored {
                source: id,
                id,
                offsets,
                markers: 0,
                gaps: Vec::new(),
                is_beyond_history: false,
                is_expired_cut: false,
                is_at_cut: false,
            })?;
        }
        self.core.figures.check("backups after a forced recovery");
        Ok(())
    }

    /// B11 while the cluster recovers: no leader says that offloaded records are deleted.
    pub(in crate::sim) fn audit_starts(
        &mut self,
        kept: impl Iterator<Item = TopicPartition>,
    ) -> Verdict {
        for id in kept {
            let leads = |node: &&Node| {
                let broker = node.process().map(|process| &process.broker);
                let isolation = Isolation::ReadUncommitted;
                broker.is_some_and(|it| it.readable_end(id, None, isolation, false).is_some())
            };
            // The oracles no longer follow what retention deletes.
            if let Some(leader) = self.nodes.values().find(leads).map(|node| node.id)
                && self.backup.is_some()
                && !self.has_retention(id)
            {
                self.audit_start(id, leader)?;
            }
        }
        Ok(())
    }

    fn unresumed(&self, (id, end): (TopicPartition, Offset)) -> Option<String> {
        let chains = &self.backup.as_ref()?.chains;
        let topic = chains.image().topic_by_id(id.topic_id);
        topic.filter(|topic| BucketConfig::of(&topic.given).is_copied)?;
        let epoch = chains.image().partition(id)?.leader_epoch;
        let newest = chains.newest(id).map(|link| (link.manifest.epoch, link.manifest.end));
        (!newest.is_some_and(|it| it.0 == epoch && it.1 >= end)).then(|| {
            format!("{id} has {end} records in epoch {epoch}, and is copied to {newest:?}")
        })
    }
}
