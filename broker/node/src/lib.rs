//! A running node, and the tasks that it runs whether or not a client asks for anything.
//!
//! [`Node`] holds the node's identity, its metadata, its partitions and its connections to the other
//! nodes. Every module here, and every request handler above, works on a `Node`.

#![expect(missing_debug_implementations, reason = "many types hold futures or sockets")]

pub mod assignments;
pub mod balancer;
pub mod bucket;
pub mod coordinators;
pub mod damage;
pub mod elections;
pub(crate) mod formation;
pub mod handover;
pub mod inventory;
pub mod lag;
pub mod membership;
pub mod monitor;
pub mod queues;
pub mod registry;
pub mod repair;
pub mod replicas;
mod standing;
#[cfg(feature = "simulation")]
pub mod testing;
pub mod upkeep;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use tidemark_cluster::{controller_client::ControllerClient, peer::Peer};
use tidemark_controller::{
    Answer, ChangeTiering, Command, FeatureLevel, Image, IncarnationId, RaiseLevel, Submission,
    UpgradeSchedule,
};
use tidemark_partitions::{
    reads::ColdReads,
    registry::PartitionRegistry,
    shard::{ShardHandle, owner},
    view::{PartitionView, unknown_partition},
};
use tidemark_protocol::{
    BrokerEpoch, BrokerId, DirectoryId, ErrorCode, Failure, NodeId, TopicId, TopicPartition,
    frame::Frame, messages::WantedState,
};
use tidemark_runtime::{
    clock::Clock,
    config::{NodeConfig, listeners::Listener},
    disk::watch::DiskWatch,
    health::Health,
    memory::Memory,
    metrics::{Metrics, RackBytes},
    tasks::Tasks,
};
use tidemark_security::tls::Tls;
use tokio::sync::{mpsc, watch};

use crate::{bucket::BucketHandle, monitor::Monitor};

/// Longest wait that a request may ask for, in milliseconds. Longer ones are cut to it.
pub const TIMEOUT_MS_MAX: u32 = 5 * 60 * 1000;

pub fn timeout(asked_ms: u32) -> Duration {
    Duration::from_millis(asked_ms.min(TIMEOUT_MS_MAX).into())
}

/// This broker's registration, as the active controller confirmed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RegistrationState {
    /// `None`: not registered yet.
    pub epoch: Option<BrokerEpoch>,
    /// Whether the broker is registered and not fenced.
    pub active: bool,
    pub may_shut_down: bool,
}

/// One running node.
#[derive(Debug)]
pub struct Node {
    pub id: BrokerId,
    pub cluster_id: String,
    pub directory: DirectoryId,
    /// Identifies this run of the process.
    pub incarnation: IncarnationId,
    pub config: NodeConfig,
    /// The listeners in addition to `listen`.
    pub listeners: Vec<Listener>,
    pub clock: Clock,
    pub metrics: Metrics,
    pub memory: Arc<Memory>,
    pub health: Health,
    pub tasks: Tasks,
    pub control: ControllerClient,
    pub images: watch::Receiver<Arc<Image>>,
    pub shards: Vec<ShardHandle>,
    pub partitions: PartitionRegistry,
    pub cold_reads: ColdReads,
    /// `None` without a `bucket_url`.
    pub bucket: Option<BucketHandle>,
    pub disk_watch: DiskWatch,
    pub monitor: Monitor,
    /// Exclusive metadata index up to which this node's partitions match the metadata.
    pub assigned: watch::Receiver<u64>,
    /// Whether the node has all metadata that was committed before its start. Until then it has none, or old metadata.
    pub is_current: watch::Sender<bool>,
    /// When it became current, if the cluster was new then.
    pub joined_new_cluster_at: OnceLock<Instant>,
    /// Since when newer metadata is being applied, while it is.
    pub behind_since: watch::Sender<Option<Instant>>,
    /// This broker's registration with the controller.
    pub registration: watch::Receiver<RegistrationState>,
    /// The state that this broker asks the controller for.
    pub wanted: watch::Sender<WantedState>,
    pub connections: AtomicU64,
    /// What the files in `sources_dir` say.
    pub sources: Arc<tidemark_source::Sources>,
    /// `None`: this node speaks no TLS.
    pub tls: Option<Arc<Tls>>,
}

impl Node {
    /// The shard that owns a partition. It never changes while the process runs.
    pub(crate) fn shard_of(&self, id: TopicPartition) -> &ShardHandle {
        owner(&self.shards, id)
    }

    /// The committed metadata, as far as this node has received it.
    pub fn image(&self) -> Arc<Image> {
        self.images.borrow().clone()
    }

