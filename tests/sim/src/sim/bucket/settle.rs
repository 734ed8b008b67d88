//! B14: after the faults, the bucket and its cut catch up with the cluster, and unneeded objects
//! are deleted. B19: damaged objects are replaced.

use std::collections::BTreeMap;

use tidemark_controller::{BucketConfig, Topic};
use tidemark_protocol::{Offset, TopicPartition, messages::Isolation};

use super::store::{LATE_MS, StoreCondition};
use crate::{
    oracle::{Verdict, bucket::same_records, liveness, violation},
    sim::{
        core::{MS, Micros, SECOND},
        heal::RunError,
        shape::{GROUPS, TRANSACTIONS},
        world::World,
    },
};

/// The timeout is long, because the backlog after a long outage is thousands of tiny objects.
const CATCH_UP_US: Micros = 120 * SECOND;
const POLL_INTERVAL_US: Micros = 200 * MS;

impl World {
    /// Heals the store, and waits until it has all decided records.
    pub(in crate::sim) fn await_backup(&mut self) -> Result<(), RunError> {
        let was_down = self.backup().store.lock().condition == StoreCondition::Down;
        self.core.figures.happened_times("recoveries without the store", was_down.into());
        self.set_store_condition(StoreCondition::Healthy, Micros::MAX);
        // Group members keep committing, so the offsets topic only has to be copied up to its
        // current end.
        let groups = self.model.metadata.image.topic(GROUPS).map(|topic| topic.id);
        let growing = self.copied_partitions().into_iter().filter(|id| Some(id.topic_id) == groups);
        let ends: BTreeMap<_, _> = growing.map(|id| (id, self.model.committed_end(id))).collect();
        self.await_goal(("B14", CATCH_UP_US), |it| it.uncopied(&ends))?;
        if self.backup().shape.damages_objects {
            self.sync_after_loss().map_err(RunError::Safety)?;
        } else {
            self.sync_without_downloads().map_err(RunError::Safety)?;
        }
        // Only a download finds a flipped bit, and a node downloads one tiny object at a time.
        self.await_goal(("B19", 10 * CATCH_UP_US), Self::unrepaired_object)?;
        self.await_goal(("B14", CATCH_UP_US), |it| {
            it.uncopied(&ends).or_else(|| it.behind_cut(&ends))
        })?;
        self.sync_cut().map_err(RunError::Safety)?;
        let backup = self.backup.as_ref().expect("the run has a bucket");
        if backup.check_lost_catalogs(&self.model).map_err(RunError::Safety)? {
            self.core.figures.check("topics that an earlier catalog lacks");
        }
        self.copied_partitions().into_iter().try_for_each(|id| self.audit_restore(id))?;
        self.compare_with_leaders().map_err(RunError::Safety)
    }

    /// Runs the epilogue of a run with a bucket. Waiting for sweeps takes long, so only some long
    /// runs do it.
    pub(in crate::sim) fn end_with_bucket(&mut self, seconds: u64) -> Result<(), RunError> {
        let (now_us, backup) = (self.core.now_us(), self.backup());
        let catalog = backup.snapshot.as_ref().and_then(|(it, source)| source.chains.catalog(it));
        // A restore refuses a bucket that has no metadata yet.
        if catalog.is_none_or(|it| it.metadata_index == 0) {
            backup.take_snapshot(now_us);
        }
        if let Some(kept) = self.lose_quorum()? {
            self.check_recovered(&kept)?;
            return self.destroy_and_restore(false);
        }
        // This starts the epilogue, in which the clients and the oracles of replicas no longer run.
        self.quorum_leaders = Some(BTreeMap::new());
        let awaits_sweeps = seconds >= 30 && self.core.chance(400);
        if awaits_sweeps {
            let shape = self.backup().shape;
            let within_ms = LATE_MS + 2 * shape.keep_deleted_ms + 10 * shape.grace_ms();
            // Each verification of an idle partition replaces its manifest, so later ones never all go.
            let newest = self.newest_manifests();
            self.await_goal(("B14", within_ms * MS), |it| it.garbage(&newest))?;
            self.core.figures.check("buckets without garbage");
        }
        self.destroy_and_restore(awaits_sweeps)
    }

