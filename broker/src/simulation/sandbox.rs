//! The [`Sandbox`] of a simulated broker: it collects what the tasks start, send and report, until
//! the simulator takes it.

use std::{
    fmt, io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{future::BoxFuture, poll};
use tidemark_controller::{Committed, ControllerEffect, FeatureLevel, Image};
use tidemark_protocol::{NodeId, TopicPartition};
use tidemark_runtime::sandbox::{Compacted, Halves, Limits, Report, Sandbox};
use tidemark_storage::disk::SimDisk;
use tokio::{
    sync::{oneshot, watch},
    time::sleep,
};
use uuid::Uuid;

use super::{ConnectionId, Dial, FlushId, connections::dial_target};

/// What a broker wants the simulator to do.
#[derive(Debug)]
pub enum Output {
    /// Pass the [`Dial`] to [`super::SimBroker::connected`], or drop it. The target is a node's
    /// host name or an IP address: see [`super::FIRST_IP`].
    Dial(NodeId, Dial),
    Send(ConnectionId, Bytes),
    Close(ConnectionId),
    /// Call [`super::SimBroker::flush`] after the time that the disk takes.
    Flush {
        id: FlushId,
        bytes: u64,
    },
    /// The same with [`super::SimBroker::flush_metadata`]. The controller is blocked until then.
    FlushMetadata,
}

/// What has happened in a broker, for the oracles.
#[derive(Debug, Default)]
pub struct Reports {
    pub metadata: Vec<Applied>,
    pub told_ended: Vec<ToldEnded>,
    pub compacted: Vec<Compacted>,
    /// Where a coordinator and its log differ.
    pub differences: Vec<String>,
    /// Names of rare events, to be counted.
    pub happened: Vec<&'static str>,
}

/// Metadata that a controller has applied.
#[derive(Clone, Debug)]
pub enum Applied {
    Entry(Committed),
    /// A snapshot replaced what was applied before.
    Snapshot(Arc<Image>),
}

/// A coordinator learnt that a transaction has ended in a partition.
#[derive(Clone, Copy, Debug)]
pub struct ToldEnded {
    pub partition: TopicPartition,
    pub producer_id: i64,
    pub coordinator_epoch: i32,
    /// When the coordinator's request came.
    pub arrived_us: u64,
}

pub(super) struct SimSandbox {
    pub(super) limits: Limits,
    pub(super) level: FeatureLevel,
    pub(super) disk: SimDisk,
    pub(super) state: Mutex<State>,
    pub(super) reports: Mutex<Reports>,
    /// The metadata that the simulator has let through to the broker.
    pub(super) images: watch::Sender<Arc<Image>>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) now_us: u64,
    pub(super) push_bytes_max: usize,
    ids: u64,
    pub(super) spawned: Vec<BoxFuture<'static, ()>>,
    pub(super) outputs: Vec<Output>,
    /// The checks of the disk that have not begun.
    pub(super) checks: Vec<oneshot::Sender<()>>,
    /// The metadata that the node has.
    pub(super) committed: Option<watch::Receiver<Arc<Image>>>,
    /// Whether the broker has stopped.
    pub(super) has_ended: bool,
}

impl fmt::Debug for SimSandbox {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("SimSandbox").finish_non_exhaustive()
    }
}

impl SimSandbox {
    /// Nothing leaves a process that was killed in the middle of a disk operation.
    pub(super) fn output(&self, output: Output) {
        if !self.disk.is_stopped() {
            lock(&self.state).outputs.push(output);
        }
    }
}

impl Sandbox for SimSandbox {
    fn spawn(&self, name: &str, task: BoxFuture<'static, ()>) {
        let task = if name == "coordinator-load" { Box::pin(slowly(task)) } else { task };
        lock(&self.state).spawned.push(task);
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Halves>> {
        let (dial, halves) = oneshot::channel();
        self.output(Output::Dial(dial_target(address), Dial(dial)));
        Box::pin(async { halves.await.map_err(|_dropped| io::ErrorKind::ConnectionRefused.into()) })
    }

    fn hold_back(&self, images: watch::Receiver<Arc<Image>>) -> watch::Receiver<Arc<Image>> {
        self.images.send_replace(images.borrow().clone());
        lock(&self.state).committed = Some(images);
        self.images.subscribe()
    }

    /// A third of the processes keep only the index that they have loaded last.
    fn index_bytes_max(&self) -> Option<usize> {
        self.limits.seed.is_multiple_of(3).then_some(0)
    }

    /// A quarter of the processes have room for only a few batches.
    fn write_cache_bytes_max(&self) -> Option<usize> {
        self.limits.seed.is_multiple_of(4).then_some(4 << 10)
    }

    /// Half of the processes batch the changes of groups that would be too small for that.
    fn assignment_interval_ms(&self) -> u64 {
        self.limits.seed % 2 * 250
    }

    fn sync(&self) -> BoxFuture<'static, ()> {
        let (done, synced) = oneshot::channel();
        lock(&self.state).checks.push(done);
        Box::pin(async { synced.await.unwrap_or_default() })
    }

    fn limits(&self) -> &Limits {
        &self.limits
    }

    fn supported_level(&self) -> FeatureLevel {
        self.level
    }

    fn push_bytes_max(&self) -> usize {
        lock(&self.state).push_bytes_max
    }

    fn next_id(&self) -> Uuid {
        let mut state = lock(&self.state);
        state.ids += 1;
        Uuid::from_u64_pair(self.limits.seed, state.ids)
    }

    fn now_us(&self) -> u64 {
        lock(&self.state).now_us
    }

    fn report(&self, report: Report<'_>) {
        let mut reports = lock(&self.reports);
        match report {
            Report::Controller(ControllerEffect::Published { image, entries }) => {
                if entries.is_empty() {
                    reports.metadata.push(Applied::Snapshot(Arc::clone(image)));
                }
                reports.metadata.extend(entries.iter().cloned().map(Applied::Entry));
            }
            Report::Controller(ControllerEffect::Audit(_)) => {
                reports.happened.push("audit records");
            }
            Report::Controller(_) => {}
            Report::MarkerWritten { request, partition, arrived_us } => {
                reports.told_ended.push(ToldEnded {
                    partition,
                    producer_id: request.producer.producer_id,
                    coordinator_epoch: request.coordinator_epoch,
                    arrived_us,
                });
            }
            Report::InvalidLog { topic, partition, why } => {
                reports.differences.push(format!("{topic}/{}: {why}", partition.partition));
            }
            Report::Compacted(step) => reports.compacted.push(step),
            Report::Happened(what) => reports.happened.push(what),
        }
    }
}

/// Runs a task one step a millisecond, so that much can happen meanwhile.
async fn slowly(mut task: BoxFuture<'static, ()>) {
    loop {
        sleep(Duration::from_millis(1)).await;
        if poll!(&mut task).is_ready() {
            return;
        }
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
