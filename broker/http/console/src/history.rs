//! Traffic over the last hour: the serving broker's samples, and the chart of the whole cluster.

use std::collections::VecDeque;

use axum::http::StatusCode;
use serde::Serialize;
use tidemark_protocol::messages::TrafficSample;
use tokio::time::Instant;

use crate::{
    failure::{Failure, Outcome, respond},
    samples::{Chart, POINTS_MAX, Samples, latest_at, millis, point_ages},
    session::Session,
};

const MINUTE_MS: u64 = 60_000;

/// The broker's counters since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Bytes of records written by producers.
    pub bytes_in: u64,
    pub records_in: u64,
    /// Bytes of records sent to consumers.
    pub bytes_out: u64,
    pub records_out: u64,
    /// Produce requests that were completed, and the microseconds that all of them took together.
    pub produces: u64,
    pub produces_us: u64,
}

/// One point of the curves. Rates are for a second.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
struct Point {
    bytes_in: f64,
    records_in: f64,
    bytes_out: f64,
    records_out: f64,
    /// Mean time of a produce request in milliseconds; `None`: there was none.
    produce_ms: Option<f64>,
}

impl Point {
    /// The sum of one sample from each broker.
    fn of(samples: &[&TrafficSample]) -> Self {
        let sum = |of: &dyn Fn(&TrafficSample) -> f64| {
            samples.iter().fold(0.0, |sum, sample| sum + of(sample))
        };
        let rate = |count: fn(&TrafficSample) -> u64| {
            sum(&|sample| as_f64(count(sample)) * 1e3 / as_f64(sample.duration_ms.max(1)))
        };
        let produces = sum(&|sample| as_f64(sample.produces));
        let produces_us = sum(&|sample| as_f64(sample.produces_us));
        Self {
            bytes_in: rate(|sample| sample.bytes_in),
            records_in: rate(|sample| sample.records_in),
            bytes_out: rate(|sample| sample.bytes_out),
            records_out: rate(|sample| sample.records_out),
            produce_ms: (produces > 0.0).then(|| produces_us / produces / 1e3),
        }
    }
}

/// The serving broker's samples and when each was taken, oldest first.
#[derive(Debug, Default)]
pub(crate) struct History {
    samples: VecDeque<Recorded>,
    last: Option<(Instant, Totals)>,
}

#[derive(Debug)]
struct Recorded {
    at: Instant,
    sample: TrafficSample,
}

impl History {
    pub(crate) fn record(&mut self, totals: Totals) {
        let now = Instant::now();
        let Some((at, before)) = self.last.replace((now, totals)) else { return };
        let mut sample = TrafficSample::default();
        sample.duration_ms = millis(now.duration_since(at));
        // Counters go back when a topic is deleted.
        sample.bytes_in = totals.bytes_in.saturating_sub(before.bytes_in);
        sample.records_in = totals.records_in.saturating_sub(before.records_in);
        sample.bytes_out = totals.bytes_out.saturating_sub(before.bytes_out);
        sample.records_out = totals.records_out.saturating_sub(before.records_out);
        sample.produces = totals.produces.saturating_sub(before.produces);
        sample.produces_us = totals.produces_us.saturating_sub(before.produces_us);
        if self.samples.len() == POINTS_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(Recorded { at: now, sample });
    }

    pub(crate) fn samples(&self) -> Vec<TrafficSample> {
        let now = Instant::now();
        let aged = |&Recorded { at, mut sample }: &Recorded| {
            sample.age_ms = millis(now.duration_since(at));
            sample
        };
        self.samples.iter().map(aged).collect()
    }
}

#[expect(clippy::cast_precision_loss, reason = "a curve needs no 53 bits")]
fn as_f64(number: u64) -> f64 {
    number as f64
}

