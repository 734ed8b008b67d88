//! The bucket of a run: its settings, and the events that its oracles receive.
//!
//! A run with a bucket also has an auditor, which reads old records while faults are injected.
//! After the cluster has recovered, the backup must catch up. Then all disks are lost, and a new
//! cluster is restored.

mod audit;
mod consistent;
mod faults;
mod groups;
mod plans;
mod recovery;
mod restore;
mod settle;
pub mod store;
mod survey;
mod sync;

use std::sync::{Arc, Mutex};

use tidemark_bucket::{Bucket, consistent::ConsistentCut};
use tidemark_protocol::{NodeId, api::Api};

use self::{
    plans::Wanted,
    store::{Access, Change, Objects, SimStore, State, Write},
};
use super::{
    core::{MS, Micros, SECOND},
    node::Node,
    shape::{FaultClass, GROUPS, KEYED, Shape, TRANSACTIONS, is_plain},
    trace::Who,
    world::{EPOCH_MS, World},
};
use crate::{
    oracle::{
        Verdict,
        bucket::{Chains, Clocks, Tiers, Uploads},
    },
    random::Random,
};

/// The id of the cluster that a run begins with.
pub const CLUSTER_ID: &str = "simulated";

/// Brokers begin their pauses this far apart, so that clients act in between.
const CUT_JITTER_US: Micros = 30 * MS;

/// Whether the run of this seed has a bucket.
pub fn has_bucket(seed: u64) -> bool {
    seed % 3 == 2
}

#[derive(Clone, Copy, Debug)]
pub struct BucketShape {
    pub lag_ms: u64,
    pub keep_deleted_ms: u64,
    object_bytes: u64,
    chapter_entries: usize,
    latency_ms: u64,
    /// How far the store's clock is ahead.
    skew_ms: i64,
    pub(super) has_faults: bool,
    /// The value of `bucket_offload_when_full`.
    pub offload_when_full: &'static str,
    /// The upload bandwidth of each node in bytes per second, while faults are injected.
    pub(super) bandwidth: Option<u64>,
    pub(super) damages_objects: bool,
    /// Whether a node is sometimes restarted with a private, empty store.
    pub(super) has_strays: bool,
    /// The topic whose requests the store throttles while faults are injected.
    pub(super) throttled_topic: Option<&'static str>,
}

impl BucketShape {
    /// Draws the bucket's settings at random, and sets the local retention of the topics in
    /// `shape`.
    pub(super) fn draw(shape: &mut Shape, random: &mut Random) -> Self {
        if shape.kept.is_empty() && !random.one_in(3) {
            shape.keep(random);
        }
        if random.one_in(3) {
            shape.faults.push(FaultClass::FullDisk);
        }
        let topics = shape.topics.iter_mut().chain(&mut shape.kept).chain(&mut shape.coordinated);
        for topic in topics.filter(|it| ![GROUPS, TRANSACTIONS].contains(&it.name.as_str())) {
            if topic.delete_retention_ms.is_some() || (is_plain(&topic.name) && random.one_in(3)) {
                continue;
            }
            topic.segment_ms = random.between(1_000, 3_000);
            topic.local_retention = Some(if random.one_in(2) {
                ("local.retention.ms", random.between(1, topic.retention_ms.unwrap_or(4_000)))
            } else {
                ("local.retention.bytes", random.between(1, topic.retention_bytes.unwrap_or(9_000)))
            });
        }
        // A consumer gets one object per fetch, and must be able to catch up with the producers.
        let object_bytes_min = 200 * u64::from(shape.producers) * SECOND / shape.think_us;
        Self {
            lag_ms: *random.pick(&[200, 400, 800, 800, 1_500]),
            keep_deleted_ms: *random.pick(&[0, 2_000, 8_000]),
            object_bytes: object_bytes_min.max(*random.pick(&[1_500, 2_000, 8_000, 60_000])),
            chapter_entries: *random.pick(&[2, 4, 16]),
            latency_ms: *random.pick(&[2, 10, 60]),
            skew_ms: random.between(0, 6_000).cast_signed() - 4_000,
            has_faults: !random.one_in(6),
            offload_when_full: random.pick::<&str>(&["true", "true", "auto", "false"]),
            bandwidth: random.one_in(4).then(|| *random.pick(&[500, 2_000, 8_000])),
            damages_objects: random.one_in(3),
            has_strays: random.one_in(4),
            throttled_topic: None,
        }
    }

    /// A bucket without faults, for runs whose oracles are about something else.
    pub(super) fn reliable() -> Self {
        Self {
            lag_ms: 800,
            keep_deleted_ms: 8_000,
            object_bytes: 60_000,
            chapter_entries: 16,
            latency_ms: 10,
            skew_ms: 0,
            has_faults: false,
            offload_when_full: "false",
            bandwidth: None,
            damages_objects: false,
            has_strays: false,
            throttled_topic: None,
        }
    }

