//! Runs a program's handler on the records of a group.
//!
//! One task drives a [`GroupConsumer`](crate::GroupConsumer) ([`session`]) and one future for each partition ([`lane`]), and
//! a [`committer`] stores what they have finished.
//!
//! Invariants:
//! 1. A committed offset is at most that of the partition's first record that has not succeeded or been given up.
//! 2. A record's outputs are written before its offset is committed, or in one transaction with it.
//! 3. In one member, a partition has at most one running handler, and records start in the order of their offsets.
//! 4. A record is given up only after all its attempts, and only if the program has asked for that.

mod committer;
mod error;
mod handler;
mod lane;
mod outputs;
mod session;

use std::{pin::pin, sync::Arc, time::Duration};

use tokio_util::sync::CancellationToken;

pub use self::error::RunError;
use self::{
    committer::Committer,
    handler::{Handler, Policy, Refused},
    session::Session,
};
use crate::{
    BoxError, Format, GroupConfig, ProducerRecord, Record, Topic, telemetry::HandlerMetrics,
};

const ATTEMPTS: u32 = 8;
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// A consumer group that processes a [`Topic`]. Made by [`Topic::group`].
///
/// The processes that run the same group share its partitions. Each works on its partitions concurrently, and on the
/// records of one partition in order. It rides out failures of brokers, rebalances and rotated credentials.
///
/// All handlers run in the calling task, so they can borrow. Move work that blocks to
/// [`spawn_blocking`](tokio::task::spawn_blocking).
#[derive(Debug)]
#[must_use = "a group does nothing until it runs"]
pub struct Group<F> {
    topic: Topic<F>,
    config: GroupConfig,
    attempts: u32,
    on_failure: OnFailure,
}

/// What becomes of a record for which every attempt to decode and handle it has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnFailure {
    /// The run ends with [`RunError::Record`], and the next one begins at that record.
    #[default]
    Stop,
    /// The record is logged and skipped.
    Skip,
    /// The record is copied to this topic, with headers that name its origin and the error, and then skipped.
    DeadLetter(Arc<str>),
}

/// How often the outputs of a record may be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guarantee {
    AtLeastOnce,
    ExactlyOnce,
}

impl<F: Format> Group<F> {
    pub(crate) fn new(topic: Topic<F>, config: GroupConfig) -> Self {
        let config = GroupConfig { auto_commit: Some(COMMIT_INTERVAL), ..config };
        Self { topic, config, attempts: ATTEMPTS, on_failure: OnFailure::default() }
    }

    /// How often a record is tried. The pauses double from 0.1 s to 5 s. Default: 8, which takes about 12 s.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts;
        self
    }

    /// Default: [`OnFailure::Stop`].
    pub fn on_failure(mut self, on_failure: OnFailure) -> Self {
        self.on_failure = on_failure;
        self
    }

    /// Changes the settings of the member. Here `auto_commit` is how often [`Self::run`] commits, by default every second, and
    /// an attempt that takes longer than `max_poll_interval` is cancelled, and has failed.
    pub fn configure(mut self, change: impl FnOnce(&mut GroupConfig)) -> Self {
        change(&mut self.config);
        self
    }

    /// Calls `handler` at least once for each record, and commits the records for which it has returned `Ok`.
    ///
    /// When `stop` completes, the running handlers finish, their records are committed, and the member leaves the group. If the
    /// future is dropped instead, or the process is killed, the records since the last commit are processed again.
    ///
    /// # Errors
    /// A record has failed for good, records were deleted before the group read them, the topic is missing, or the cluster
    /// refuses something. An unreachable cluster is logged and waited for.
    pub async fn run(
        self,
        stop: impl Future,
        handler: impl AsyncFn(Record<F::Value>) -> Result<(), BoxError>,
    ) -> Result<(), RunError> {
        self.drive(stop, handler, |()| Vec::new(), Guarantee::AtLeastOnce).await
    }

    /// Like [`Self::run`], but writes the records that `handler` returns, each exactly once: they are committed in one
    /// transaction with the offset of their input, about every 100 ms. The handler itself may run again for a record, so it should
    /// have no other effects.
    ///
    /// The transactional id is the group's name, a hyphen, and the member's `instance` or a random suffix.
    pub async fn transform<Outputs: IntoIterator<Item = ProducerRecord>>(
        self,
        stop: impl Future,
        handler: impl AsyncFn(Record<F::Value>) -> Result<Outputs, BoxError>,
    ) -> Result<(), RunError> {
        self.drive(stop, handler, Vec::from_iter, Guarantee::ExactlyOnce).await
    }

    async fn drive<T>(
        self,
        stop: impl Future,
        call: impl AsyncFn(Record<F::Value>) -> Result<T, BoxError>,
        collect: fn(T) -> Vec<ProducerRecord>,
        guarantee: Guarantee,
    ) -> Result<(), RunError> {
        let Self { topic, config, attempts, on_failure } = self;
        let policy = Policy { attempts, timeout: config.max_poll_interval, on_failure };
        let metrics = HandlerMetrics::of(&config.group);
        let handler = Handler {
            topic,
            group: config.group.clone(),
            call,
            collect,
            policy,
            metrics,
            refused: Refused::default(),
        };
        let stopping = CancellationToken::new();
        let mut running = Box::pin(run_sessions(&handler, &config, guarantee, &stopping));
        tokio::select! {
            biased;
            _ = pin!(stop) => stopping.cancel(),
            outcome = &mut running => return outcome,
        }
        running.await
    }
}

/// After a failure that may pass, a new session begins at the committed offsets, as a restarted process would.
async fn run_sessions<F: Format, T>(
    handler: &Handler<F, impl AsyncFn(Record<F::Value>) -> Result<T, BoxError>, T>,
    config: &GroupConfig,
    guarantee: Guarantee,
    stopping: &CancellationToken,
) -> Result<(), RunError> {
    let client = &handler.topic.client;
    let name =
        config.instance.clone().unwrap_or_else(|| format!("{:016x}", crate::tasks::random_u64()));
    let id = format!("{}-{name}", config.group);
    let mut backoff = client.cluster.backoff();
    let mut if_stopped = Ok(());
    loop {
        let opening = Committer::open(client, config, guarantee, &id);
        let Some(committer) = stopping.run_until_cancelled(opening).await else {
            return if_stopped;
        };
        let outcome = match committer {
            Ok(committer) => {
                // Only a session that has failed is followed by another.
                if_stopped = Err(RunError::Unconfirmed);
                Session::new(client, config, committer).run(handler, stopping).await
            }
            Err(error) => Err(error),
        };
        match outcome {
            Err(error) if error.is_retriable() && !stopping.is_cancelled() => {
                tracing::warn!(group = config.group, %error, "starting again at the committed offsets");
                // The next session gives up the input of a refused output, so it has nothing to wait for.
                if !matches!(error, RunError::Output(_)) {
                    tokio::time::sleep(backoff.after_failure()).await;
                }
            }
            outcome => return outcome,
        }
    }
}

/// Completes at SIGINT or SIGTERM, or on Windows at Ctrl-C. Once it is polled, these no longer end the process by themselves.
///
/// # Panics
/// If the signal handlers cannot be installed.
pub async fn shutdown_signal() {
    const INSTALLED: &str = "signal handlers can be installed";
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut terminate = signal(SignalKind::terminate()).expect(INSTALLED);
        let mut interrupt = signal(SignalKind::interrupt()).expect(INSTALLED);
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
    #[cfg(not(unix))]
    tokio::signal::ctrl_c().await.expect(INSTALLED);
}
