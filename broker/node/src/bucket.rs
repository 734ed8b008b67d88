//! A node's bucket, and the status of its backup. The crate `tidemark-backup` copies and restores.

pub mod closing;
pub mod link;
mod metered;
pub mod original;
pub mod report;
pub mod status;

use std::{
    collections::BTreeMap,
    fs,
    io::Read as _,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tidemark_bucket::{BackupKey, Bucket, BucketError, CloudStore, layout};
use tidemark_controller::{BucketConfig, Image, Topic};
use tidemark_partitions::remote::Cache;
pub use tidemark_protocol::ids::is_copyable;
use tidemark_protocol::{BrokerId, TimestampMs};
use tidemark_runtime::{
    config::NodeConfig, disk::Disk, memory::Memory, metrics::Metrics, tasks::Tasks,
};
use tidemark_storage::DataDir;
use tokio::sync::{Notify, oneshot};

use self::{
    link::Link,
    metered::{Metered, Unusable},
};

const KEY_BYTES_MAX: u64 = 64 << 10;

/// The only internal topic that is copied. A restore begins without open transactions.
pub const GROUPS_TOPIC: &str = tidemark_partitions::GROUPS_TOPIC;
/// An operator who has not asked again for this long is no longer waiting for a check.
const CHECK_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct BucketHandle {
    pub bucket: Bucket,
    pub cache: Arc<Cache>,
    pub link: Link,
    pub timing: Timing,
    /// From `bucket_key_file`, or why that cannot be used.
    pub key: Option<Result<BackupKey, String>>,
    offloads_when_full: Option<bool>,
    pub disk: Disk,
    pub data_dir: PathBuf,
    /// On a controller: where its metadata log ended when the process started.
    pub stored_index: Option<u64>,
    /// Held by the one partition whose objects are being read back.
    pub verifying: tokio::sync::Mutex<()>,
    /// Makes the copier look at its partitions now.
    pub wake: Notify,
    pub wake_catalog: Notify,
    state: Mutex<NodeState>,
}

/// The state of the backup that concerns no single partition.
#[derive(Debug, Default)]
pub struct NodeState {
    /// Why the store has not passed its check.
    pub check_problem: Option<String>,
    /// Whether the store has passed its check. Reads do not wait for the check.
    pub is_writable: bool,
    pub catalog_problem: Option<String>,
    /// Why this node or another seems to have a different bucket or key.
    pub sharing_problem: Option<String>,
    pub key_problem: Option<String>,
    /// When this node last saw the controller's catalog in its bucket.
    pub catalog_seen_at: Option<Instant>,
    /// The id of the last writer of catalogs that is known to use this node's store.
    pub catalog_writer: String,
    /// When a catalog that this node had seen was last found missing. All sweeps are due then.
    pub lost_at: Option<Instant>,
    /// When each broker last saw an object of this one.
    pub shared_at: BTreeMap<BrokerId, Instant>,
    /// When a sweep last found that a restored topic of each other cluster keeps deleted objects.
    pub claimants: BTreeMap<String, Instant>,
    /// The time of the newest cut, as far as this node knows it.
    pub cut_ms: TimestampMs,
    /// No partition that this broker leads had a later leader at this time.
    pub unreplaced_ms: TimestampMs,
    /// On the active controller's node.
    pub cut: Option<CutStatus>,
    /// Why the last attempt at a cut has failed.
    pub cut_problem: Option<String>,
    /// How long the last consistent cut has paused appends.
    pub cut_pause: Duration,
    /// The start of the last attempt at a cut that has completed or abandoned an operator's check.
    pub cut_checked: Option<Instant>,
    /// The id of the consistent cut for which this broker is paused, and the commits of its decisions.
    pub cut_commits: (u64, Vec<oneshot::Receiver<()>>),
    /// A time before the last scan, which has sampled or skipped every partition that was led here.
    pub scanned_ms: TimestampMs,
    /// On the active controller's node: the metadata index that the catalog has, and when that was the
    /// newest.
    pub cataloged: Option<(u64, Instant)>,
    /// When an operator last asked for everything to be copied.
    pub copy_asked: Option<Instant>,
    /// An operator waits for a check of all objects that begins after this.
    pub check_asked: Option<Instant>,
    /// On the active controller's node: when it last began to write the catalog for such a check.
    pub metadata_checked: Option<Instant>,
}

impl NodeState {
    /// Whether an operator is waiting for a later check than the one that began at `checked`.
    pub fn awaits_check(&self, checked: Option<Instant>, now: Instant) -> bool {
        let is_waiting = |asked| now.saturating_duration_since(asked) < CHECK_PATIENCE;
        checked < self.check_asked && self.copy_asked.is_some_and(is_waiting)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct CutStatus {
    /// The newest cut has all that was committed before this. Until the first cut, this is when the node became the
    /// active controller.
    pub current_at: Instant,
    pub is_stored: bool,
    /// Until the first cut is stored: the time of the newest cut that the bucket has from an
    /// earlier active controller.
    pub inherited_ms: Option<TimestampMs>,
}

/// The intervals that follow from `bucket_lag`.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    pub lag: Duration,
    /// How often high watermarks are sampled.
    pub tick: Duration,
    /// Records wait this long for their upload. The rest of the lag is left for the wait for a step,
    /// the upload itself and the next cut.
    pub upload: Duration,
    /// The interval between a partition's regular commits.
    pub commit: Duration,
    /// The interval between sweeps, and thus the minimum time for which an unreferenced object is
    /// kept.
    pub grace: Duration,
    pub keep_deleted: Duration,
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
            grace,
            keep_deleted: config.bucket_keep_deleted,
        }
    }
}

