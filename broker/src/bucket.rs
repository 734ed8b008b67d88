//! A node's bucket, and the status of its backup. [`crate::backup`] copies and restores.

pub(crate) mod link;
mod metered;
pub(crate) mod original;
pub(crate) mod status;

use std::{
    collections::BTreeMap,
    fs,
    io::Read as _,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tidemark_bucket::{BackupKey, Bucket, CloudStore};
use tidemark_controller::{BucketConfig, Image, Topic};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, TimestampMs, ids::REGISTRY_TOPIC, is_internal_topic,
    messages::RecordTrimsRequest,
};
use tidemark_storage::DataDir;
use tokio::sync::{Notify, oneshot};

use self::{
    link::Link,
    metered::{Metered, Unusable},
};
use crate::{
    config::NodeConfig, disk::Disk, memory::Memory, metrics::Metrics, partitions::remote::Cache,
    process::tasks::Tasks,
};

/// Most trims that wait for the next cut.
const TRIMS_WAITING_MAX: usize = 100_000;
const KEY_BYTES_MAX: u64 = 64 << 10;

/// The only internal topic that is copied. A restore begins without open transactions.
pub(crate) const GROUPS_TOPIC: &str = crate::partitions::GROUPS_TOPIC;
/// An operator who has not asked again for this long is no longer waiting for a check.
const CHECK_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct BucketHandle {
    pub(crate) bucket: Bucket,
    pub(crate) cache: Arc<Cache>,
    pub(crate) link: Link,
    pub(crate) timing: Timing,
    /// From `bucket_key_file`, or why that cannot be used.
    pub(crate) key: Option<Result<BackupKey, String>>,
    offloads_when_full: Option<bool>,
    pub(crate) disk: Disk,
    pub(crate) data_dir: PathBuf,
    /// On a controller: where its metadata log ended when the process started.
    pub(crate) stored_index: Option<u64>,
    /// Held by the one partition whose objects are being read back.
    pub(crate) verifying: tokio::sync::Mutex<()>,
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
    /// Whether it has. Reads do not wait for that.
    pub(crate) is_writable: bool,
    pub(crate) catalog_problem: Option<String>,
    /// Why this node or another seems to have a different bucket or key.
    pub(crate) sharing_problem: Option<String>,
    pub(crate) key_problem: Option<String>,
    /// When this node last saw the controller's cut in its bucket.
    pub(crate) cut_seen_at: Option<Instant>,
    /// The id of the last cut writer that is known to use this node's store.
    pub(crate) cut_writer: String,
    /// When a cut that this node had seen was last found missing. All sweeps are due then.
    pub(crate) lost_at: Option<Instant>,
    /// When each broker last saw an object of this one.
    pub(crate) shared_at: BTreeMap<BrokerId, Instant>,
    /// When a sweep last found that a restored topic of each other cluster keeps deleted objects.
    pub(crate) claimants: BTreeMap<String, Instant>,
    /// The cluster's cut, as far as this node knows it.
    pub(crate) cut_ms: TimestampMs,
    /// No partition that this broker leads had a later leader at this time.
    pub(crate) unreplaced_ms: TimestampMs,
    /// On the active controller's node.
    pub(crate) cut: Option<CutStatus>,
    /// The same for the consistent cut, with the reason why its last attempt has failed.
    pub(crate) consistent: Option<CutStatus>,
    pub(crate) consistent_problem: Option<String>,
    /// How long the last consistent cut has paused appends.
    pub(crate) cut_pause: Duration,
    /// When the last attempt began that an operator need not wait beyond.
    pub(crate) consistent_checked: Option<Instant>,
    /// The id of the consistent cut for which this broker is paused, and the commits of its decisions.
    pub(crate) cut_commits: (u64, Vec<oneshot::Receiver<()>>),
    /// The trims for the next cut, each with the response to its leader.
    pub(crate) trims: Vec<(RecordTrimsRequest, oneshot::Sender<()>)>,
    /// Partitions led here with trims that their manifests lack.
    pub(crate) trimmed_partitions: usize,
    /// A time before the last scan, which has sampled or skipped every partition that was led here.
    pub(crate) scanned_ms: TimestampMs,
    /// On the active controller's node: the metadata index that the catalog has, and when that was the
    /// newest.
    pub(crate) cataloged: Option<(u64, Instant)>,
    /// When an operator last asked for everything to be copied.
    pub(crate) copy_asked: Option<Instant>,
    /// An operator waits for a check of all objects that begins after this.
    pub(crate) check_asked: Option<Instant>,
    /// On the active controller's node: when it last began to write the catalog and the cut for that.
    pub(crate) metadata_checked: Option<Instant>,
}

