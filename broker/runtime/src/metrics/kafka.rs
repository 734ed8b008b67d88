//! Kafka requests by API and version: what clients really use.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use metrics::Counter;
use tidemark_protocol::kafka::{
    apis::{APIS, Api},
    streams,
};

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
        let of_streams = |_| (0..=streams::VERSION_MAX).map(|_| OnceLock::new()).collect();
        let requests = APIS.iter().map(versions).chain(streams::Api::ALL.iter().map(of_streams));
        Self { registry: Arc::clone(registry), requests: requests.collect() }
    }

    /// Counts a request, unless its version is not served.
    pub fn received(&self, api: &Api, version: i16) {
        let row = APIS.iter().position(|known| known.key == api.key);
        self.count(row.zip(usize::try_from(version - api.min).ok()), &api.key, version);
    }

    /// The APIs of Streams groups have the rows after those of [`APIS`].
    pub fn received_of_streams(&self, request: &streams::Request) {
        let row = streams::Api::ALL.iter().position(|known| *known == request.api);
        let place = row.map(|row| APIS.len() + row).zip(usize::try_from(request.version).ok());
        self.count(place, &request.api, request.version);
    }

    fn count(&self, place: Option<(usize, usize)>, api: &dyn fmt::Debug, version: i16) {
        let counter = place.and_then(|(row, column)| self.requests[row].get(column));
        let Some(counter) = counter else { return };
        let register = || {
            let labels = [&*format!("{api:?}"), &version.to_string()];
            self.registry.counter(&table::KAFKA_REQUESTS, &labels)
        };
        counter.get_or_init(register).increment(1);
    }
}
