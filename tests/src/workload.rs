//! Clients that run while faults are injected into a cluster: producers of unique values, and
//! consumers that read everything.
//!
//! They use the client library as an application would, on a dedicated thread, and record a
//! [`History`]. [`verdict`] passes it to the checker.

mod consuming;
mod producing;
mod recorder;
pub mod replicas;
pub mod verdict;

use std::{
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, Result, anyhow};
use tidemark_client::{Client, ClientConfig, Security, Transport};
use tidemark_protocol::PartitionIndex;
use tokio::{runtime::Runtime, sync::watch, task::JoinSet};

pub use self::recorder::Recorder;
use crate::history::{History, ProcessId, Retries};

/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Configures the clients of one existing topic.
#[derive(Clone, Debug)]
pub struct WorkloadConfig {
    pub topic: String,
    pub partitions: u32,
    /// The number of idempotent producers, which is the default kind. They retry without writing
    /// duplicates.
    pub idempotent_producers: u32,
    /// The number of producers without idempotence that do not retry a record whose outcome is
    /// unknown.
    pub non_retrying_producers: u32,
    /// The number of producers without idempotence that do retry such a record, and may write it
    /// twice.
    pub retrying_producers: u32,
    /// The number of consumers, each of which reads all partitions from the start. They alternate
    /// between the push and fetch transports.
    pub consumers: u32,
    /// The rate of each producer, over all partitions.
    pub records_per_second: u32,
    pub record_bytes: usize,
    /// The limit on each producer's outstanding sends.
    pub window: usize,
    /// After this long a producer gives up on a record.
    pub delivery_timeout: Duration,
    /// The credentials of all clients.
    pub security: Security,
}

impl WorkloadConfig {
    pub fn new(topic: &str, partitions: u32) -> Self {
        Self {
            topic: topic.to_owned(),
            partitions,
            idempotent_producers: 2,
            non_retrying_producers: 1,
            retrying_producers: 1,
            consumers: 2,
            records_per_second: 200,
            record_bytes: 200,
            window: 200,
            delivery_timeout: Duration::from_secs(15),
            security: Security::default(),
        }
    }
}

/// The phase of the workload. Clients check it between operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Working,
    /// Producers send nothing new and wait for outcomes.
    Draining,
    /// Consumers stop too.
    Over,
}

