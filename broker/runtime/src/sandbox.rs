//! The interface through which the simulator runs the broker's tasks. It covers everything that
//! they do differently in a simulation.
//!
//! A real broker has no sandbox. Its tasks run on tokio's threads and connect over TCP.

use std::{fmt::Debug, io, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tidemark_controller::{ControllerEffect, FeatureLevel, Image};
use tidemark_coordinator::{GroupConfig, TransactionConfig};
use tidemark_protocol::{Offset, TopicPartition, messages::WriteMarkersRequest};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{oneshot, watch},
    task::JoinHandle,
};
use uuid::Uuid;

/// Simulated time before and after work that takes seconds.
pub(super) const LONG_WORK_PAUSE: Duration = Duration::from_millis(700);

/// The two halves of a connection.
pub type Halves = (Box<dyn AsyncRead + Unpin + Send>, Box<dyn AsyncWrite + Unpin + Send>);

/// What a simulated broker has in place of the operating system.
pub trait Sandbox: Debug + Send + Sync {
    /// Takes over a task. The seed decides when it runs.
    fn spawn(&self, name: &str, task: BoxFuture<'static, ()>);

    /// Connects to `host:port` over the simulated network.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Halves>>;

    /// Takes the node's metadata, and returns it as the broker sees it: later, and not every image.
    fn hold_back(&self, images: watch::Receiver<Arc<Image>>) -> watch::Receiver<Arc<Image>>;

    /// Takes as long as an fsync.
    fn sync(&self) -> BoxFuture<'static, ()>;

    fn limits(&self) -> &Limits;

    /// The highest feature level that this process claims to support.
    fn supported_level(&self) -> FeatureLevel;

    /// Most bytes of one partition in one push to a follower. It grows when the faults end.
    fn push_bytes_max(&self) -> usize;

    /// Replaces the limit on the memory of segment indexes.
    fn index_bytes_max(&self) -> Option<usize>;

    /// Replaces the limit on the memory of write caches.
    fn write_cache_bytes_max(&self) -> Option<usize>;

    /// The least time between two assignments of a consumer group.
    fn assignment_interval_ms(&self) -> u64;

    /// Stands in for a random id.
    fn next_id(&self) -> Uuid;

    /// Simulated time, which all nodes share. Only for reports.
    fn now_us(&self) -> u64;

    /// Tells the oracles what they cannot see from outside. It changes nothing in the broker.
    fn report(&self, report: Report<'_>);
}

/// The highest feature level that this node supports.
pub fn supported_level(sandbox: Option<&dyn Sandbox>) -> FeatureLevel {
    sandbox.map_or(FeatureLevel::LATEST, Sandbox::supported_level)
}

/// Values that are constants in a real broker. The simulator makes them small, so that a run of one
/// minute reaches them.
#[derive(Clone, Debug, Default)]
pub struct Limits {
    /// Decides the order of tasks, and the election timeouts of the controller.
    pub seed: u64,
    pub snapshot_every_bytes: u64,
    /// How long every node must have supported a feature level before the cluster rises to it.
    pub upgrade_delay_ms: u64,
    /// Most bytes of entries in one answer to a node that follows the metadata.
    pub metadata_bytes_max: usize,
    /// Scales the thresholds of the commit rule down, so that a log with fewer bytes is quiet.
    pub quiet_log_bytes: Option<u64>,
    /// Replaces the size of the steps of large flushes.
    pub flush_step_bytes: Option<u64>,
    pub groups: GroupConfig,
    pub transactions: TransactionConfig,
}

/// Something that the oracles check.
#[derive(Debug)]
pub enum Report<'a> {
    Controller(&'a ControllerEffect),
    /// A coordinator is about to learn that its transaction has ended in a partition.
    MarkerWritten {
        request: &'a WriteMarkersRequest,
        partition: TopicPartition,
        arrived_us: u64,
    },
    /// A coordinator's log is whole, and says what no coordinator writes.
    InvalidLog {
        topic: &'a str,
        partition: TopicPartition,
        why: &'a str,
    },
    Compacted(Compacted),
    /// A rare event, to be counted.
    Happened(&'static str),
}

/// A step of compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compacted {
    /// What is below this offset is about to be replaced.
    Rewritten(TopicPartition, Offset),
    Installed(TopicPartition),
}

/// Starts a task in a sandbox.
pub(super) fn spawn<T: Send + 'static>(
    sandbox: &dyn Sandbox,
    name: &str,
    task: BoxFuture<'static, T>,
) -> JoinHandle<T> {
    let (done, output) = oneshot::channel();
    sandbox.spawn(name, Box::pin(async move { drop(done.send(task.await)) }));
    // Only tokio can make a `JoinHandle`, so a task of tokio's passes the output on.
    tokio::runtime::Handle::current().spawn(async move {
        match output.await {
            Ok(output) => output,
            Err(_killed) => std::future::pending().await,
        }
    })
}
