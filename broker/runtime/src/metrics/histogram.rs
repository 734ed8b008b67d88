//! A histogram that counts each value in its bucket at once.
//!
//! The exporter's histograms keep each value with its time until a task sorts them. That costs 6 % of
//! a small produce request, which records five.

use std::{
    iter::repeat_with,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use metrics::IntoF64;
use metrics_exporter_prometheus::{LabelSet, formatting::write_metric_line};

#[derive(Debug)]
pub(super) struct Histogram {
    /// Upper bounds, inclusive and ascending.
    bounds: &'static [f64],
    /// For each bound the values above the bound before it, and then the values above all.
    counts: Box<[AtomicU64]>,
    /// The bits of a float.
    sum: AtomicU64,
}

impl Histogram {
    pub(super) fn new(bounds: &'static [f64]) -> Self {
        let counts = repeat_with(AtomicU64::default).take(bounds.len() + 1).collect();
        Self { bounds, counts, sum: AtomicU64::new(0_f64.to_bits()) }
    }

    /// A duration is recorded in seconds.
    pub(super) fn record(&self, value: impl IntoF64) {
        let value = value.into_f64();
        self.counts[self.bounds.partition_point(|bound| *bound < value)].fetch_add(1, Relaxed);
        self.sum.update(Relaxed, Relaxed, |sum| (f64::from_bits(sum) + value).to_bits());
    }

    /// The number of values so far, and their sum.
    pub(super) fn total(&self) -> (u64, f64) {
        let count = self.counts.iter().map(|count| count.load(Relaxed)).sum();
        (count, f64::from_bits(self.sum.load(Relaxed)))
    }

    /// Writes the lines of one series. Each bucket is read once, so buckets and count agree while
    /// other threads record.
    pub(super) fn render(&self, text: &mut String, name: &str, labels: &LabelSet) {
        let bounds = self.bounds.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        let mut count = 0;
        for (bound, bucket) in bounds.zip(&self.counts) {
            count += bucket.load(Relaxed);
            write_metric_line(text, name, Some("bucket"), labels, Some(("le", bound)), count, None);
        }
        let sum = f64::from_bits(self.sum.load(Relaxed));
        write_metric_line::<&str, _>(text, name, Some("sum"), labels, None, sum, None);
        write_metric_line::<&str, _>(text, name, Some("count"), labels, None, count, None);
    }
}
