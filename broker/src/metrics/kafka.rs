//! Kafka requests by API and version: what clients really use.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use metrics::Counter;
use tidemark_protocol::kafka::apis::{APIS, Api};

use super::{registry::Registry, table};

/// One counter for each version of each API, registered by its first request.
pub struct KafkaMetrics {
    registry: Arc<Registry>,
    requests: Vec<Vec<OnceLock<Counter>>>,
}

impl fmt::Debug for KafkaMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("KafkaMetrics").finish_non_exhaustive()
    }
}

impl KafkaMetrics {
    pub(super) fn new(registry: &Arc<Registry>) -> Self {
        let versions = |api: &Api| (api.min..=api.max).map(|_| OnceLock::new()).collect();
        Self { registry: Arc::clone(registry), requests: APIS.iter().map(versions).collect() }
    }

    /// Counts a request, unless its version is not served.
    pub fn received(&self, api: &Api, version: i16) {
        let row = APIS.iter().position(|known| known.key == api.key);
        let column = usize::try_from(version - api.min).ok();
        let counter = row.zip(column).and_then(|(row, column)| self.requests[row].get(column));
        let Some(counter) = counter else { return };
        let register = || {
            let labels = [&*format!("{:?}", api.key), &version.to_string()];
            self.registry.counter(&table::KAFKA_REQUESTS, &labels)
        };
        counter.get_or_init(register).increment(1);
    }
}
