//! Bytes between this broker and each rack.
//!
//! Clients choose the name of their rack, so a name becomes a label only if a broker has it too.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering},
    },
};

use super::{scrape::Scrape, table};

/// Most racks that have a label of their own.
const RACKS_MAX: usize = 256;
/// The label of all others.
const OTHER: &str = "other";

#[derive(Debug, Default)]
pub struct RackMetrics {
    by_rack: RwLock<BTreeMap<String, Arc<RackBytes>>>,
    other: Arc<RackBytes>,
}

/// The counters for one rack at the other end.
#[derive(Debug, Default)]
pub struct RackBytes {
    replicated: AtomicU64,
    consumed: AtomicU64,
}

impl RackBytes {
    /// Counts batches from a leader in the rack.
    pub fn replicated(&self, bytes: usize) {
        self.replicated.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts batches to a consumer in the rack.
    pub fn consumed(&self, bytes: usize) {
        self.consumed.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl RackMetrics {
    /// Takes a read lock, so call it once for a response or a stream. `has_broker` is asked only about a
    /// rack that has no label yet.
    pub fn of(&self, rack: &str, has_broker: impl FnOnce() -> bool) -> Arc<RackBytes> {
        let by_rack = self.by_rack.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(bytes) = by_rack.get(rack) {
            return Arc::clone(bytes);
        }
        let has_room = by_rack.len() < RACKS_MAX;
        drop(by_rack);
        if rack == OTHER || !has_room || !has_broker() {
            return Arc::clone(&self.other);
        }
        let mut by_rack = self.by_rack.write().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(by_rack.entry(rack.to_owned()).or_default())
    }

    /// `own` is the rack of this broker.
    pub fn scrape(&self, scrape: &Scrape, own: &str) {
        let by_rack = self.by_rack.read().unwrap_or_else(PoisonError::into_inner).clone();
        let labelled = by_rack.iter().map(|(rack, bytes)| (rack.as_str(), bytes));
        for (rack, bytes) in labelled.chain([(OTHER, &self.other)]) {
            let series = [
                (["replication", rack, own], &bytes.replicated),
                (["consume", own, rack], &bytes.consumed),
            ];
            for (labels, counter) in series {
                if let count @ 1.. = counter.load(Ordering::Relaxed) {
                    scrape.counter(&table::RACK_TRAFFIC, &labels, count);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::ScrapeDetail;

    #[test]
    fn only_the_racks_of_brokers_become_labels() {
        let metrics = RackMetrics::default();
        metrics.of("b", || true).replicated(7);
        metrics.of("b", || unreachable!("it has a label")).consumed(5);
        for number in 0..1_000 {
            metrics.of(&format!("client-{number}"), || false).consumed(1);
        }
        let scrape = Scrape::new(ScrapeDetail::default());
        metrics.scrape(&scrape, "a");
        let text = scrape.render();
        let series =
            text.lines().filter_map(|it| it.strip_prefix("tidemark_rack_traffic_bytes_total"));
        let mut series: Vec<_> = series.collect();
        series.sort_unstable();
        let expected = [
            r#"{traffic="consume",source_rack="a",destination_rack="b"} 5"#,
            r#"{traffic="consume",source_rack="a",destination_rack="other"} 1000"#,
            r#"{traffic="replication",source_rack="b",destination_rack="a"} 7"#,
        ];
        assert_eq!(series, expected);
    }
}
