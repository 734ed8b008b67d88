//! A node's bucket, and the status of its backup. `background/backup.rs` does the copying.

mod metered;
pub(crate) mod original;
pub(crate) mod status;

use std::{
    fs,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tidemark_bucket::{Bucket, CloudStore};
use tidemark_controller::{BucketConfig, Topic};
use tidemark_protocol::{ids::REGISTRY_TOPIC, is_internal_topic};
use tokio::sync::Notify;

use self::metered::{Metered, Unusable};
use crate::{
    config::Config, memory::Memory, metrics::Metrics, partitions::remote::Cache,
    process::tasks::Tasks,
};

/// The only internal topic that is copied. A restore begins without open transactions.
pub(crate) const GROUPS_TOPIC: &str = "__groups";

#[derive(Debug)]
pub(crate) struct BucketHandle {
    pub(crate) bucket: Bucket,
    pub(crate) cache: Arc<Cache>,
    pub(crate) timing: Timing,
    /// Makes the copier look at its partitions now.
    pub(crate) wake: Notify,
    pub(crate) wake_catalog: Notify,
    state: Mutex<NodeState>,
}

/// What concerns no single partition.
#[derive(Debug, Default)]
pub(crate) struct NodeState {
    /// Why the store has not passed its check.
    pub(crate) check_problem: Option<String>,
    pub(crate) catalog_problem: Option<String>,
    /// On the active controller's node: the metadata index that the catalog has, and when that was the
    /// newest.
    pub(crate) cataloged: Option<(u64, Instant)>,
    /// When an operator last asked for everything to be copied.
    pub(crate) copy_asked: Option<Instant>,
}

/// The intervals that follow from `bucket_lag`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) lag: Duration,
    /// How often high watermarks are sampled.
    pub(crate) tick: Duration,
    /// Between a partition's regular commits.
    pub(crate) commit: Duration,
    /// Between sweeps, and so for how long an unreferenced object is kept at least.
    pub(crate) grace: Duration,
    pub(crate) keep_deleted: Duration,
}

impl Timing {
    fn of(config: &Config) -> Self {
        let lag = config.added.bucket_lag;
        Self {
            lag,
            tick: (lag / 16).clamp(Duration::from_millis(20), Duration::from_secs(1)),
            commit: (lag / 8).min(Duration::from_secs(10)),
            grace: (lag * 12).clamp(Duration::from_secs(10), Duration::from_hours(1)),
            keep_deleted: config.added.bucket_keep_deleted,
        }
    }
}

impl BucketHandle {
    pub(crate) fn new(
        bucket: Bucket,
        config: &Config,
        (memory, metrics, tasks): (&Arc<Memory>, &Metrics, &Tasks),
    ) -> Self {
        let bucket = bucket.wrapped(|store| Arc::new(Metered { store, metrics: metrics.clone() }));
        let cache = Cache::new(bucket.clone(), Arc::clone(memory), tasks.clone());
        let (timing, wake, wake_catalog) = (Timing::of(config), Notify::new(), Notify::new());
        Self { bucket, cache, timing, wake, wake_catalog, state: Mutex::default() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, NodeState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The configured bucket. If it cannot be opened, every request fails with the reason: a node serves
/// its local data whatever is wrong with the store.
pub(crate) fn open(config: &Config, cluster_id: &str) -> Option<Bucket> {
    let url = config.added.bucket_url.as_ref()?;
    if let Some(directory) = url.directory() {
        // Not its parents, so that an unmounted disk is an error. Opening reports a failure.
        drop(fs::create_dir(directory));
    }
    Some(match CloudStore::open(url) {
        Ok(store) => Bucket::new(original::protect(Arc::new(store), cluster_id)),
        Err(error) => Bucket::new(Arc::new(Unusable(error))),
    })
}

/// Whether partitions of this name can be in the bucket.
pub(crate) fn is_copyable(topic: &str) -> bool {
    !is_internal_topic(topic) || [GROUPS_TOPIC, REGISTRY_TOPIC].contains(&topic)
}

pub(crate) fn is_copied(topic: &Topic) -> bool {
    is_copyable(&topic.name) && BucketConfig::of(&topic.given).is_copied
}

pub(crate) fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