    pub(super) fn new_store(&self, random: Random) -> SimStore {
        SimStore::new(random, self.latency_ms, EPOCH_MS.cast_signed() + self.skew_ms)
    }

    /// Delays the uploads of the compacted topic, and lets leaders stay for long enough that a consistent
    /// cut outlasts a compaction.
    pub(super) fn throttle_compacted_topic(shape: &mut Shape) {
        let (Some(bucket), [keyed, ..]) = (&mut shape.bucket, &mut shape.kept[..]) else { return };
        (bucket.throttled_topic, bucket.bandwidth) = (Some(KEYED), None);
        (bucket.has_faults, bucket.has_strays, bucket.keep_deleted_ms) = (false, false, 8_000);
        keyed.segment_ms = 1_000;
        shape.fault_pause_us = 60 * SECOND;
    }

    pub fn grace_ms(&self) -> u64 {
        (self.lag_ms * 12).max(10_000)
    }

    /// Opens the bucket for a node's next process. Each of its downloads holds a clone of
    /// `downloads`.
    pub(super) fn open(&self, node: &Node, seed: u64, downloads: Arc<()>) -> Option<Bucket> {
        let (store, disk) = (node.store.clone()?, node.disk.clone());
        let random = Mutex::new(Random::new(seed));
        let random = move || random.lock().expect("nothing panics under this lock").next_u64();
        let bucket = Bucket::new(Arc::new(Access { store, node: node.id, disk, downloads }));
        Some(bucket.scaled_down(random, self.object_bytes, self.chapter_entries))
    }
}

/// The object store of a run, and the state of its oracles.
pub struct Backup {
    shape: BucketShape,
    pub(super) store: SimStore,
    pub(super) chains: Chains,
    pub(super) tiers: Tiers,
    uploads: Uploads,
    /// The node that currently runs with a private store, which no oracle checks.
    stray: Option<(NodeId, SimStore)>,
    /// When the store's condition changes next, and when objects are next damaged or put back.
    condition_us: Micros,
    damage_us: Micros,
    /// A snapshot of the bucket from which the new cluster is restored.
    snapshot: Option<(Objects, Source)>,
    snapshot_us: Micros,
    /// A consistent cut that was stored in this step.
    new_cut: Option<Arc<ConsistentCut>>,
    /// The state that the epilogue restores.
    restored: Wanted,
}

/// The manifests of a snapshot of the bucket, and its time.
struct Source {
    chains: Chains,
    taken_us: Micros,
}

impl Backup {
    /// Creates the store for a run that injects faults for `seconds`.
    pub(super) fn new(
        (shape, skews_ms): (BucketShape, &[i64]),
        random: &mut Random,
        seconds: u64,
    ) -> Self {
        let is_sudden = random.one_in(2);
        let snapshot_us = random.between(seconds * SECOND / 3, seconds * SECOND + 1);
        let store = shape.new_store(random.fork());
        store.lock().bandwidth = shape.bandwidth;
        Self {
            shape,
            store,
            chains: Chains::new(CLUSTER_ID, shape.grace_ms(), shape.keep_deleted_ms),
            tiers: Tiers::new(Clocks::new(skews_ms), shape.offload_when_full.parse().ok()),
            uploads: Uploads::default(),
            stray: None,
            damage_us: if shape.damages_objects { 0 } else { Micros::MAX },
            condition_us: if shape.has_faults { 0 } else { Micros::MAX },
            snapshot: None,
            new_cut: None,
            restored: Wanted::default(),
            snapshot_us: if is_sudden { snapshot_us } else { Micros::MAX },
        }
    }

    fn take_snapshot(&mut self, taken_us: Micros) {
        let source = Source { chains: self.chains.clone(), taken_us };
        self.snapshot = Some((self.store.lock().objects.clone(), source));
    }
}

impl World {
    fn backup(&mut self) -> &mut Backup {
        self.backup.as_mut().expect("the run has a bucket")
    }

    /// Applies the writes that are due. Called before each step.
    pub(super) fn apply_store_writes(&mut self) -> Verdict {
        let Some(backup) = &mut self.backup else { return Ok(()) };
        let (store, now_us) = (backup.store.clone(), self.core.now_us());
        backup.tiers.set_time(now_us);
        backup.apply_stray_writes();
        if now_us >= backup.snapshot_us {
            backup.snapshot_us = Micros::MAX;
            backup.take_snapshot(now_us);
        }
        if now_us >= backup.condition_us {
            self.change_store_condition();
        }
        if now_us >= self.backup().damage_us {
            self.damage_objects();
        }
        let mut state = store.lock();
        if !self.are_faults_on {
            state.bandwidth = None;
        }
        let throttled = self.shape.bucket.and_then(|it| it.throttled_topic);
        let throttled = throttled.and_then(|name| self.model.metadata.image.topic(name));
        state.throttled = throttled.filter(|_| self.are_faults_on).map(|topic| topic.id);
        self.net.jittered = self.are_faults_on.then_some((Api::ConsistentCut, CUT_JITTER_US));
        while let Some(write) = state.next_due() {
            self.apply(write, &mut state)?;
        }
        drop(state);
        self.backup().new_cut.take().map_or(Ok(()), |cut| self.audit_consistent_cut(&cut))
    }

