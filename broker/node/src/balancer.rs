//! The task that runs the continuous balancer while this node is the active controller. It collects the
//! brokers' reports, submits each round, and logs the moves. [`Balancer`] makes the decisions.

pub mod reports;
mod status;

use std::{sync::Arc, time::Duration};

use tidemark_controller::{
    Image, Submission,
    balancing::{Balancer, ChangeBalancing, Measurement, Move, Outcome, Pause, State},
    plan::Step,
};
use tidemark_protocol::{
    Failure, TimestampMs,
    messages::{AuditChange, AuditEvent, AuditOutcome, BrokerUsage},
};
use tidemark_runtime::tasks::Shutdown;
use tidemark_security::audit::{Action, AuditLog, node_actor};
use tokio::time::timeout;

pub use self::status::BalancerStatus;
use crate::Node;

/// Longest wait for the controller to commit a round.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until `shutdown`.
pub async fn run(
    node: Arc<Node>,
    status: Arc<BalancerStatus>,
    audit_log: Arc<AuditLog>,
    shutdown: Shutdown,
) {
    let mut controller = node.control.leader_changes();
    let watching = async {
        while controller.wait_for(|leader| *leader == Some(node.id)).await.is_ok() {
            let logged_ms = node.image().balancing().round_ms();
            let mut task = Task { node: &node, status: &status, audit_log: &audit_log, logged_ms };
            tokio::select! {
                biased;
                _ = async { controller.wait_for(|it| *it != Some(node.id)).await.is_ok() } => {}
                () = task.run() => return,
            }
            status.set(None);
        }
    };
    shutdown.or_stop(watching).await;
}

/// Submits a change, and waits until this node's metadata has it.
pub async fn submit(node: &Node, change: ChangeBalancing, wait: Duration) -> Result<(), Failure> {
    let submission = Submission::ChangeBalancing(change.clone());
    let is_done = |image: &Image| image.has_balancing_change(&change) == Ok(true);
    node.control.submit_until(&submission, node.images.clone(), is_done, wait).await
}

/// One term as the active controller.
struct Task<'a> {
    node: &'a Node,
    status: &'a BalancerStatus,
    audit_log: &'a AuditLog,
    /// The time of the latest round whose moves have been logged.
    logged_ms: TimestampMs,
}

impl Task<'_> {
    /// Returns only when the node stops.
    async fn run(&mut self) {
        let (mut images, mut balancer) = (self.node.images.clone(), None);
        loop {
            let image = Arc::clone(&images.borrow_and_update());
            self.log_moves(&image);
            let (settings, round_ms) = (image.balancing().settings(), image.balancing().round_ms());
            // The moves that were running when it was switched off are supervised to their end.
            if settings.is_enabled || image.running_moves().next().is_some() {
                balancer = self.round(balancer.unwrap_or_default(), Arc::clone(&image)).await;
                let changed = images.wait_for(|next| next.balancing().settings() != settings);
                drop(timeout(Duration::from_millis(settings.interval_ms), changed).await);
                continue;
            }
            balancer = None;
            self.show(State::Off, Vec::new());
            drop(image);
            let is_needed = |next: &Arc<Image>| {
                next.balancing().settings().is_enabled || next.balancing().round_ms() != round_ms
            };
            if images.wait_for(is_needed).await.is_err() {
                return;
            }
        }
    }

    /// Returns the balancer, unless its step has failed.
    async fn round(&mut self, mut balancer: Balancer, image: Arc<Image>) -> Option<Balancer> {
        let (node, requested_ms) = (self.node, self.node.clock.monotonic_ms());
        let (reports, failures) = reports::collect(node, &image, true).await;
        for (broker, failure) in failures {
            tracing::debug!(broker, %failure, "no load report");
        }
        let (now_ms, wall_ms) = (node.clock.monotonic_ms(), node.clock.wall_ms());
        let step = move || {
            let (image, reports) = (&*image, &reports);
            let outcome =
                balancer.step(Measurement { image, reports, requested_ms, now_ms, wall_ms });
            (balancer, outcome)
        };
        let (balancer, outcome) = node.tasks.blocking().run("balancer", step).await?;
        let Outcome { state, round, brokers, .. } = outcome;
        self.show(state, brokers);
        if let Some(round) = round {
            if let Err(failure) = submit(node, ChangeBalancing::Round(round), COMMIT_TIMEOUT).await
            {
                tracing::warn!(%failure, "the balancer cannot commit its moves; retrying");
            }
            self.log_moves(&node.image());
        }
        Some(balancer)
    }

    /// Publishes the state, and logs it if it is of another kind than the last.
    fn show(&self, state: State, brokers: Vec<BrokerUsage>) {
        let kind = |state: &State| match state {
            State::Paused(pause) => Pause::name(*pause),
            other => other.name(),
        };
        let (now, line) = (kind(&state), format!("the balancer is {}: {state}", state.name()));
        if kind(&self.status.set(Some((state, brokers))).unwrap_or_default()) != now {
            tracing::info!("{line}");
        }
    }

    /// Records what the rounds since the last call have begun and cancelled. An audit event is a line
    /// in the log too.
    fn log_moves(&mut self, image: &Image) {
        let since_ms = self.logged_ms;
        if image.balancing().round_ms() <= since_ms {
            return;
        }
        self.logged_ms = image.balancing().round_ms();
        for one in image.balancing().moves() {
            if one.begun_ms > since_ms {
                self.status.count_begun(one.step.goal);
                self.record(image, one, one.step.to.to_string(), one.step.to_string());
            }
            if let Some((_, cause)) = one.cancelled.filter(|(at_ms, _)| *at_ms > since_ms) {
                self.status.count_cancelled();
                self.record(image, one, "cancelled".to_owned(), cause.to_string());
            }
        }
    }

    fn record(&self, image: &Image, one: &Move, new: String, reason: String) {
        let Step { partition, kind, from, .. } = one.step;
        let Some(topic) = image.topic_by_id(partition.topic_id) else { return };
        let (actor, action) = (node_actor(self.node.id), Action::PartitionBalance.name());
        let mut event = AuditEvent::new(actor, action, &topic.name, AuditOutcome::Success);
        let name = format!("{}/{} {}", topic.name, partition.partition, kind.name());
        event.changes.push(AuditChange::new(name, Some(from.to_string()), Some(new)));
        event.reason = Some(reason);
        self.audit_log.record(event);
    }
}