    /// Waits until this node has the metadata up to `index` (exclusive). Fails when the broker stops.
    pub async fn image_from(&self, index: u64) -> Result<Arc<Image>, Failure> {
        let mut images = self.images.clone();
        let known = images.wait_for(|image| image.metadata_index() >= index).await;
        known
            .map(|image| Arc::clone(&image))
            .map_err(|_closed| Failure::new(ErrorCode::NotReady, "the broker is stopping"))
    }

    /// Refuses, with an error that clients retry, while the node's metadata may be older than its start.
    pub fn require_current(&self) -> Result<(), Failure> {
        if *self.is_current.borrow() {
            return Ok(());
        }
        let message = format!(
            "node {} is starting and waiting for metadata from the active controller; retry, or \
             use another broker",
            self.id
        );
        Err(Failure::new(ErrorCode::NotReady, message))
    }

    /// Refuses, with an error that clients retry, while the node would say that topics or users do not exist only because it has
    /// no metadata. A controller has its stored metadata from the start; a broker stores none. It also refuses while
    /// it knows that it would name replaced leaders.
    pub fn require_metadata(&self) -> Result<(), Failure> {
        if self.monitor.is_replaced() {
            let message =
                format!("broker {} is fenced, and its metadata is outdated; use another", self.id);
            return Err(Failure::new(ErrorCode::NotReady, message));
        }
        let has_metadata = self.images.borrow().metadata_index() > 0;
        if has_metadata && !self.may_be_copy() { Ok(()) } else { self.require_current() }
    }

    /// Whether this node may run on a copy of a data directory, whose metadata names the brokers of
    /// the original cluster.
    pub fn may_be_copy(&self) -> bool {
        let is_current = *self.is_current.borrow();
        let copies = self.control.peers().addresses().copies();
        !is_current && copies.is_some_and(|copies| copies.may_be_copy(&self.image()))
    }

    /// Like [`Node::require_current`], after waiting for at most `timeout_ms`.
    pub async fn await_current(&self, timeout_ms: u32) -> Result<(), Failure> {
        let mut is_current = self.is_current.subscribe();
        // If the time is over, the check says why.
        drop(tokio::time::timeout(timeout(timeout_ms), is_current.wait_for(|is| *is)).await);
        self.require_current()
    }

    /// The registered brokers and the configured controllers, without this node.
    pub(crate) fn others(&self) -> BTreeSet<NodeId> {
        let image = self.image();
        let brokers = image.brokers().map(|broker| broker.id);
        brokers.chain(self.config.controllers.keys().copied()).filter(|id| *id != self.id).collect()
    }

    /// Tests often produce records with fixed dates, so under `--dev` only a retention time that was
    /// set deletes any. Kafka's clients still see the default value, which tests also assert.
    pub fn keeps_old_records(&self, topic: TopicId) -> bool {
        const RETENTION_MS: &str = "retention_ms";
        if !self.config.is_temporary {
            return false;
        }
        let image = self.image();
        image.topic_defaults().get(RETENTION_MS).is_none()
            && image.topic_by_id(topic).is_some_and(|topic| !topic.given.contains_key(RETENTION_MS))
    }

    /// Whether all nodes are known to run this release. Until then a rolling upgrade may be waiting for a
    /// healthy cluster.
    pub fn is_cluster_upgraded(&self) -> bool {
        if self.image().feature_level() >= FeatureLevel::LATEST {
            return true;
        }
        let others = self.others();
        let evidence = self.monitor.evidence();
        let reports =
            evidence.peers.reports(self.clock.monotonic_ms(), self.monitor.timing.stall_ms);
        // Release 0.5.0 sends no facts.
        let upgraded = reports.filter(|(_, report)| report.status.facts.is_some());
        others.is_subset(&upgraded.map(|(id, _)| id).collect())
    }

    /// For how long this node's partitions have been behind the metadata.
    pub fn metadata_lag(&self) -> Duration {
        let is_behind = *self.assigned.borrow() < self.image().metadata_index();
        let since = is_behind.then(|| *self.behind_since.borrow()).flatten();
        since.map_or(Duration::ZERO, |since| self.clock.since(since))
    }

    /// The counters of the bytes between this broker and a rack. An empty name stands for none.
    pub fn rack_bytes(&self, rack: &str) -> Arc<RackBytes> {
        self.metrics.racks().of(rack, || rack.is_empty() || self.image().has_rack(rack))
    }