    fn apply(&mut self, write: Write, state: &mut State) -> Verdict {
        let (Write { node, change, sent_ms, failures, done }, now_ms) = (write, state.now_ms());
        let State { objects, damaged, confirmed, .. } = state;
        let has_model = self.quorum_leaders.is_none();
        let Self { backup, core, model, .. } = self;
        let Backup { chains, tiers, uploads, new_cut, .. } =
            backup.as_mut().expect("the run has a bucket");
        let mut is_new = true;
        match change {
            Change::Create(name, _) if objects.contains_key(&name) => is_new = false,
            Change::Create(name, content) => {
                core.note(Who::Node(node), "creates", [content.len() as u64, 0], || name.clone());
                // Stores report whole seconds.
                objects.insert(name.clone(), (content, now_ms - now_ms % 1_000));
                if let Some(commit) = chains.created(&name, objects, now_ms)? {
                    core.figures.check("manifests");
                    core.note(Who::Node(node), "manifest", [0, 0], || commit.to_string());
                    if has_model {
                        uploads.committed(&commit, now_ms);
                        tiers.committed(model, &commit, objects)?;
                    }
                } else if let Some(cut) = chains.consistent_created(&name, objects) {
                    core.figures.check("consistent cuts");
                    core.note(Who::Node(node), "consistent cut", [0, 0], || format!("{cut:?}"));
                    if has_model {
                        tiers.cut(model, chains, &cut)?;
                    }
                    *new_cut = has_model.then_some(cut);
                } else if has_model {
                    uploads.created(model, (node, failures), (&name, sent_ms))?;
                }
            }
            Change::Delete(names) => {
                for name in names {
                    if objects.remove(&name).is_some() {
                        damaged.remove(&name);
                        confirmed.remove(&name);
                        core.note(Who::Node(node), "deletes", [0, 0], || name.clone());
                        core.figures.check("deleted objects");
                        chains.deleted(&name, objects, now_ms)?;
                    }
                }
            }
            Change::Refused(name) if has_model => tiers.refused(model, chains, node, &name)?,
            Change::Refused(_) => {}
        }
        // An error means that the writer's process has ended.
        done.send(is_new).ok();
        Ok(())
    }

    /// Passes the changes of a node's step to the bucket's oracles. Called before the scan.
    pub(super) fn observe_tiers(&mut self, id: NodeId) -> Verdict {
        let Self { backup: Some(backup), model, core, nodes, unscanned, .. } = self else {
            return Ok(());
        };
        let Some(broker) = nodes[&id].process().map(|process| &process.broker) else {
            return Ok(());
        };
        if backup.chains.follow(&model.metadata.image, backup.store.lock().now_ms()) {
            let store = backup.store.lock();
            let stored = (&backup.chains, |name: &str| store.is_lost_unread(name));
            backup.tiers.follow(&model.metadata.image, stored, &mut core.figures)?;
        }
        backup.tiers.archive(model)?;
        for partition in unscanned.iter() {
            backup.tiers.date(model, broker, (id, *partition));
        }
        let mut begun = model.begun.iter();
        begun.try_for_each(|(key, start)| backup.tiers.begun(model, broker, *key, *start))?;
        unscanned.iter().try_for_each(|partition| {
            let replica = (broker, (id, *partition));
            backup.tiers.check_producers(model, &backup.chains, replica, &mut core.figures)
        })?;
        let offloading = std::mem::take(&mut backup.tiers.offloading);
        offloading.into_iter().try_for_each(|partition| self.disturb_offload(partition))
    }

    /// Gives the bucket's oracles a node's metadata. In an epilogue the model is no longer updated,
    /// so they use the newest metadata of any node.
    pub(super) fn observe_metadata(&mut self, id: NodeId) {
        if let (Some(backup), Some(process)) = (&mut self.backup, self.nodes[&id].process()) {
            backup.chains.follow(&process.broker.image(), backup.store.lock().now_ms());
        }
    }

    pub(super) fn count_store_faults(&mut self) {
        if let Some(backup) = &self.backup {
            self.core.figures.add(&backup.store.lock().figures);
        }
    }
}
