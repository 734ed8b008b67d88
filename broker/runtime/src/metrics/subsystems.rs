//! The metrics of the gateway, the audit log, the bucket, groups, logins and transactions.

use std::{fmt, sync::Arc, time::Duration};

use metrics::{Counter, Gauge};
use tidemark_protocol::messages::{AuditOutcome, RemovalReason};

use super::{registry::Registry, table};

/// Each request looks up its series, so a broker without any has none.
pub struct GatewayMetrics {
    registry: Arc<Registry>,
}

impl fmt::Debug for GatewayMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("GatewayMetrics").finish_non_exhaustive()
    }
}

impl GatewayMetrics {
    pub(super) fn new(registry: &Arc<Registry>) -> Self {
        Self { registry: Arc::clone(registry) }
    }

    pub fn responded(&self, api: &'static str, outcome: &'static str) {
        self.registry.counter(&table::API_REQUESTS, &[api, outcome]).increment(1);
    }
}

/// Audit events: how many were recorded, wait to be stored, and were dropped.
pub struct AuditMetrics {
    registry: Arc<Registry>,
    pending: Gauge,
    dropped: Counter,
}

impl fmt::Debug for AuditMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("AuditMetrics").finish_non_exhaustive()
    }
}

impl AuditMetrics {
    pub(super) fn new(registry: &Arc<Registry>) -> Self {
        for outcome in AuditOutcome::ALL {
            registry.counter(&table::AUDIT_EVENTS, &[outcome.name()]).increment(0);
        }
        Self {
            registry: Arc::clone(registry),
            pending: registry.gauge(&table::AUDIT_PENDING, &[]),
            dropped: registry.counter(&table::AUDIT_DROPPED, &[]),
        }
    }

    pub fn recorded(&self, outcome: AuditOutcome) {
        self.registry.counter(&table::AUDIT_EVENTS, &[outcome.name()]).increment(1);
    }

    /// `dropped`: since the process started.
    pub fn queued(&self, pending: usize, dropped: u64) {
        self.pending.set(u32::try_from(pending).unwrap_or(u32::MAX));
        self.dropped.absolute(dropped);
    }
}

/// Each event looks up its series, so a broker without a bucket has none.
pub struct BucketMetrics {
    registry: Arc<Registry>,
}

impl fmt::Debug for BucketMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("BucketMetrics").finish_non_exhaustive()
    }
}

impl BucketMetrics {
    pub(super) fn new(registry: &Arc<Registry>) -> Self {
        Self { registry: Arc::clone(registry) }
    }

    pub fn requested(&self, operation: &'static str, is_ok: bool, took: Duration) {
        let outcome = if is_ok { "ok" } else { "failed" };
        self.registry.counter(&table::BUCKET_REQUESTS, &[operation, outcome]).increment(1);
        self.registry.histogram(&table::BUCKET_REQUEST_SECONDS, &[operation]).record(took);
    }

    pub fn transferred(&self, direction: &'static str, bytes: usize) {
        self.registry.counter(&table::BUCKET_TRANSFERRED, &[direction]).increment(bytes as u64);
    }

    pub fn read(&self, bytes: usize) {
        self.registry.counter(&table::READ_BYTES, &["bucket"]).increment(bytes as u64);
    }

    pub fn repaired(&self, objects: u64) {
        self.registry.counter(&table::BUCKET_REPAIRED, &[]).increment(objects);
    }

    pub fn offloaded(&self, bytes: u64) {
        self.registry.counter(&table::BUCKET_OFFLOADED, &[]).increment(bytes);
    }
}

/// The reasons, in the order of their counters.
const REASONS: [(RemovalReason, &str); 6] = [
    (RemovalReason::Left, "left"),
    (RemovalReason::MissedProcessingDeadline, "missed_processing_deadline"),
    (RemovalReason::SessionTimedOut, "session_timed_out"),
    (RemovalReason::MissedRebalanceDeadline, "missed_rebalance_deadline"),
    (RemovalReason::Kicked, "kicked"),
    (RemovalReason::Replaced, "replaced"),
];

/// Handles of the metrics on groups.
pub struct GroupMetrics {
    commits: Counter,
    removals: [Counter; REASONS.len()],
}

impl fmt::Debug for GroupMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("GroupMetrics").finish_non_exhaustive()
    }
}

impl GroupMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let removed = |(_, label)| registry.counter(&table::GROUP_REMOVALS, &[label]);
        Self {
            commits: registry.counter(&table::GROUP_COMMITS, &[]),
            removals: REASONS.map(removed),
        }
    }

    /// Counts offsets that were committed.
    pub fn committed(&self, offsets: u64) {
        self.commits.increment(offsets);
    }

    /// Counts a member that left or was removed.
    pub fn removed(&self, reason: RemovalReason) {
        let at = REASONS.iter().position(|(known, _)| *known == reason);
        self.removals[at.expect("the list has every reason")].increment(1);
    }
}

/// Counts logins. They are rare beside requests, so each looks up its series.
pub struct LoginMetrics {
    registry: Arc<Registry>,
}

impl fmt::Debug for LoginMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("LoginMetrics").finish_non_exhaustive()
    }
}

impl LoginMetrics {
    pub(super) fn new(registry: &Arc<Registry>) -> Self {
        Self { registry: Arc::clone(registry) }
    }

    /// Begins the series of a mechanism, so that the first refusal is seen as a rise.
    pub fn begin(&self, mechanism: &'static str) {
        for outcome in ["accepted", "refused"] {
            self.registry.counter(&table::LOGINS, &[mechanism, outcome]).increment(0);
        }
    }

    /// Counts a login that was accepted or refused. `mechanism`: one of few.
    pub fn ended(&self, mechanism: &'static str, is_accepted: bool) {
        let outcome = if is_accepted { "accepted" } else { "refused" };
        self.registry.counter(&table::LOGINS, &[mechanism, outcome]).increment(1);
    }
}

/// How a transaction ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionEnd {
    /// Committed by its producer.
    Committed,
    /// Aborted by its producer.
    Aborted,
    TimedOut,
    /// Aborted by an operator.
    Operator,
    /// Aborted because another process began under its id.
    Fenced,
}

impl TransactionEnd {
    const ALL: [Self; 5] =
        [Self::Committed, Self::Aborted, Self::TimedOut, Self::Operator, Self::Fenced];

    /// The label's value.
    const fn name(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::TimedOut => "timed_out",
            Self::Operator => "operator",
            Self::Fenced => "fenced",
        }
    }
}

/// Handles of the metrics on transactional and idempotent producers.
pub struct TransactionMetrics {
    ends: [Counter; TransactionEnd::ALL.len()],
    repeated: Counter,
}

impl fmt::Debug for TransactionMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("TransactionMetrics").finish_non_exhaustive()
    }
}

impl TransactionMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let end = |end: TransactionEnd| registry.counter(&table::TRANSACTIONS_ENDED, &[end.name()]);
        Self {
            ends: TransactionEnd::ALL.map(end),
            repeated: registry.counter(&table::BATCHES_REPEATED, &[]),
        }
    }

    /// Counts a transaction whose outcome was decided.
    pub fn ended(&self, end: TransactionEnd) {
        self.ends[end as usize].increment(1);
    }

    /// Counts repeated batches, which were answered with the offsets of the first copy.
    pub fn repeated(&self, batches: u64) {
        self.repeated.increment(batches);
    }
}
