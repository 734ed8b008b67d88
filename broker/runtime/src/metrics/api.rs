//! Requests over HTTP on the data port.

use std::{fmt, sync::Arc};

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