    /// A connection number that is new in this process.
    pub fn next_connection(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Waits until the broker is registered, and returns its epoch.
    pub async fn registered_epoch(&self) -> Result<BrokerEpoch, Failure> {
        let mut registration = self.registration.clone();
        let registered = registration.wait_for(|state| state.epoch.is_some()).await;
        registered
            .ok()
            .and_then(|state| state.epoch)
            .ok_or_else(|| Failure::new(ErrorCode::NotReady, "the broker is stopping"))
    }

    /// Waits until the broker's registration no longer has this epoch.
    pub(crate) async fn registration_ended(&self, epoch: BrokerEpoch) {
        let mut registration = self.registration.clone();
        // An error means that the broker is stopping.
        drop(registration.wait_for(|state| state.epoch != Some(epoch)).await);
    }

    /// Opens a connection to another node. Returns it with the pushes that arrive over it.
    pub(crate) async fn connect_to(
        &self,
        node: NodeId,
    ) -> Result<(Peer, mpsc::Receiver<Frame>), Failure> {
        self.control.peers().addresses().connect(&self.tasks, node).await
    }

    /// Finds a partition of this broker, or says why it is not here.
    pub fn find_partition(&self, id: TopicPartition) -> Result<Arc<PartitionView>, Failure> {
        if let Some(view) = self.partitions.get(id) {
            return Ok(view);
        }
        match self.image().partition(id) {
            None => Err(unknown_partition(id)),
            Some(_) if self.partitions.is_unopened(id) => {
                let message = format!("the log of {id} cannot be opened; see the broker's log");
                Err(Failure::new(ErrorCode::NotReady, message))
            }
            Some(partition) if partition.replicas.contains(&self.id) => {
                Err(Failure::new(ErrorCode::NotReady, format!("the log of {id} is not open yet")))
            }
            Some(_) => Err(Failure::new(
                ErrorCode::NotLeader,
                format!("this broker has no replica of {id}"),
            )),
        }
    }

    /// Sends a command to the active controller and waits until this node has applied the result,
    /// for at most `timeout_ms` in all.
    pub async fn change_metadata(
        &self,
        command: Command,
        timeout_ms: u32,
    ) -> Result<Answer, Failure> {
        let wait = timeout(timeout_ms);
        let change = async {
            let committed = self.control.command(command, wait).await?;
            let mut assigned = self.assigned.clone();
            let followed = assigned.wait_for(|index| *index >= committed.metadata_index).await;
            // Any other transient error would tell the client that nothing was changed.
            let message = "the broker is stopping; the request may still take effect";
            followed.map_err(|_closed| Failure::new(ErrorCode::Timeout, message))?;
            Ok(committed.answer)
        };
        tokio::time::timeout(wait, change).await.unwrap_or_else(|_elapsed| {
            let message =
                format!("timed out after {timeout_ms} ms; the request may still take effect");
            Err(Failure::new(ErrorCode::Timeout, message))
        })
    }

    /// Raises the cluster's feature level unless it is that high already, which cannot be undone. Fails,
    /// naming the node, if one is down or runs an earlier version.
    pub async fn raise_level(&self, level: FeatureLevel, timeout_ms: u32) -> Result<(), Failure> {
        let submission = Submission::RaiseFeatureLevel(RaiseLevel::to(level));
        let is_done = |image: &Image| image.feature_level() >= level;
        self.control
            .submit_until(&submission, self.images.clone(), is_done, timeout(timeout_ms))
            .await
    }

    /// Sets or removes the pin that keeps the feature level from rising by itself.
    pub async fn pin_level(&self, is_pinned: bool, timeout_ms: u32) -> Result<(), Failure> {
        let submission = Submission::PinFeatureLevel(is_pinned);
        let is_done =
            |image: &Image| (image.upgrade_schedule() == UpgradeSchedule::Pinned) == is_pinned;
        self.control
            .submit_until(&submission, self.images.clone(), is_done, timeout(timeout_ms))
            .await
    }

    /// Submits a change of the tiering state, and waits until `is_done` holds for this node's metadata.
    pub async fn change_tiering(
        &self,
        change: ChangeTiering,
        is_done: impl Fn(&Image) -> bool,
        wait: Duration,
    ) -> Result<(), Failure> {
        let submission = Submission::ChangeTiering(change);
        self.control.submit_until(&submission, self.images.clone(), is_done, wait).await
    }

    /// Whether this broker should hold partitions of the topic whose logs are not open yet.
    pub fn partitions_missing(&self, topic_id: TopicId) -> bool {
        let image = self.image();
        let Some(topic) = image.topic_by_id(topic_id) else { return false };
        topic.partitions.iter().zip(0..).any(|(assigned, partition)| {
            assigned.replicas.contains(&self.id)
                && self.partitions.get(TopicPartition { topic_id, partition }).is_none()
        })
    }
}
