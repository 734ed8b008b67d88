//! Authentication attempts by mechanism and outcome.

use std::{fmt, sync::Arc};

use super::{registry::Registry, table};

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
