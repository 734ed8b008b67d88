//! Registers the series of the metrics in [`table`](super::table), and renders them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use indexmap::IndexMap;
use metrics::{Counter, Gauge, Key, Label, Level, Metadata, Recorder};
use metrics_exporter_prometheus::{
    LabelSet, PrometheusBuilder, PrometheusRecorder,
    formatting::{write_help_line, write_type_line},
};

use super::{
    histogram::Histogram,
    table::{Kind, METRICS, Metric},
};

const METADATA: Metadata<'static> = Metadata::new("tidemark", Level::INFO, None);

/// Histograms by their metric's name and help, and then by their labels.
type Histograms = BTreeMap<(&'static str, &'static str), BTreeMap<Key, Arc<Histogram>>>;

/// The same metric and labels give a handle of the same series. Labels are values, in the order of
/// the metric's label names.
#[derive(Debug)]
pub(super) struct Registry {
    recorder: PrometheusRecorder,
    histograms: Mutex<Histograms>,
}

impl Registry {
    pub(super) fn new() -> Self {
        let recorder = PrometheusBuilder::new().build_recorder();
        for metric in METRICS {
            let (name, help) = (metric.name.into(), metric.help.into());
            match metric.kind {
                Kind::Counter => recorder.describe_counter(name, None, help),
                Kind::Gauge => recorder.describe_gauge(name, None, help),
                Kind::Histogram(_) => {}
            }
        }
        Self { recorder, histograms: Mutex::default() }
    }

    pub(super) fn counter(&self, metric: &Metric, labels: &[&str]) -> Counter {
        assert_eq!(metric.kind, Kind::Counter, "{} is not a counter", metric.name);
        self.recorder.register_counter(&key(metric, labels), &METADATA)
    }

    pub(super) fn gauge(&self, metric: &Metric, labels: &[&str]) -> Gauge {
        assert_eq!(metric.kind, Kind::Gauge, "{} is not a gauge", metric.name);
        self.recorder.register_gauge(&key(metric, labels), &METADATA)
    }

    pub(super) fn histogram(&self, metric: &Metric, labels: &[&str]) -> Arc<Histogram> {
        let Kind::Histogram(bounds) = metric.kind else {
            panic!("{} is not a histogram", metric.name)
        };
        let mut histograms = self.histograms();
        let series = histograms.entry((metric.name, metric.help)).or_default();
        Arc::clone(
            series.entry(key(metric, labels)).or_insert_with(|| Histogram::new(bounds).into()),
        )
    }

    /// Prometheus' text format, with an empty line behind each family.
    pub(super) fn render(&self) -> String {
        let mut text = self.recorder.handle().render();
        for ((name, help), series) in self.histograms().iter() {
            write_help_line(&mut text, name, None, None, help);
            write_type_line(&mut text, name, None, None, "histogram");
            for (key, histogram) in series {
                let labels = LabelSet::from_key_and_global(key, &IndexMap::new());
                histogram.render(&mut text, name, &labels);
            }
            text.push('\n');
        }
        text
    }

    fn histograms(&self) -> MutexGuard<'_, Histograms> {
        self.histograms.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn key(metric: &Metric, values: &[&str]) -> Key {
    assert_eq!(metric.labels.len(), values.len(), "{} takes {:?}", metric.name, metric.labels);
    let pairs = metric.labels.iter().zip(values);
    // The exporter takes a backslash before another, or before a quote, for an existing escape, so
    // different values would share a series. It passes doubled backslashes on unchanged.
    let labels = pairs
        .map(|(name, value)| Label::new(*name, value.replace('\\', r"\\")))
        .collect::<Vec<_>>();
    Key::from_parts(metric.name, labels)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::table::THROTTLE_SECONDS;

    #[test]
    fn backslashes_in_label_values_are_escaped_exactly_once() {
        let metric = METRICS.iter().find(|it| it.kind == Kind::Gauge && it.labels == ["group"]);
        for (value, escaped) in [
            (r"CORP\app", r"CORP\\app"),
            (r"CORP\\app", r"CORP\\\\app"),
            (r#"a\"b"#, r#"a\\\"b"#),
            ("a\\\nb", r"a\\\nb"),
            (r"end\", r"end\\"),
        ] {
            let registry = Registry::new();
            registry.gauge(metric.unwrap(), &[value]).set(1);
            registry.histogram(&THROTTLE_SECONDS, &[value]).record(1.0);
            let text = registry.render();
            let mut series = text.lines().filter(|line| line.starts_with("tidemark_"));
            assert!(series.clone().count() > 2, "{text}");
            assert!(
                series.all(|line| line.contains(&format!("=\"{escaped}\""))),
                "{value}: {text}"
            );
        }
    }

    #[test]
    fn a_histogram_reads_as_one_of_the_exporter() {
        let Metric { name, help, kind: Kind::Histogram(bounds), .. } = THROTTLE_SECONDS else {
            unreachable!("it is a histogram")
        };
        let exporter = PrometheusBuilder::new().set_buckets(bounds).unwrap().build_recorder();
        exporter.describe_histogram(name.into(), None, help.into());
        let (registry, labels) = (Registry::new(), ["a \"label\""]);
        let theirs = exporter.register_histogram(&key(&THROTTLE_SECONDS, &labels), &METADATA);
        // Sums of these are exact in any order. Two are bounds.
        for value in [0.0, 0.125, 0.25, 0.25, 10.0, 64.0] {
            registry.histogram(&THROTTLE_SECONDS, &labels).record(value);
            theirs.record(value);
        }
        assert_eq!(registry.render(), exporter.handle().render());
        assert_eq!(registry.histogram(&THROTTLE_SECONDS, &labels).total(), (6, 74.625));
    }
}