/// What the bucket's cache shares with the rest of its node.
#[derive(Clone, Copy)]
pub struct NodeResources<'a> {
    pub memory: &'a Arc<Memory>,
    pub metrics: &'a Metrics,
    pub tasks: &'a Tasks,
}

impl BucketHandle {
    /// Stops writes to a store that lacks the object by which this cluster knows its bucket, such as a directory
    /// that is not mounted. Returns whether it lacks that.
    pub async fn suspend_if_replaced(&self, cluster_id: &str) -> Result<bool, BucketError> {
        const OBJECT_BYTES_MAX: u64 = 64 << 10;
        // Unlike a request for its size, a refused download says why.
        let found = self.bucket.store().get(layout::in_use(cluster_id), OBJECT_BYTES_MAX).await?;
        if found.is_none() {
            self.state().is_writable = false;
        }
        Ok(found.is_none())
    }

    pub fn new(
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
    pub fn offloads_when_full(&self, image: &Image) -> bool {
        self.offloads_when_full.unwrap_or(image.founding_level().is_none())
    }

    /// Whether a full disk offloads records only because the cluster is older than the setting.
    pub fn offloads_unasked(&self, image: &Image) -> bool {
        self.offloads_when_full.is_none() && self.offloads_when_full(image)
    }

    pub fn key(&self) -> Option<&BackupKey> {
        self.key.as_ref()?.as_ref().ok()
    }

    pub fn state(&self) -> MutexGuard<'_, NodeState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_key(config: &NodeConfig) -> Option<Result<BackupKey, String>> {
    let path = config.bucket_key_file.as_ref()?;
    let mut content = Vec::new();
    let read = fs::File::open(path).and_then(|it| it.take(KEY_BYTES_MAX).read_to_end(&mut content));
    let key = read.map_err(|error| error.to_string());
    let key = key.and_then(|_| BackupKey::new(&content).map_err(|error| error.to_string()));
    Some(key.map_err(|why| {
        format!("cannot use `bucket_key_file` {}: {why}; then restart tidemarkd", path.display())
    }))
}

/// The configured bucket. If it cannot be opened, every request fails with the reason: a node serves
/// its local data whatever is wrong with the store.
pub fn open(config: &NodeConfig, cluster_id: &str) -> Option<Bucket> {
    let url = config.bucket_url.as_ref()?;
    if let Some(directory) = url.directory() {
        // The parent directories are not created, so that an unmounted disk is an error. Opening
        // the bucket reports a failure.
        drop(fs::create_dir(directory));
    }
    Some(match CloudStore::open(url) {
        Ok(store) => Bucket::new(original::protect(Arc::new(store), cluster_id)),
        Err(error) => Bucket::new(Arc::new(Unusable(error))),
    })
}

pub fn is_copied(topic: &Topic) -> bool {
    is_copyable(&topic.name) && BucketConfig::of(&topic.given).is_copied
}

pub fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
