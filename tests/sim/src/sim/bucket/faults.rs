//! The faults of the object store: outages and failed requests, damaged objects, and a node that
//! uses the wrong store.

use bytes::Bytes;
use tidemark_bucket::Entry;
use tidemark_protocol::{NodeId, TopicPartition};
use tidemark_storage::disk::Disk as _;

use super::{
    Backup,
    store::{Change, SimStore, StoreCondition, Write},
};
use crate::{
    oracle::Verdict,
    sim::{
        core::{MS, Micros, SECOND},
        node::root,
        trace::Who,
        world::World,
    },
};

/// Damage hits one of this many newest objects of a partition, because the brokers' disks still
/// have those records.
const NEWEST_OBJECTS: usize = 8;

impl Backup {
    pub(super) fn is_stray(&self, node: NodeId) -> bool {
        self.stray.as_ref().is_some_and(|(id, _)| *id == node)
    }

    /// Applies the due writes to a node's private store.
    pub(super) fn apply_stray_writes(&self) {
        let Some((_, store)) = &self.stray else { return };
        let mut state = store.lock();
        while let Some(Write { change, done, .. }) = state.next_due() {
            let (now_ms, mut is_new) = (state.now_ms(), true);
            match change {
                Change::Create(name, _) if state.objects.contains_key(&name) => is_new = false,
                Change::Create(name, content) => {
                    state.objects.insert(name, (content, now_ms));
                }
                Change::Delete(names) => state.objects.retain(|name, _| !names.contains(name)),
                Change::Refused(_) => {}
            }
            // An error means that the writer's process has ended.
            done.send(is_new).ok();
        }
    }
}

impl World {
    pub(super) fn change_store_condition(&mut self) {
        let before = self.backup().store.lock().condition;
        let (condition, most_us) = match self.core.draw(0, 10) {
            // B13: an outage continues while the cluster recovers, unless consumers need records
            // that are only in the bucket.
            _ if !self.are_faults_on => {
                let image = &self.model.metadata.image;
                let is_needed = self.partitions().iter().any(|id| image.tiering(*id).is_remote);
                let lasts = before == StoreCondition::ReadOnly
                    || (before == StoreCondition::Down && !is_needed);
                (
                    if lasts && self.quorum_leaders.is_none() {
                        before
                    } else {
                        StoreCondition::Healthy
                    },
                    SECOND,
                )
            }
            0 => (StoreCondition::Down, 8 * SECOND),
            1 | 2 => (StoreCondition::Blank, 3 * SECOND),
            3 => (StoreCondition::ReadOnly, 5 * SECOND),
            // The effects of a slow link show only if requests keep succeeding for a long time.
            4..=8 if self.backup().shape.bandwidth.is_some() => {
                (StoreCondition::Healthy, 30 * SECOND)
            }
            4..=8 => (StoreCondition::Flaky(*self.core.random.pick(&[10, 50, 200])), 5 * SECOND),
            _ => (StoreCondition::Healthy, 5 * SECOND),
        };
        if self.are_faults_on {
            let figures = &mut self.core.figures;
            figures.fault_times("store outages", (condition == StoreCondition::Down).into());
            figures.fault_times("store blank", (condition == StoreCondition::Blank).into());
            figures.fault_times("store read-only", (condition == StoreCondition::ReadOnly).into());
            self.core.note(Who::World, "weather", [0, 0], || format!("{condition:?}"));
        }
        let lasts_us = self.core.draw(200 * MS, most_us);
        self.set_store_condition(condition, lasts_us);
    }

    pub(super) fn set_store_condition(&mut self, condition: StoreCondition, lasts_us: Micros) {
        self.backup().condition_us = self.core.now_us().saturating_add(lasts_us);
        self.backup().store.lock().condition = condition;
    }

    /// Damages an object. Also puts back the damaged objects that no broker can replace, as an
    /// operator would.
    pub(super) fn damage_objects(&mut self) {
        self.backup().damage_us = self.core.now_us() + self.core.draw(100 * MS, SECOND);
        let store = self.backup().store.clone();
        store.lock().damaged.retain(|name, _| self.is_replaceable(name));
        if !self.has_random_faults() {
            return;
        }
        let Some(name) = self.pick_object() else { return };
        let mut content = store.lock().objects[&name].0.to_vec();
        let at = usize::try_from(self.core.draw(0, content.len() as u64 - 1)).expect("it is small");
        let (fault, found) = match self.core.draw(0, 3) {
            0 => {
                content[at] ^= 1;
                ("objects corrupted", Some(Bytes::from(content)))
            }
            1 => ("objects truncated", Some(Bytes::from(content).slice(..at))),
            _ => ("objects lost", None),
        };
        self.core.figures.fault(fault);
        self.core.note(Who::World, fault, [0, 0], || name.clone());
        store.lock().damaged.entry(name).or_insert(found);
    }

