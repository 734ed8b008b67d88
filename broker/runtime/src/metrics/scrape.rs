//! One scrape: series whose values are kept elsewhere, read when a scrape asks.
//!
//! Log sizes, offsets, free space and topic counters are not kept in the exporter. Each scrape
//! fills an empty registry from its sources, renders it and throws it away. So a deleted topic
//! leaves no series behind, and the data path pays nothing.

use super::{registry::Registry, table::Metric};

/// What a scrape asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrapeDetail {
    /// Whether to include series per partition. There may be a hundred thousand of them.
    pub partitions: bool,
}

/// A part of the broker with values for a scrape.
pub trait ScrapeSource: Send + Sync {
    /// Adds the current values. Called on a blocking thread; must not wait.
    fn scrape(&self, scrape: &Scrape);

    /// The groups that are coordinated here, with their unread records.
    fn group_lags(&self) -> Vec<(String, u64)> {
        Vec::new()
    }
}

/// Receives the values of the sources.
#[derive(Debug)]
pub struct Scrape {
    registry: Registry,
    detail: ScrapeDetail,
}

impl Scrape {
    pub(super) fn new(detail: ScrapeDetail) -> Self {
        Self { registry: Registry::new(), detail }
    }

    /// Whether the scrape asks for series per partition.
    pub fn wants_partitions(&self) -> bool {
        self.detail.partitions
    }

    /// Sets a gauge. `labels` are values, in the order of the metric's label names.
    pub fn gauge(&self, metric: &Metric, labels: &[&str], value: u64) {
        #[expect(clippy::cast_precision_loss, reason = "a gauge is a float; exact below 2^53")]
        self.gauge_f64(metric, labels, value as f64);
    }

    /// Sets a gauge that is not a whole number.
    pub fn gauge_f64(&self, metric: &Metric, labels: &[&str], value: f64) {
        self.registry.gauge(metric, labels).set(value);
    }

    /// Sets a counter whose count is kept elsewhere.
    pub fn counter(&self, metric: &Metric, labels: &[&str], value: u64) {
        self.registry.counter(metric, labels).absolute(value);
    }

    pub(super) fn render(&self) -> String {
        self.registry.render()
    }
}