/// Adds up the brokers' traffic. A point is `None` if no broker has a sample for it.
fn merge(Samples { brokers, mut notes }: Samples) -> (Vec<Option<Point>>, Vec<String>) {
    let reach_ms = |samples: &[TrafficSample]| samples.first().map_or(0, |it| it.age_ms);
    let longest_ms = brokers.iter().map(|(_, it)| reach_ms(&it.traffic)).max().unwrap_or(0);
    for (id, broker) in &brokers {
        let reach_ms = reach_ms(&broker.traffic);
        if longest_ms - reach_ms > MINUTE_MS {
            let minutes = reach_ms / MINUTE_MS + 1;
            notes.push(format!("Broker {id} is included since it started, {minutes} min ago."));
        }
    }
    let ages = brokers.iter().flat_map(|(_, it)| &it.traffic).map(|sample| sample.age_ms);
    let point = |age_ms| {
        let each = brokers.iter().map(|(_, it)| latest_at(&it.traffic, |it| it.age_ms, age_ms));
        let samples: Vec<_> = each.flatten().collect();
        (!samples.is_empty()).then(|| Point::of(&samples))
    };
    (point_ages(ages).map(point).collect(), notes)
}

pub(crate) async fn show(session: Session) -> Outcome {
    if !session.may_describe_cluster() {
        let message = "traffic is shown only to users with the ACL `describe cluster`";
        return Err(Failure::new(StatusCode::FORBIDDEN, message));
    }
    let (points, notes) = merge(Samples::collect(&session, None).await);
    respond(&Chart::new(points, notes))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidemark_protocol::messages::DescribeHistoryResponse;

    use super::*;
    use crate::samples::INTERVAL;

    fn chart(histories: &[&History]) -> (Vec<Option<Point>>, Vec<String>) {
        let response = |history: &&History| {
            let mut response = DescribeHistoryResponse::default();
            response.traffic = history.samples();
            response
        };
        let brokers = (1..).zip(histories.iter().map(response)).collect();
        merge(Samples { brokers, notes: Vec::new() })
    }

    fn totals(bytes_in: u64, produces: u64, produces_us: u64) -> Totals {
        Totals { bytes_in, produces, produces_us, ..Totals::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn points_are_rates_and_the_oldest_go() {
        let mut history = History::default();
        history.record(Totals::default());
        assert!(chart(&[&history]).0.is_empty(), "one reading makes no rate");
        for n in 1..=POINTS_MAX as u64 + 5 {
            tokio::time::advance(INTERVAL).await;
            history.record(totals(100 * n, 2 * n, 3_000 * n));
        }
        assert_eq!(history.samples.len(), POINTS_MAX);
        let oldest = chart(&[&history]).0[0].unwrap();
        assert_eq!((oldest.bytes_in, oldest.bytes_out, oldest.produce_ms), (10.0, 0.0, Some(1.5)));
        history.record(Totals::default());
        let newest = chart(&[&history]).0.pop().flatten().unwrap();
        assert_eq!((newest.bytes_in, newest.produce_ms), (0.0, None), "after a topic's deletion");
    }

    #[tokio::test(start_paused = true)]
    async fn brokers_that_sample_at_different_times_add_up() {
        let (mut old, mut restarted) = (History::default(), History::default());
        for n in 0..=12 {
            tokio::time::advance(Duration::from_secs(3)).await;
            old.record(totals(100 * n, 3 * n, 3_000 * n));
            tokio::time::advance(Duration::from_secs(7)).await;
            if n >= 10 {
                restarted.record(totals(50 * n, n, 5_000 * n));
            }
        }
        let (points, notes) = chart(&[&old, &restarted]);
        let points: Vec<_> =
            points.iter().flatten().map(|it| (it.bytes_in, it.produce_ms)).collect();
        assert_eq!(points[..10], [(10.0, Some(1.0)); 10]);
        assert_eq!(points[10..], [(15.0, Some(2.0)); 2], "latency is weighted by requests");
        assert_eq!(notes, ["Broker 2 is included since it started, 1 min ago."]);
    }
}
