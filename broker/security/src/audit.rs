//! The audit log of one node: it logs each event, and queues it for the audit topic.
//!
//! Recording never waits for the topic and never fails. `service/audit` describes the requests, and
//! stores and searches the events. See `docs/design/security.md`.

mod action;
pub mod format;
mod lines;
mod queue;

use std::{
    io,
    net::IpAddr,
    sync::{Mutex, MutexGuard, PoisonError},
};

use tidemark_controller::access::ANONYMOUS;
use tidemark_protocol::{
    NodeId, Offset,
    messages::{AuditActor, AuditEvent, AuditOutcome},
};
use tidemark_runtime::{clock::Clock, metrics::Metrics};
use tokio::sync::{Notify, watch};

pub use self::action::Action;
use self::queue::Queue;
use crate::access::{Caller, Identity};

/// The message of a log line, unless the event has its own.
const MESSAGE: &str = "audit event";

#[derive(Debug)]
pub struct AuditLog {
    node: NodeId,
    clock: Clock,
    metrics: Metrics,
    queue: Mutex<Queue>,
    /// Wakes the writer.
    pub recorded: Notify,
    pub progress: watch::Sender<Progress>,
}

/// How far the writer is.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The number of events that have left the queue.
    pub done: u64,
    /// The offset below which they are in the topic.
    pub stored_end: Offset,
    /// Why the last write has failed.
    pub problem: Option<String>,
}

impl AuditLog {
    /// `retention_bytes`: the size of the topic, if a writer will take the events.
    pub fn new(
        node: NodeId,
        retention_bytes: Option<u64>,
        clock: &Clock,
        metrics: &Metrics,
    ) -> Self {
        Self {
            node,
            clock: clock.clone(),
            metrics: metrics.clone(),
            queue: Mutex::new(Queue::new(
                node,
                clock.started_wall_ms(),
                retention_bytes.map(budget),
            )),
            recorded: Notify::new(),
            progress: watch::Sender::default(),
        }
    }

    pub fn record(&self, event: AuditEvent) {
        self.record_saying(event, None);
    }

    /// `message` is that of the log line. It must have users' text in quotes.
    pub fn record_saying(&self, event: AuditEvent, message: Option<&str>) {
        self.metrics.audit().recorded(event.outcome);
        let (now_ms, wall_ms) = (self.clock.monotonic_ms(), self.clock.wall_ms());
        self.change(message, |queue| queue.add(event, now_ms, wall_ms));
    }

    /// Records an authentication that has failed. `user`: the name that the client gave.
    pub fn login_failed(
        &self,
        user: Option<&str>,
        address: IpAddr,
        protocol: &str,
        mechanism: &str,
        reason: &str,
    ) {
        let (name, kind) = user.map_or((ANONYMOUS, "anonymous"), |name| (name, "unverified"));
        let actor = AuditActor::new(name, kind, Some(address), protocol);
        let mut event =
            AuditEvent::new(actor, Action::Login.name(), mechanism, AuditOutcome::Denied);
        event.reason = Some(reason.to_owned());
        self.record(event);
    }

    /// Records a TLS handshake that has failed, if the client's certificate was the cause.
    pub fn handshake_failed(&self, address: IpAddr, error: &io::Error) {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        let is_of_certificate = matches!(
            cause,
            Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented)
        );
        if is_of_certificate || error.kind() == io::ErrorKind::PermissionDenied {
            self.login_failed(None, address, "tls", "certificate", &error.to_string());
        }
    }

    /// Records a gap for a node that cannot know that it had events.
    pub fn note_lost_disk(&self, node: NodeId) {
        let reason =
            format!("node {node} has lost its disk, and may not have stored its last events");
        self.record(self.gap(&reason));
    }

    /// An event that stands for an unknown number of missing ones.
    pub fn gap(&self, reason: &str) -> AuditEvent {
        queue::gap(node_actor(self.node), reason)
    }

    /// Records the counts of repeats: those whose interval is over or, with `is_urgent`, all.
    pub fn summarize(&self, is_urgent: bool) {
        let now_ms = self.clock.monotonic_ms();
        self.change(None, |queue| queue.summarize(now_ms, is_urgent));
    }

    /// Queues the events that the last process could not store. It has logged them already.
    pub fn resume(&self, events: Vec<AuditEvent>) {
        self.change(None, |queue| {
            queue.resume(events);
            Vec::new()
        });
    }

    /// The oldest pending events, as many as fit into one batch.
    pub fn next_batch(&self) -> Vec<AuditEvent> {
        self.lock().next_batch()
    }

    /// Removes a batch from the queue. `stored_end`: where it ends in the topic, if it is there.
    pub fn complete(&self, count: usize, stored_end: Option<Offset>) {
        self.change(None, |queue| queue.remove(count));
        self.progress.send_modify(|progress| {
            progress.done += count as u64;
            progress.stored_end = stored_end.unwrap_or(progress.stored_end);
            progress.problem = None;
        });
    }

    /// The value of [`Progress::done`] at which everything recorded so far is stored or reported.
    pub fn target(&self) -> u64 {
        self.lock().target()
    }

    /// Empties the queue when the process ends.
    pub fn take_pending(&self) -> Vec<AuditEvent> {
        self.summarize(true);
        let mut pending = Vec::new();
        while let batch = self.next_batch()
            && !batch.is_empty()
        {
            self.complete(batch.len(), None);
            pending.extend(batch);
        }
        pending
    }

    /// Changes the queue, and logs the events that this yields.
    fn change(&self, message: Option<&str>, change: impl FnOnce(&mut Queue) -> Vec<AuditEvent>) {
        let events = {
            let mut queue = self.lock();
            let events = change(&mut queue);
            self.metrics.audit().queued(queue.pending(), queue.dropped());
            events
        };
        // Summaries of earlier events come first.
        let last = events.len().saturating_sub(1);
        for (at, event) in events.into_iter().enumerate() {
            let is_own = at == last && event.count == 1 && event.action != AuditEvent::GAP;
            lines::write(&event, message.filter(|_| is_own).unwrap_or(MESSAGE));
            self.recorded.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The bytes of events that one user may cause in an hour by one action on groups.
fn budget(retention_bytes: u64) -> usize {
    usize::try_from(retention_bytes / 512).unwrap_or(usize::MAX).max(64 << 10)
}

/// The sender of a request, as the audit log names it.
pub fn actor(caller: &Caller, protocol: &str) -> AuditActor {
    let named = |user: &str, kind| AuditActor::new(user, kind, Some(caller.peer_ip), protocol);
    match &caller.identity {
        Identity::Anonymous => named(ANONYMOUS, "anonymous"),
        Identity::User(name, _) => named(name, "user"),
        Identity::External(name) => named(name, "external"),
        Identity::Administrator => named("administrator", "administrator"),
        Identity::Node(node) => named(&node.to_string(), "node"),
    }
}

/// A node that acts by itself.
pub fn node_actor(node: NodeId) -> AuditActor {
    AuditActor::new(&node.to_string(), "node", None, "internal")
}
