//! The epilogue of a run with a single node: live batches are corrupted, and nothing can repair them.
//! The broker must report what it cannot read, and decide no transaction wrongly (S44, S29). An operator
//! then trims the damage away, and the rest of the log must be whole.

use std::{collections::BTreeMap, ops::Range};

use tidemark_broker::simulation::SimBroker;
use tidemark_protocol::{
    NodeId, Offset, TopicPartition,
    batch::BatchHeader,
    is_internal_topic,
    messages::{DeleteRecordsPartition, DeleteRecordsRequest, Isolation},
};
use tidemark_storage::disk::Disk as _;

use super::{Scripted, TIMEOUT_US, trimmed_damage::Victims};
use crate::{
    oracle::{Verdict, bucket::has_retention, markers::Served, require, violation},
    sim::{
        calls::TIMEOUT_MS,
        core::{Micros, SECOND},
        node::root,
        world::World,
    },
};

/// After this time without writes, a checkpoint covers every batch, so damage is no torn write.
const CHECKPOINTED_US: Micros = 8 * SECOND;
/// How long a broker may take to report damage, and to rebuild its state after a trim.
const REACTION_US: Micros = 3 * SECOND;

impl World {
    pub(in crate::sim) fn damage_last_copy(&mut self, id: NodeId) -> Scripted {
        let Some(partition) = self.pick_last_copy(id) else { return Ok(()) };
        let start = self.model.replicas[&(id, partition)].start;
        let live = start..self.model.committed_end(partition);
        self.quorum_leaders = Some(BTreeMap::new());
        self.wait(CHECKPOINTED_US)?;
        if self.core.chance(300) {
            self.with_process(id, |process, _| process.broker.terminate());
            self.wait_until(TIMEOUT_US, |world| !world.nodes[&id].is_up())?;
        }
        let node = self.nodes.get_mut(&id).expect("the node exists");
        node.crash(&mut self.core, &mut self.net);
        let Some(Victims { path, batches }) = self.choose_victims(id, partition, &live) else {
            return Ok(());
        };
        self.core.figures.fault("last copies corrupted");
        self.flip_batches(id, &path, &batches);
        let disk = self.nodes[&id].disk.clone();
        if self.core.chance(700) {
            // The producer state is then rebuilt across the damage. A new log has no summary.
            disk.unlink(&path.with_file_name("summary")).ok();
        }
        disk.evict();
        let intact_end = batches[0].header.base_offset;
        if self.core.chance(200) {
            if self.core.chance(500) {
                let start = usize::try_from(batches[0].bytes.start).expect("segments are small");
                let mut content = disk.content(&path);
                content[start..].fill(0);
                disk.overwrite(&path, &content);
            }
            return self.lose_checkpoint((id, partition), live, intact_end);
        }
        self.start_as_it_is(id)?;
        self.demand(TIMEOUT_US, |world| {
            let end =
                world.broker(id).readable_end(partition, None, Isolation::ReadUncommitted, false);
            (end < Some(live.end)).then(|| violation("S44", format!("{partition} ends at {end:?}")))
        })?;
        let Some(lost_end) = self.read_last_copy((id, partition), live.clone(), intact_end)? else {
            return Ok(());
        };
        self.wait(REACTION_US)?;
        require(self.broker(id).reports_damage(), "S44", || {
            format!("{partition} lacks records below {lost_end}, and its broker reports no damage")
        })?;
        self.give_up((id, partition), lost_end..live.end)
    }

    /// Starts the node without its checkpoint. The log may then be shorter, but not silently.
    fn lose_checkpoint(
        &mut self,
        (id, partition): (NodeId, TopicPartition),
        live: Range<Offset>,
        intact_end: Offset,
    ) -> Scripted {
        self.core.figures.fault("checkpoints of last copies lost");
        self.nodes[&id].disk.delete(&root().join("checkpoint"));
        self.start_as_it_is(id)?;
        let end = |world: &Self| {
            world.broker(id).readable_end(partition, None, Isolation::ReadUncommitted, false)
        };
        self.demand(TIMEOUT_US, |world| {
            let end = end(world);
            (end < Some(intact_end))
                .then(|| violation("S44", format!("{partition} ends at {end:?}")))
        })?;
        let (broker, end) = (self.broker(id), end(self));
        let read = broker.read_log(partition, live.start, intact_end);
        self.model.check_last_copy(partition, live.start..intact_end, intact_end, read)?;
        let is_silent = end < Some(live.end) && broker.damaged_from(partition).is_none();
        Ok(require(!is_silent, "S44", || {
            format!("{partition} silently ends at {end:?} of {live:?}")
        })?)
    }

