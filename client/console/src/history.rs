//! Time series of the serving broker's metrics over the last hour.

use std::{collections::VecDeque, sync::PoisonError, time::Duration};

use axum::http::StatusCode;
use serde::Serialize;
use tokio::time::Instant;

use crate::{
    failure::{Answer, Failure, answer},
    session::Session,
};

/// Time between two points.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);
/// One hour.
pub(crate) const POINTS_MAX: usize = 360;

/// The broker's counters since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Bytes of records written by producers.
    pub bytes_in: u64,
    pub records_in: u64,
    /// Bytes of records sent to consumers.
    pub bytes_out: u64,
    pub records_out: u64,
    /// Produce requests that were answered, and the microseconds that all of them took together.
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

/// The newest points, oldest first.
#[derive(Debug, Default)]
pub(crate) struct History {
    points: VecDeque<Point>,
    last: Option<(Instant, Totals)>,
}

impl History {
    pub(crate) fn record(&mut self, totals: Totals) {
        let now = Instant::now();
        if let Some((at, before)) = self.last.replace((now, totals)) {
            let seconds = now.duration_since(at).as_secs_f64().max(0.001);
            // Counters go back when a topic is deleted.
            let rate = |now: u64, before: u64| as_f64(now.saturating_sub(before)) / seconds;
            let produces = totals.produces.saturating_sub(before.produces);
            let produces_us = totals.produces_us.saturating_sub(before.produces_us);
            if self.points.len() == POINTS_MAX {
                self.points.pop_front();
            }
            self.points.push_back(Point {
                bytes_in: rate(totals.bytes_in, before.bytes_in),
                records_in: rate(totals.records_in, before.records_in),
                bytes_out: rate(totals.bytes_out, before.bytes_out),
                records_out: rate(totals.records_out, before.records_out),
                produce_ms: (produces > 0).then(|| as_f64(produces_us) / as_f64(produces) / 1e3),
            });
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "a curve needs no 53 bits")]
fn as_f64(number: u64) -> f64 {
    number as f64
}

#[derive(Serialize)]
struct Curves<'a> {
    interval_ms: u128,
    points: &'a VecDeque<Point>,
}

pub(crate) async fn show(session: Session) -> Answer {
    if !session.may_describe_cluster() {
        let message = "the broker's traffic is shown only to users with the ACL `describe cluster`";
        return Err(Failure::new(StatusCode::FORBIDDEN, message));
    }
    let history = session.console.shared.history.lock().unwrap_or_else(PoisonError::into_inner);
    answer(&Curves { interval_ms: INTERVAL.as_millis(), points: &history.points })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn points_are_rates_and_the_oldest_go() {
        let mut history = History::default();
        history.record(Totals::default());
        assert!(history.points.is_empty(), "one reading makes no rate");
        for n in 1..=POINTS_MAX as u64 + 5 {
            tokio::time::advance(INTERVAL).await;
            let (produces, produces_us) = (2 * n, 3_000 * n);
            history.record(Totals {
                bytes_in: 100 * n,
                produces,
                produces_us,
                ..Totals::default()
            });
        }
        assert_eq!(history.points.len(), POINTS_MAX);
        let last = history.points[0];
        assert_eq!((last.bytes_in, last.bytes_out, last.produce_ms), (10.0, 0.0, Some(1.5)));
        history.record(Totals::default());
        assert_eq!(
            history.points.back().unwrap().produce_ms,
            None,
            "a deleted topic is no traffic"
        );
    }
}
