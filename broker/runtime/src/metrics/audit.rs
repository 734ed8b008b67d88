//! Audit events: how many were recorded, wait to be stored, and were dropped.

use std::{fmt, sync::Arc};

use metrics::{Counter, Gauge};
use tidemark_protocol::messages::AuditOutcome;

use super::{registry::Registry, table};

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