    pub(super) fn pick_object(&mut self) -> Option<String> {
        let (chains, partitions) = (&self.backup.as_ref()?.chains, self.partitions());
        let links = partitions.into_iter().filter_map(|id| chains.newest(id));
        let live = links.map(|link| Entry::from_offset(&link.entries, link.manifest.start));
        let newest: Vec<_> = live.flat_map(|it| it.iter().rev().take(NEWEST_OBJECTS)).collect();
        (!newest.is_empty()).then(|| self.core.random.pick(&newest).object.clone())
    }

    /// Whether the backup needs an object, and a leader has its records.
    pub(super) fn is_replaceable(&self, name: &str) -> bool {
        let backup = self.backup.as_ref().filter(|_| self.quorum_leaders.is_none());
        let Some((id, entry)) = backup.and_then(|it| it.chains.entry_of(name)) else {
            return false;
        };
        let leader = self.model.metadata.partition(id).and_then(|it| it.leader);
        let replica = leader.and_then(|leader| self.model.replicas.get(&(leader, id)));
        let floor = self.model.metadata.image.tiering(id).floor;
        replica.is_some_and(|it| it.start.max(floor) <= entry.base)
            && (self.are_faults_on || self.copied_partitions().contains(&id))
    }

    /// Restarts a node with a private, empty store, as if a shared directory were not mounted, and
    /// later with the shared store again.
    pub(in crate::sim) fn stray_from_bucket(&mut self) -> Verdict {
        let shape = self.shape.bucket.filter(|it| it.has_strays);
        let Some(shape) = shape.filter(|_| self.core.chance(200)) else { return Ok(()) };
        let (id, shared) = (*self.core.random.pick(&self.shape.nodes), self.backup().store.clone());
        // A single node takes the first store that it finds for its bucket.
        let knows_bucket = self.nodes[&id].disk.exists(&root().join("bucket-in-use"));
        if self.model.metadata.image.brokers().len() <= 1 && !knows_bucket.unwrap_or(false) {
            return Ok(());
        }
        let own = SimStore::new(self.core.random.fork(), shape.latency_ms, shared.lock().now_ms());
        self.core.figures.fault("nodes with another store");
        self.core.note(Who::Node(id), "gets another store", [0, 0], String::new);
        self.restart_with(id, own.clone());
        self.backup().stray = Some((id, own));
        let until_us = self.core.now_us() + self.core.draw(2 * SECOND, 10 * SECOND);
        while self.shape.nodes.len() > 1 && self.core.now_us() + 300 * MS < until_us {
            self.run_audited(self.core.now_us() + 300 * MS)?;
            self.lead_before_first_offload(id);
        }
        self.run_audited(until_us)?;
        self.core.note(Who::Node(id), "gets the shared store", [0, 0], String::new);
        self.restart_with(id, shared);
        self.backup().stray = None;
        Ok(())
    }

    /// Kills the leader of a partition with offloaded records, and corrupts the summary of its producers.
    pub(super) fn lose_summary(&mut self, partition: TopicPartition, leader: NodeId) {
        let is_throttled = self.shape.bucket.is_some_and(|it| it.throttled_topic.is_some());
        let is_remote = self.model.metadata.image.tiering(partition).is_remote;
        let Some(path) = self.log_dir(partition).map(|dir| dir.join("summary")) else { return };
        let disk = self.nodes[&leader].disk.clone();
        if !self.has_random_faults() || is_throttled || !is_remote {
            return;
        }
        self.crash(leader);
        if disk.exists(&path).unwrap_or(false) {
            self.core.figures.fault("summaries of offloaded records lost");
            self.core.note(Who::Node(leader), "loses", [0, 0], || path.display().to_string());
            disk.overwrite(&path, b"rotten");
        }
        self.start_later(leader, 500 * MS);
    }

    /// Transfers the partitions without offloaded records to a node. The restart has taken its
    /// leaderships, and only a leader of such a partition can mistake an empty store for the bucket.
    fn lead_before_first_offload(&mut self, node: NodeId) {
        if !self.admin.is_idle() {
            return;
        }
        for id in self.copied_partitions() {
            let image = &self.model.metadata.image;
            let partition = image.partition(id).expect("it was just listed");
            let can_take_over = partition.leader != Some(node) && partition.isr.contains(&node);
            if can_take_over && image.tiering(id).floor == 0 {
                self.elect(id, node);
            }
        }
    }

    fn restart_with(&mut self, id: NodeId, store: SimStore) {
        self.nodes.get_mut(&id).expect("the node exists").store = Some(store);
        if self.nodes[&id].is_up() {
            self.crash(id);
            self.start_later(id, 500 * MS);
        }
    }
}
