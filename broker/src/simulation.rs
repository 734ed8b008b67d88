//! A broker without threads or sockets: the simulator drives its time, its network and its disk.
//!
//! [`SimBroker`] runs the production tasks on its own executor, and steps the shards and the
//! controller in between. Nothing happens outside [`SimBroker::run`]. [`tidemark_runtime::sandbox`]
//! lists what the tasks do differently here.

mod connections;
mod executor;
mod lifecycle;
mod observe;
mod sandbox;
mod shadows;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tidemark_cluster::controller::Runner;
use tidemark_controller::{
    ChangeTopicDefaults, FeatureLevel, Image, Submission, VoterChange, balancing::ChangeBalancing,
};
use tidemark_node::{balancer, handover};
pub use tidemark_partitions::shard::ReplicaSnapshot;
use tidemark_partitions::{
    committer::Committer,
    flusher::{Flush, FlushKind, Flusher, Work},
    shard::{ReplicaFingerprint, Shard},
};
use tidemark_protocol::{
    BrokerId, TimestampMs, TopicPartition,
    messages::{BalancerRequest, HealthFinding},
};
pub use tidemark_runtime::sandbox::{Compacted, Limits};
use tidemark_runtime::{
    clock::ManualClock,
    disk::{
        CommitJob,
        waits::{DiskWait, DiskWaits},
    },
    sandbox::Report,
    tasks::Shutdown,
};
use tidemark_service::{broker::Broker, cluster::health};
use tokio::sync::{mpsc, oneshot, watch};

pub use self::{
    connections::{ConnectionId, Dial, FIRST_IP},
    lifecycle::SimBrokerConfig,
    sandbox::{Applied, Output, Reports, ToldEnded},
};
use self::{
    executor::Executor,
    sandbox::{SimSandbox, lock},
};
use crate::server::listener::Services;

/// The maximum number of rounds at one simulated moment. In a real broker, a task that always asks
/// for another round would keep a processor busy.
const ROUNDS_MAX: usize = 10_000;

/// Both ends of every connection seem to be here.
const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9092);

/// Names a flush that waits to be run.
pub type FlushId = u64;

#[derive(Debug)]
enum DiskWork {
    Flush(Box<Work<Flush>>),
    Commit(CommitJob),
    Check(oneshot::Sender<()>),
}

impl DiskWork {
    /// What the device writes in the next step.
    fn next_bytes(&self, waits: &DiskWaits) -> u64 {
        match self {
            Self::Flush(work) => work.flush.job.unwritten_bytes().min(waits.step_bytes()),
            Self::Commit(job) => job.bytes(),
            Self::Check(_) => 0,
        }
    }
}

/// One broker process. Its drop kills it.
pub struct SimBroker {
    broker: Arc<Broker>,
    services: Arc<Services>,
    sandbox: Arc<SimSandbox>,
    executor: Executor,
    hands: Arc<ManualClock>,
    /// What SIGTERM is to a real process.
    signal: Shutdown,
    /// The shards that have not ended.
    shards: Vec<Shard>,
    controller: Option<Runner>,
    is_controller_blocked: bool,
    /// The metadata that the node has. Its broker gets it later.
    committed: watch::Receiver<Arc<Image>>,
    connections: BTreeMap<ConnectionId, mpsc::UnboundedSender<Bytes>>,
    flusher: Flusher,
    flushes: BTreeMap<FlushId, (DiskWork, DiskWait)>,
    next_flush: FlushId,
    /// What the oracles have seen last of every replica.
    fingerprints: BTreeMap<TopicPartition, ReplicaFingerprint>,
}

impl std::fmt::Debug for SimBroker {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("SimBroker").field("id", &self.broker.id).finish_non_exhaustive()
    }
}

impl Drop for SimBroker {
    fn drop(&mut self) {
        self.kill_tasks();
    }
}

impl SimBroker {
    /// Sets the clocks of this process, and the time of the simulation for its reports.
    pub fn set_time(&mut self, uptime_ms: u64, wall_ms: TimestampMs, now_us: u64) {
        self.hands.set(uptime_ms, wall_ms);
        lock(&self.sandbox.state).now_us = now_us;
    }

    pub fn set_push_bytes_max(&mut self, bytes: usize) {
        lock(&self.sandbox.state).push_bytes_max = bytes;
    }