    pub(super) fn await_goal(
        &mut self,
        (property, within_us): (&'static str, Micros),
        unmet: impl Fn(&Self) -> Option<String>,
    ) -> Result<(), RunError> {
        let deadline_us = self.core.now_us() + within_us;
        while let Some(unmet) = unmet(self) {
            if self.core.now_us() > deadline_us {
                return Err(RunError::Liveness(violation(property, unmet)));
            }
            self.wait(POLL_INTERVAL_US).map_err(RunError::Safety)?;
        }
        Ok(())
    }

    /// The partitions that must be backed up: copying is on, and their leader's log is intact.
    pub(super) fn copied_partitions(&self) -> Vec<TopicPartition> {
        let mut partitions = liveness::served(self);
        partitions.retain(|id| {
            let image = &self.model.metadata.image;
            let topic = image.topic_by_id(id.topic_id).expect("it was just listed");
            let leader = image.partition(*id).and_then(|it| it.leader);
            let is_damaged = leader.is_some_and(|it| self.model.damaged.contains(&(it, *id)));
            is_copied(topic) && !is_damaged
        });
        partitions
    }

    fn uncopied(&self, growing: &BTreeMap<TopicPartition, Offset>) -> Option<String> {
        let (backup, image) = (self.backup.as_ref()?, &self.model.metadata.image);
        for partition in self.copied_partitions() {
            let leader =
                image.partition(partition)?.leader.and_then(|id| self.nodes[&id].process());
            let isolation = Isolation::ReadCommitted;
            let decided =
                leader.and_then(|it| it.broker.readable_end(partition, None, isolation, false));
            let newest =
                backup.chains.newest(partition).map(|it| (it.manifest.epoch, it.manifest.end));
            let epoch = image.partition(partition).map_or(0, |it| it.leader_epoch);
            let is_current = match (newest, decided) {
                (Some((written_in, end)), Some(decided)) => {
                    let least = growing.get(&partition).map_or(decided, |it| decided.min(*it));
                    written_in == epoch && (least..=decided).contains(&end)
                }
                (newest, decided) => newest.is_none() && decided.is_none(),
            };
            if !is_current {
                return Some(format!(
                    "{partition} is decided to {decided:?}, and copied to {newest:?}"
                ));
            }
        }
        let Some(catalog) = backup.chains.catalog(&backup.store.lock().objects) else {
            return Some("there is no catalog".to_owned());
        };
        let listed: Vec<_> = catalog.topics_at(None, false).values().map(|it| it.id).collect();
        let topics = || image.topics().filter(|it| &*it.name != TRANSACTIONS);
        let is_current =
            topics().all(|it| listed.contains(&it.id)) && topics().count() == listed.len();
        (!is_current).then(|| format!("the catalog lists {listed:?}"))
    }

    fn unrepaired_object(&self) -> Option<String> {
        let store = self.backup.as_ref()?.store.lock();
        let name = store.damaged.keys().next()?;
        Some(format!("{name} is damaged, and is not replaced although its leader has the records"))
    }

    /// A partition that cannot be copied holds back the cut.
    pub(super) fn can_cut_advance(&self) -> bool {
        let topics = self.model.metadata.image.topics().filter(|it| is_copied(it));
        topics.map(|it| it.partitions.len()).sum::<usize>() <= self.copied_partitions().len()
    }

    /// Describes writes or trims that the newest cut does not cover yet.
    fn behind_cut(&self, growing: &BTreeMap<TopicPartition, Offset>) -> Option<String> {
        let backup = self.backup.as_ref().filter(|_| self.can_cut_advance())?;
        let partitions = self.copied_partitions();
        let Some(cut) = backup.chains.cut_at(None) else {
            return Some("there is no cut".to_owned());
        };
        partitions.into_iter().filter(|id| !growing.contains_key(id)).find_map(|id| {
            // The manifest has to get the trims too.
            let newest = backup.chains.newest(id).map_or(0, |link| link.manifest.start);
            let start = cut.position(id).map_or(0, |it| it.start).min(newest);
            backup.tiers.behind(&self.model, (id, start), cut.at_ms)
        })
    }

    /// Checks that the bucket ends up with the leader's records, even where committed records were
    /// lost.
    fn compare_with_leaders(&self) -> Verdict {
        let Some(backup) = &self.backup else { return Ok(()) };
        let (image, store) = (&self.model.metadata.image, backup.store.lock());
        for partition in self.copied_partitions() {
            let leader = image.partition(partition).and_then(|it| it.leader);
            if let Some(leader) = leader.filter(|_| !backup.tiers.was_compacted(partition))
                && let Some(process) = self.nodes[&leader].process()
                && let Some(replica) = self.model.replicas.get(&(leader, partition))
                && let Some(newest) = backup.chains.newest(partition)
            {
                let offsets = replica.start.max(newest.manifest.start)..newest.manifest.end;
                let log = process.broker.read_log(partition, offsets.start, offsets.end);
                same_records(partition, (newest, &store.objects), &log, &offsets)?;
            }
        }
        Ok(())
    }

    fn newest_manifests(&self) -> BTreeMap<TopicPartition, u64> {
        let newest = |id| Some((id, self.backup.as_ref()?.chains.newest(id)?.manifest.number));
        self.copied_partitions().into_iter().filter_map(newest).collect()
    }

    fn garbage(&self, newest: &BTreeMap<TopicPartition, u64>) -> Option<String> {
        let backup = self.backup.as_ref()?;
        let with_last = |id| (id, newest.get(&id).copied().unwrap_or(u64::MAX));
        let swept = self.copied_partitions().into_iter().map(with_last).collect();
        let store = backup.store.lock();
        let garbage = backup.chains.garbage(&store.objects, &swept)?;
        Some(format!("no manifest needs {garbage}"))
    }
}

fn is_copied(topic: &Topic) -> bool {
    &*topic.name != TRANSACTIONS && BucketConfig::of(&topic.given).is_copied
}