impl NodeState {
    /// Whether an operator is waiting for a later check than the one that began at `checked`.
    pub(crate) fn awaits_check(&self, checked: Option<Instant>, now: Instant) -> bool {
        let is_waiting = |asked| now.saturating_duration_since(asked) < CHECK_PATIENCE;
        checked < self.check_asked && self.copy_asked.is_some_and(is_waiting)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct CutStatus {
    /// When the clock showed the time of the cut in the bucket, or later if nothing has changed since. Until
    /// the first cut, this is when the node became the active controller.
    pub(crate) current_at: Instant,
    /// A restore has all that was committed before this, whichever clock has dated it.
    pub(crate) covered_at: Option<Instant>,
}

/// The intervals that follow from `bucket_lag`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) lag: Duration,
    /// How often high watermarks are sampled.
    pub(crate) tick: Duration,
    /// Records wait this long for their upload. The rest of the lag is left for the wait for a step,
    /// the upload itself and the next cut.
    pub(crate) upload: Duration,
    /// Between a partition's regular commits.
    pub(crate) commit: Duration,
    /// Between the cuts of an idle cluster, which a restore could otherwise not tell from a stalled one.
    pub(crate) idle_cut: Duration,
    /// Between sweeps, and so for how long an unreferenced object is kept at least.
    pub(crate) grace: Duration,
    pub(crate) keep_deleted: Duration,
}

impl Timing {
    fn of(config: &NodeConfig) -> Self {
        let lag = config.bucket_lag;
        let grace = (lag * 12).clamp(Duration::from_secs(10), Duration::from_hours(1));
        Self {
            lag,
            tick: (lag / 16).clamp(Duration::from_millis(20), Duration::from_secs(1)),
            upload: lag.saturating_sub((lag / 4).min(Duration::from_secs(50).max(lag / 6))),
            commit: (lag / 8).min(Duration::from_secs(10)),
            idle_cut: lag.clamp(Duration::from_secs(5), grace),
            grace,
            keep_deleted: config.bucket_keep_deleted,
        }
    }
}

/// What the bucket's cache shares with the rest of its node.
#[derive(Clone, Copy)]
pub(crate) struct NodeResources<'a> {
    pub(crate) memory: &'a Arc<Memory>,
    pub(crate) metrics: &'a Metrics,
    pub(crate) tasks: &'a Tasks,
}

impl BucketHandle {
    pub(crate) fn new(
        bucket: Bucket,
        data_dir: &DataDir<Disk>,
        stored_index: Option<u64>,
        config: &NodeConfig,
        NodeResources { memory, metrics, tasks }: NodeResources<'_>,
    ) -> Self {
        let bucket = bucket.wrapped(|store| Arc::new(Metered { store, metrics: metrics.clone() }));
        Self {
            cache: Cache::new(bucket.clone(), Arc::clone(memory), metrics.clone(), tasks.clone()),
            link: Link::new(bucket.object_bytes()),
            bucket,
            timing: Timing::of(config),
            key: read_key(config),
            offloads_when_full: config.bucket_offload_when_full,
            disk: data_dir.disk().clone(),
            data_dir: data_dir.root().to_owned(),
            stored_index,
            verifying: tokio::sync::Mutex::default(),
            wake: Notify::new(),
            wake_catalog: Notify::new(),
            state: Mutex::default(),
        }
    }

    /// Whether a nearly full disk drops records of topics that have not enabled tiering.
    pub(crate) fn offloads_when_full(&self, image: &Image) -> bool {
        self.offloads_when_full.unwrap_or(image.founding_level().is_none())
    }

    /// Whether it does so only because the cluster is older than the setting.
    pub(crate) fn offloads_unasked(&self, image: &Image) -> bool {
        self.offloads_when_full.is_none() && self.offloads_when_full(image)
    }

    pub(crate) fn key(&self) -> Option<&BackupKey> {
        self.key.as_ref()?.as_ref().ok()
    }

    /// Has the next cut include these trims. The future ends when the bucket has it.
    pub(crate) fn record_trims(
        &self,
        request: RecordTrimsRequest,
    ) -> impl Future<Output = Result<(), Failure>> + use<> {
        let (mut state, (done, recorded)) = (self.state(), oneshot::channel());
        if state.cut.is_some() && state.trims.len() < TRIMS_WAITING_MAX {
            state.trims.push((request, done));
            self.wake_catalog.notify_one();
        }
        let failed = |_| Failure::new(ErrorCode::NotReady, "this node cannot write the cut now");
        async move { recorded.await.map_err(failed) }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, NodeState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_key(config: &NodeConfig) -> Option<Result<BackupKey, String>> {
    let (path, mut content) = (config.bucket_key_file.as_ref()?, Vec::new());
    let read = fs::File::open(path).and_then(|it| it.take(KEY_BYTES_MAX).read_to_end(&mut content));
    let key = read.map_err(|error| error.to_string());
    let key = key.and_then(|_| BackupKey::new(&content).map_err(|error| error.to_string()));
    Some(key.map_err(|why| {
        format!("cannot use `bucket_key_file` {}: {why}; then restart tidemarkd", path.display())
    }))
}

/// The configured bucket. If it cannot be opened, every request fails with the reason: a node serves
/// its local data whatever is wrong with the store.
pub(crate) fn open(config: &NodeConfig, cluster_id: &str) -> Option<Bucket> {
    let url = config.bucket_url.as_ref()?;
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
