//! Requests to the bucket, and what is read from it or left to it.

use std::{fmt, sync::Arc, time::Duration};

use super::{registry::Registry, table};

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