    /// Lets tasks, shards and controller work until all of them wait, or until the disk stops.
    pub fn run(&mut self) -> Vec<Output> {
        for _ in 0..ROUNDS_MAX {
            self.executor.round();
            self.combine();
            self.shards.retain_mut(Shard::wake);
            self.run_controller();
            let spawned = std::mem::take(&mut lock(&self.sandbox.state).spawned);
            for task in spawned {
                self.executor.add(task);
            }
            if self.sandbox.disk.is_stopped() || self.executor.is_idle() && !self.advance_commit() {
                self.begin_flushes();
                return std::mem::take(&mut lock(&self.sandbox.state).outputs);
            }
        }
        panic!("a task never waits; these run: {}", self.broker.tasks.running());
    }

    /// How long shards, flusher and controller can sleep if nothing arrives. Tasks have tokio's timers.
    pub fn wake_in(&self) -> Option<Duration> {
        let controller = self.controller.iter().filter(|_| !self.is_controller_blocked);
        let all = self.shards.iter().map(Shard::wake_in).chain(controller.map(Runner::tick_in));
        let pause = self.idle_committer().and_then(Committer::due_at);
        let pause = pause.map(|at| at.saturating_duration_since(self.broker.clock.now()));
        all.chain(pause).min()
    }

    pub fn flush(&mut self, id: FlushId) {
        let clock = &self.broker.clock;
        let metrics = &self.broker.metrics;
        let Some((mut work, wait)) = self.flushes.remove(&id) else { return };
        let waits = &self.broker.monitor.disk_waits;
        if let DiskWork::Flush(flush) = &mut work
            && let Some(bytes) = flush.flush.job.write_back(waits.step_bytes())
        {
            waits.wrote(bytes, clock.monotonic_ms());
            self.broker.tasks.report(Report::Happened("steps of large flushes"));
            return self.await_disk(work, wait);
        }
        waits.wrote(work.next_bytes(waits), clock.monotonic_ms());
        wait.end(true);
        match work {
            DiskWork::Flush(work) => {
                if work.kind == FlushKind::Commit {
                    self.broker.tasks.report(Report::Happened("fsyncs in large commits"));
                }
                self.flusher.run(*work, clock, metrics);
            }
            DiskWork::Commit(job) => {
                let committer = self.flusher.committer().expect("it made the job");
                if !committer.write(job, clock, metrics) {
                    committer.begin(clock.now());
                }
                self.broker.tasks.report(Report::Happened("journal commits"));
            }
            DiskWork::Check(done) => _ = done.send(()),
        }
    }

    pub fn flush_metadata(&mut self) {
        self.is_controller_blocked = false;
        self.controller.as_mut().expect("only a controller asks for it").flush();
    }

    /// Whether the node has metadata that its broker has not been given, since the last call.
    pub fn has_new_metadata(&mut self) -> bool {
        let has_changed = self.committed.has_changed().unwrap_or(false);
        self.committed.mark_unchanged();
        has_changed
    }

    /// Gives the broker the newest metadata of its node.
    pub fn deliver_metadata(&mut self) {
        self.sandbox.images.send_replace(self.committed.borrow().clone());
    }

    /// Tells the broker to stop in order. [`SimBroker::has_ended`] says when it has.
    pub fn terminate(&mut self) {
        self.signal.start();
    }

    pub fn transfer_leadership(&mut self) {
        let Some(local) = self.broker.control.local().cloned() else { return };
        self.broker
            .tasks
            .spawn("operator", async move { local.transfer_leadership(None).await.ok() });
    }

    pub fn change_voters(&mut self, change: VoterChange) {
        let Some(local) = self.broker.control.local().cloned() else { return };
        self.broker.tasks.spawn("operator", async move { local.change_voters(change).await.ok() });
    }

    /// Asks for a higher feature level, as an operator does. The outcome shows in the metadata.
    pub fn raise_level(&mut self, level: FeatureLevel, timeout_ms: u32) {
        let node = Arc::clone(&self.broker.node);
        let shutdown = self.broker.tasks.shutdown().clone();
        self.broker.tasks.spawn("operator", async move {
            shutdown.or_stop(node.raise_level(level, timeout_ms)).await;
        });
    }

    /// Like [`Self::raise_level`], to set or remove the pin.
    pub fn pin_level(&mut self, is_pinned: bool, timeout_ms: u32) {
        let node = Arc::clone(&self.broker.node);
        let shutdown = self.broker.tasks.shutdown().clone();
        self.broker.tasks.spawn("operator", async move {
            shutdown.or_stop(node.pin_level(is_pinned, timeout_ms)).await;
        });
    }