/// A running workload.
#[derive(Debug)]
pub struct Workload {
    config: WorkloadConfig,
    recorder: Recorder,
    phase: watch::Sender<Phase>,
    drained: watch::Receiver<bool>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Workload {
    /// Starts the clients. The calling thread must be able to reach the cluster; see
    /// [`crate::network::Network`].
    pub fn start(client: ClientConfig, config: WorkloadConfig) -> Result<Self> {
        let recorder = Recorder::new(&config.topic);
        let (phase, follow) = watch::channel(Phase::Working);
        let (tell_drained, drained) = watch::channel(false);
        let clients = run(client, config.clone(), recorder.clone(), follow, tell_drained);
        let runtime = runtime()?;
        let thread = thread::Builder::new().name("workload".to_owned());
        let thread = Some(thread.spawn(move || runtime.block_on(clients))?);
        Ok(Self { config, recorder, phase, drained, thread })
    }

    /// Waits until every partition has acknowledged something that was sent after this call began.
    pub fn await_progress(&self, timeout: Duration) -> Result<Duration> {
        let partitions = 0..self.config.partitions;
        self.recorder.await_progress(partitions, timeout).with_context(|| {
            let ended = self.thread.as_ref().is_some_and(JoinHandle::is_finished);
            if ended { "the clients have stopped" } else { "the clients are still running" }
        })
    }

    /// Stops the producers, reads all partitions once more from the start, stops the consumers, and
    /// returns the history.
    ///
    /// Call this after the faults have been healed and all replicas are in sync.
    pub fn finish(mut self, client: ClientConfig, timeout: Duration) -> Result<History> {
        self.phase.send_replace(Phase::Draining);
        // The channel also closes if the thread fails. That error is reported below.
        runtime()?.block_on(self.drained.wait_for(|drained| *drained)).ok();
        self.recorder.healed();
        let reading = consuming::read_all(client, &self.config, &self.recorder, timeout);
        let read = runtime()?.block_on(reading);
        self.phase.send_replace(Phase::Over);
        let thread = self.thread.take().expect("finished once");
        thread.join().map_err(|_panic| anyhow!("the workload panicked"))??;
        read.context("the final read")?;
        Ok(self.recorder.history())
    }

    /// Adds a note about a fault to the history, to help diagnose a failed test.
    pub fn note(&self, what: impl Into<String>) {
        self.recorder.note(what.into());
    }

    /// The history so far.
    pub fn history(&self) -> History {
        self.recorder.history()
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.phase.send_replace(Phase::Over);
        if let Some(thread) = self.thread.take() {
            // The result is ignored, because a caller that skips `finish` already has an error to
            // report.
            drop(thread.join());
        }
    }
}

/// Runs all clients until the phase is `Over`, or until one of them returns an error.
async fn run(
    client: ClientConfig,
    config: WorkloadConfig,
    recorder: Recorder,
    phase: watch::Receiver<Phase>,
    tell_drained: watch::Sender<bool>,
) -> Result<()> {
    let mut producers = JoinSet::new();
    let mut consumers = JoinSet::new();
    let mut processes: std::ops::RangeFrom<ProcessId> = 1..;
    let mut next = || processes.next().expect("fewer than 4 billion");
    for (retries, count) in [
        (Retries::Idempotent, config.idempotent_producers),
        (Retries::Never, config.non_retrying_producers),
        (Retries::NonIdempotent, config.retrying_producers),
    ] {
        for _ in 0..count {
            let context = Worker::new(next(), &client, &config, &recorder, &phase);
            producers.spawn(producing::produce(context, retries));
        }
    }
    for number in 0..config.consumers {
        let transport = if number % 2 == 0 { Transport::Push } else { Transport::Fetch };
        let context = Worker::new(next(), &client, &config, &recorder, &phase);
        consumers.spawn(consuming::consume(context, transport));
    }
    let context = Worker::new(next(), &client, &config, &recorder, &phase);
    consumers.spawn(consuming::watch_ends(context));
    while let Some(ended) = producers.join_next().await {
        ended??;
    }
    tell_drained.send_replace(true);
    while let Some(ended) = consumers.join_next().await {
        ended??;
    }
    Ok(())
}

/// The state that every client of the workload needs.
#[derive(Clone, Debug)]
struct Worker {
    process: ProcessId,
    client: ClientConfig,
    config: WorkloadConfig,
    recorder: Recorder,
    phase: watch::Receiver<Phase>,
}

impl Worker {
    fn new(
        process: ProcessId,
        client: &ClientConfig,
        config: &WorkloadConfig,
        recorder: &Recorder,
        phase: &watch::Receiver<Phase>,
    ) -> Self {
        let (client, config) = (client.clone(), config.clone());
        Self { process, client, config, recorder: recorder.clone(), phase: phase.clone() }
    }

    /// Retries until it has connected. Fails only if the workload ends first.
    async fn connect(&self) -> Result<Client> {
        loop {
            let security = self.config.security.clone();
            match Client::connect_with(self.client.clone(), security).await {
                Ok(client) => return Ok(client),
                Err(error) if self.is_at_least(Phase::Over) => return Err(error.into()),
                Err(_nobody_there) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    fn is_at_least(&self, phase: Phase) -> bool {
        *self.phase.borrow() >= phase
    }

    fn partitions(&self) -> std::ops::Range<PartitionIndex> {
        0..self.config.partitions
    }
}

fn runtime() -> Result<Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}
