//! Benchmark reports, in human-readable form and as JSON.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;
use tidemark_client::Compression;

use super::BenchTopic;
use crate::{
    commands::produce::Tuning,
    format::{
        output::{Page, Report, Rows, Tone},
        quantity,
    },
};

/// Longest latency that is recorded; longer ones count as this.
const LATENCY_MAX: Duration = Duration::from_mins(10);

/// An empty histogram of microseconds, exact to three digits.
pub(super) fn histogram() -> Histogram<u64> {
    let highest = u64::try_from(LATENCY_MAX.as_micros()).expect("ten minutes");
    Histogram::new_with_bounds(1, highest, 3).expect("the bounds are constants")
}

pub(super) fn record(histogram: &mut Histogram<u64>, latency: Duration) {
    histogram.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
}

/// The result of one run.
#[derive(Debug, Serialize)]
pub(super) struct BenchReport {
    benchmark: &'static str,
    topic: String,
    partitions: u32,
    record_bytes: u64,
    records: u64,
    /// Bytes of values.
    bytes: u64,
    elapsed_seconds: f64,
    records_per_second: f64,
    /// Millions of bytes, not MiB.
    megabytes_per_second: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    load: Option<LoadReport>,
    /// `null`: none was measured.
    latency: Option<Latency>,
}

/// Settings of the producers.
#[derive(Debug, Serialize)]
pub(super) struct LoadReport {
    pub(super) producers: u32,
    /// `null`: as fast as possible.
    pub(super) rate: Option<f64>,
    acks: String,
    durability: String,
    compression: String,
    batch_bytes: u64,
    linger_ms: u64,
}

/// From where to where latency is measured.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) enum LatencyOf {
    #[serde(rename = "from due to consumed")]
    DueToConsumed,
    #[serde(rename = "from due or sent to acknowledged")]
    DueOrSentToAcknowledged,
}

impl LatencyOf {
    fn text(self) -> &'static str {
        match self {
            Self::DueToConsumed => "from scheduled send until consumed",
            Self::DueOrSentToAcknowledged => {
                "from scheduled send (without --rate: actual send) until acknowledged"
            }
        }
    }
}

/// In milliseconds.
#[derive(Debug, Serialize)]
struct Latency {
    of: LatencyOf,
    samples: u64,
    mean_ms: f64,
    p50_ms: f64,
    p90_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    max_ms: f64,
}

impl LoadReport {
    pub(super) fn new(producers: u32, rate: Option<f64>, tuning: &Tuning) -> Self {
        let compression: Compression = tuning.compression;
        Self {
            producers,
            rate,
            acks: format!("{:?}", tuning.acks).to_lowercase(),
            durability: format!("{:?}", tuning.durability).to_lowercase(),
            compression: compression.to_string(),
            batch_bytes: tuning.batch_bytes,
            linger_ms: u64::try_from(tuning.linger.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

impl Latency {
    #[expect(clippy::cast_precision_loss, reason = "microseconds up to ten minutes")]
    fn new(of: LatencyOf, histogram: &Histogram<u64>) -> Self {
        let ms = |micros: u64| micros as f64 / 1_000.0;
        let at = |quantile| ms(histogram.value_at_quantile(quantile));
        Self {
            of,
            samples: histogram.len(),
            mean_ms: histogram.mean().round() / 1_000.0,
            p50_ms: at(0.5),
            p90_ms: at(0.9),
            p99_ms: at(0.99),
            p999_ms: at(0.999),
            max_ms: ms(histogram.max()),
        }
    }
}

impl BenchReport {
    pub(super) fn new(
        benchmark: &'static str,
        topic: &BenchTopic,
        records: u64,
        bytes: u64,
        elapsed: Duration,
    ) -> Self {
        Self {
            benchmark,
            topic: topic.name.clone(),
            partitions: topic.partitions,
            record_bytes: bytes / records.max(1),
            records,
            bytes,
            elapsed_seconds: elapsed.as_secs_f64(),
            records_per_second: quantity::per_second(records, elapsed),
            megabytes_per_second: quantity::per_second(bytes, elapsed) / 1e6,
            load: None,
            latency: None,
        }
    }

    pub(super) fn with_load(self, load: LoadReport) -> Self {
        Self { load: Some(load), ..self }
    }

    pub(super) fn with_latency(self, of: LatencyOf, histogram: &Histogram<u64>) -> Self {
        let latency = (!histogram.is_empty()).then(|| Latency::new(of, histogram));
        Self { latency, ..self }
    }
}

impl Report for BenchReport {
    const SCHEMA: &'static str = "tidemark/bench/1";

    fn page(&self, page: &mut Page) {
        page.line(
            &format!(
                "{}: {} of {} in {}, {}",
                self.benchmark,
                quantity::counted(self.records, "record"),
                quantity::bytes(self.record_bytes),
                quantity::duration(Duration::from_secs_f64(self.elapsed_seconds)),
                quantity::counted(self.partitions.into(), "partition"),
            ),
            Tone::Plain,
        );
        let throughput = format!(
            "{} records/s, {:.1} MB/s",
            quantity::rate(self.records_per_second),
            self.megabytes_per_second
        );
        page.fields(&[("throughput", throughput)]);
        let Some(latency) = &self.latency else { return };
        page.fields(&[("latency", latency.of.text().to_owned())]);
        let mut rows = Rows::new(&[">P50", ">P90", ">P99", ">P99.9", ">MAX", ">SAMPLES"]);
        let times =
            [latency.p50_ms, latency.p90_ms, latency.p99_ms, latency.p999_ms, latency.max_ms];
        let mut row: Vec<String> = times.iter().map(|ms| format!("{ms:.3} ms")).collect();
        row.push(quantity::count(latency.samples));
        rows.push(row);
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        vec![self.topic.clone()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic() -> BenchTopic {
        BenchTopic { name: "bench-1".to_owned(), partitions: 2, created: true }
    }

    #[test]
    fn a_report_has_rates_and_percentiles_in_milliseconds() {
        let mut latency = histogram();
        for millis in 1..=1000 {
            record(&mut latency, Duration::from_millis(millis));
        }
        let report =
            BenchReport::new("produce", &topic(), 1_000, 2_000_000, Duration::from_secs(2))
                .with_latency(LatencyOf::DueToConsumed, &latency);
        assert!((report.records_per_second - 500.0).abs() < 1e-6);
        assert!((report.megabytes_per_second - 1.0).abs() < 1e-6);
        assert_eq!(report.record_bytes, 2_000);
        let latency = report.latency.expect("latency was measured");
        assert!((latency.p50_ms - 500.0).abs() < 1.0, "{}", latency.p50_ms);
        assert!((latency.p99_ms - 990.0).abs() < 1.0, "{}", latency.p99_ms);
        assert!((latency.max_ms - 1_000.0).abs() < 1.0, "{}", latency.max_ms);
    }

    #[test]
    fn without_samples_there_is_no_latency_and_long_ones_are_limited() {
        let report = BenchReport::new("consume", &topic(), 0, 0, Duration::ZERO)
            .with_latency(LatencyOf::DueToConsumed, &histogram());
        assert!(report.latency.is_none());
        let mut latency = histogram();
        record(&mut latency, Duration::from_hours(5));
        assert_eq!(latency.len(), 1);
    }
}
