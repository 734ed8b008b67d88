//! The auditor: while the faults last, it reads at any offset, searches by time, trims, turns copying
//! off and on, plans restores, and checks the recovery point that brokers report. The other consumers
//! stay near the end of the log, and would rarely read from the bucket.

use tidemark_controller::{AlterTopic, Command};
use tidemark_protocol::{
    ErrorCode, LeaderEpoch, NodeId, TopicPartition, is_internal_topic,
    messages::{DescribeBucketRequest, FetchPartition, Isolation, OffsetQuery},
};

use crate::{
    oracle::Verdict,
    sim::{
        client::rack_name,
        core::{MS, Micros},
        world::{EPOCH_MS, World},
    },
};

impl World {
    /// Like [`World::run`], with the auditor if the run has a bucket.
    pub fn run_audited(&mut self, until_us: Micros) -> Verdict {
        while self.backup.is_some() && self.core.now_us() < until_us {
            let pause_us = self.core.draw(MS, 200 * MS);
            self.wait(pause_us)?;
            let Some((partition, leader, epoch)) = self.pick_led() else { continue };
            self.audit_restore(partition)?;
            match self.core.draw(0, 99) {
                0..58 => self.audit_fetch(partition, leader, epoch)?,
                58..60 => self.lose_summary(partition, leader),
                60..70 => self.audit_start(partition, leader)?,
                70..80 => self.audit_search(partition, leader)?,
                80..90 => self.audit_lag(leader)?,
                90..97 => drop(self.trim(partition, leader)?),
                _ => self.switch_copying(partition),
            }
        }
        self.run(until_us)
    }

    /// Chooses a partition of a user topic whose leader is running.
    fn pick_led(&mut self) -> Option<(TopicPartition, NodeId, LeaderEpoch)> {
        let image = &self.model.metadata.image;
        let led = self.partitions().into_iter().filter_map(|id| {
            image.topic_by_id(id.topic_id).filter(|topic| !is_internal_topic(&topic.name))?;
            let assigned = image.partition(id)?;
            let is_running = |id: &NodeId| self.nodes[id].is_up() && !self.nodes[id].is_paused();
            Some((id, assigned.leader.filter(is_running)?, assigned.leader_epoch))
        });
        let led: Vec<_> = led.collect();
        (!led.is_empty()).then(|| *self.core.random.pick(&led))
    }

    fn audit_fetch(
        &mut self,
        partition: TopicPartition,
        leader: NodeId,
        epoch: LeaderEpoch,
    ) -> Verdict {
        let assigned = self.model.metadata.partition(partition).expect("it was just listed");
        let node =
            if self.core.chance(200) { *self.core.random.pick(&assigned.isr) } else { leader };
        let rack = (node != leader).then(|| rack_name(self.shape.rack_of(node)));
        let replica = self.model.replicas.get(&(node, partition));
        let (local_start, held_end) = replica.map_or((0, 0), |it| (it.start, it.high_watermark));
        let deleted = self.backup().tiers.deleted(partition).min(local_start);
        let last = if self.core.chance(700) { local_start } else { held_end.max(local_start) };
        let first = if self.core.chance(800) { deleted } else { 0 };
        let mut offset = self.core.draw(first, last);
        let isolation =
            *self.core.random.pick(&[Isolation::ReadCommitted, Isolation::ReadUncommitted]);
        for _ in 0..self.core.draw(1, 4) {
            let max_bytes = *self.core.random.pick(&[1, 1_000, 100_000]);
            let wanted = FetchPartition { partition, leader_epoch: Some(epoch), offset, max_bytes };
            let fetched = self.fetch((node, rack.clone()), wanted, isolation)?;
            let Self { backup: Some(backup), model, core, .. } = self else { break };
            match fetched {
                Ok((found, bytes)) => {
                    let is_remote = offset < local_start && !bytes.is_empty();
                    core.figures.happened_times("reads from the bucket", is_remote.into());
                    offset = backup.tiers.fetched(model, (partition, offset), &found, &bytes)?;
                }
                // Only the leader's error counts, because a consumer that gets it from a follower
                // retries at the leader.
                Err(failure)
                    if failure.code == ErrorCode::OffsetOutOfRange
                        && offset < held_end
                        && node == leader =>
                {
                    return backup.tiers.starts_at(model, partition, offset + 1);
                }
                Err(_) => break,
            }
        }
        Ok(())
    }

    pub(super) fn audit_start(&mut self, partition: TopicPartition, leader: NodeId) -> Verdict {
        let listed = self.list_offset(leader, partition, (OffsetQuery::Earliest, 0))?;
        let (Some(backup), Ok(start)) = (&self.backup, listed) else { return Ok(()) };
        self.core.figures.check("earliest offsets");
        backup.tiers.starts_at(&self.model, partition, start)
    }

    fn audit_search(&mut self, partition: TopicPartition, leader: NodeId) -> Verdict {
        let timestamp_ms = (EPOCH_MS + self.core.draw(0, self.core.now_ms())).cast_signed();
        let listed = self.list_offset(leader, partition, (OffsetQuery::Timestamp, timestamp_ms))?;
        let (Some(backup), Ok(offset)) = (&self.backup, listed) else { return Ok(()) };
        self.core.figures.check("searches by time");
        backup.tiers.found(&self.model, partition, timestamp_ms, offset)
    }

    /// Checks that the bucket has every record that is older than the lag that the leader reports.
    fn audit_lag(&mut self, node: NodeId) -> Verdict {
        let led = |world: &Self| {
            let replicas = world.model.replicas.iter().filter(|((of, _), _)| *of == node);
            let led = replicas.filter_map(|((_, id), it)| Some((*id, it.led.as_ref()?.epoch)));
            led.collect::<Vec<_>>()
        };
        let (before, sent_us) = (led(self), self.core.now_us());
        let request = DescribeBucketRequest::new(self.core.chance(300));
        let described = self.call(node, &request)?;
        let Some(status) = described.ok().filter(|it| it.unprotected == 0) else { return Ok(()) };
        let point_us = sent_us.saturating_sub((status.lag_ms + 1) * MS);
        let Some(backup) = self.backup.as_ref().filter(|it| !it.is_stray(node)) else {
            return Ok(());
        };
        for (partition, epoch) in led(self).into_iter().filter(|it| before.contains(it)) {
            // A leader that has been replaced does not know of later records.
            if self.model.metadata.partition(partition).is_some_and(|it| it.leader_epoch == epoch) {
                self.core.figures.check("recovery points");
                backup.tiers.covers(&self.model, &backup.chains, partition, point_us)?;
            }
        }
        Ok(())
    }

    /// Toggles a topic's `copy_to_bucket`. The controller refuses to turn it off while records
    /// exist only in the bucket.
    fn switch_copying(&mut self, partition: TopicPartition) {
        let topic = self.model.metadata.image.topic_by_id(partition.topic_id);
        let topic = topic.expect("it was just listed");
        let is_off = topic.given.get("copy_to_bucket").is_some_and(|it| it == "false");
        // Each change ends the attempt of a consistent cut, which takes long if the store throttles.
        let is_throttled = self.shape.bucket.is_some_and(|it| it.throttled_topic.is_some());
        if !is_throttled && self.admin.is_idle() && (is_off || self.core.chance(300)) {
            let given = Some([("copy_to_bucket".to_owned(), Some(is_off.to_string()))].into());
            let (name, set, unset) = (topic.name.to_string(), [].into(), Vec::new());
            self.submit(Command::AlterTopic(AlterTopic {
                name,
                set,
                unset,
                validate_only: false,
                given,
            }));
        }
    }
}