    /// Trims the records before those that are `kept`, as the runbook says.
    fn give_up(&mut self, key: (NodeId, TopicPartition), kept: Range<Offset>) -> Scripted {
        let (id, partition) = key;
        // The quarantine may include records that were committed after the oracles had stopped.
        let before_offset = (!kept.is_empty()).then_some(kept.start);
        let partitions = vec![DeleteRecordsPartition { partition, before_offset }];
        let request =
            DeleteRecordsRequest { timeout_ms: TIMEOUT_MS, partitions, keeps_offloaded: false };
        let trimmed = self.call(id, &request)?.and_then(|mut it| it.partitions.remove(0));
        require(trimmed.is_ok(), "S44", || format!("{partition} is not trimmed: {trimmed:?}"))?;
        self.wait(REACTION_US)?;
        self.read_last_copy(key, kept.clone(), kept.end)?;
        let damaged_from = self.broker(id).damaged_from(partition);
        require(damaged_from.is_none(), "S44", || {
            format!("{partition} starts at {}, and is damaged from {damaged_from:?}", kept.start)
        })?;
        self.core.figures.check("last copies trimmed");
        Ok(())
    }

    /// Chooses an intact log that keeps all its records. It prefers one with transactions.
    fn pick_last_copy(&mut self, id: NodeId) -> Option<TopicPartition> {
        let mut partitions = self.partitions();
        partitions.retain(|partition| {
            let topic = self.model.metadata.image.topic_by_id(partition.topic_id);
            topic.is_some_and(|it| {
                !(is_internal_topic(&it.name)
                    || has_retention(&it.config)
                    || it.config.cleanup_policy.compact)
            }) && !self.model.compacted.contains_key(partition)
                && self.is_scanned(*partition)
                && self.expects_intact(id, *partition)
                && self.model.committed_end(*partition) > 0
        });
        let transactional: Vec<_> = self.model.scan.transactional().collect();
        if partitions.iter().any(|it| transactional.contains(it)) {
            partitions.retain(|it| transactional.contains(it));
        }
        (!partitions.is_empty()).then(|| *self.core.random.pick(&partitions))
    }

    /// Returns the offset after the last record that cannot be read.
    fn read_last_copy(
        &self,
        key: (NodeId, TopicPartition),
        offsets: Range<Offset>,
        intact_end: Offset,
    ) -> Scripted<Option<Offset>> {
        let (id, partition) = key;
        let read = self.broker(id).read_log(partition, offsets.start, offsets.end);
        let lost_end = self.model.check_last_copy(partition, offsets.clone(), intact_end, read)?;
        if self.model.scan.transactional().any(|it| it == partition) {
            self.compare_outcomes(key, offsets)?;
        }
        Ok(lost_end)
    }

    fn compare_outcomes(&self, key: (NodeId, TopicPartition), offsets: Range<Offset>) -> Verdict {
        let (broker, partition, end) = (self.broker(key.0), key.1, offsets.end);
        let stable = broker.stable_part(partition).expect("the broker serves the partition");
        let knows_damage = broker.damaged_from(partition).is_some();
        self.model.scan.compare_served(&Served { key, offsets, stable, knows_damage }, |at| {
            let first = BatchHeader::parse(&broker.read_log(partition, at, end));
            first.is_ok_and(|header| header.base_offset <= at)
        })
    }

    fn broker(&self, id: NodeId) -> &SimBroker {
        &self.nodes[&id].process().expect("nothing stops the node in this epilogue").broker
    }
}