    /// Hands over those of the partitions that this broker leads. The outcome shows in the metadata.
    pub fn hand_over(&mut self, successor: BrokerId, partitions: Vec<TopicPartition>) {
        let node = Arc::clone(&self.broker.node);
        let shutdown = self.broker.tasks.shutdown().clone();
        self.broker.tasks.spawn("operator", async move {
            let deadline = tokio::time::Instant::now() + handover::TIMEOUT;
            shutdown.or_stop(handover::hand_over(&node, successor, &partitions, deadline)).await;
        });
    }

    fn run_controller(&mut self) {
        let Some(controller) = &mut self.controller else { return };
        if self.is_controller_blocked || !controller.decide_waiting() {
            return;
        }
        if controller.wants_flush() {
            self.is_controller_blocked = true;
            self.sandbox.output(Output::FlushMetadata);
        } else {
            controller.flush();
        }
    }

    /// Runs the shards as a network thread does.
    fn combine(&mut self) {
        let before = self.sandbox.disk.operations();
        self.shards.iter_mut().for_each(Shard::combine);
        let disk = &self.sandbox.disk;
        assert_eq!(disk.operations(), before, "a combiner blocks: {:?}", disk.trace().last());
    }

    /// The committer, unless its thread is writing a frame.
    fn idle_committer(&self) -> Option<&Committer> {
        let is_writing = self.flushes.values().any(|(work, _)| matches!(work, DiskWork::Commit(_)));
        self.flusher.committer().filter(|_| !is_writing)
    }

    /// Takes a step of the commit thread. Returns whether shards or tasks have work because of it.
    fn advance_commit(&mut self) -> bool {
        let Some(committer) = self.idle_committer() else { return false };
        let now = self.broker.clock.now();
        let Some(job) = committer.next_frame(now) else {
            return committer.begin(now) || !self.executor.is_idle();
        };
        self.begin_disk_work(DiskWork::Commit(job));
        false
    }

    fn begin_flushes(&mut self) {
        let flushes = self.flusher.take_due().into_iter().map(Box::new).map(DiskWork::Flush);
        let checks = std::mem::take(&mut lock(&self.sandbox.state).checks);
        for work in flushes.chain(checks.into_iter().map(DiskWork::Check)) {
            self.begin_disk_work(work);
        }
    }

    fn begin_disk_work(&mut self, work: DiskWork) {
        let wait = self.broker.monitor.disk_waits.begin(self.broker.clock.monotonic_ms());
        self.await_disk(work, wait);
    }

    fn await_disk(&mut self, work: DiskWork, wait: DiskWait) {
        self.next_flush += 1;
        let bytes = work.next_bytes(&self.broker.monitor.disk_waits);
        self.flushes.insert(self.next_flush, (work, wait));
        self.sandbox.output(Output::Flush { id: self.next_flush, bytes });
    }

    fn kill_tasks(&mut self) {
        self.executor.kill();
        // Dropped after the lock: a task that ends closes its connections.
        let spawned = std::mem::take(&mut lock(&self.sandbox.state).spawned);
        drop(spawned);
    }
}

impl SimBroker {
    /// Blocks the controller until [`Self::flush_metadata`], as a write to a stalled disk does.
    pub fn block_controller(&mut self) {
        self.is_controller_blocked = true;
    }

    /// The findings from which this node computes the cluster's health.
    pub fn health(&self) -> Vec<HealthFinding> {
        health::findings(&self.broker)
    }

    /// Submits a change of the topic defaults. The outcome shows in the metadata.
    pub fn change_topic_defaults(&mut self, change: ChangeTopicDefaults, timeout_ms: u32) {
        let node = Arc::clone(&self.broker.node);
        let shutdown = self.broker.tasks.shutdown().clone();
        self.broker.tasks.spawn("operator", async move {
            let submission = Submission::ChangeTopicDefaults(change.clone());
            let images = node.images.clone();
            let is_done = |image: &Image| image.has_defaults_change(&change);
            let wait = Duration::from_millis(timeout_ms.into());
            shutdown.or_stop(node.control.submit_until(&submission, images, is_done, wait)).await;
        });
    }

    /// Submits a change of the balancer's settings. The outcome shows in the metadata.
    pub fn configure_balancer(&mut self, request: BalancerRequest) {
        let node = Arc::clone(&self.broker.node);
        let shutdown = self.broker.tasks.shutdown().clone();
        self.broker.tasks.spawn("operator", async move {
            let wait = Duration::from_millis(request.timeout_ms.into());
            shutdown
                .or_stop(balancer::submit(&node, ChangeBalancing::Configure(request), wait))
                .await;
        });
    }
}

#[cfg(test)]
mod tests;
