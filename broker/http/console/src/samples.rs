//! Collects the samples of all brokers, and aligns them on the points of a chart.

use std::time::Duration;

use serde::Serialize;
use tidemark_client::AdminError;
use tidemark_protocol::{BrokerId, messages::DescribeHistoryResponse};
use tokio::time::timeout;

use crate::session::Session;

const INTERVAL_MS: u64 = 10_000;
/// Time between two samples, and between two points.
pub(crate) const INTERVAL: Duration = Duration::from_millis(INTERVAL_MS);
/// One hour.
pub(crate) const POINTS_MAX: usize = 360;
/// How long a sample stands for its broker. More than an interval, since samples can be late.
const HOLD_MS: u64 = INTERVAL_MS * 3 / 2;
/// How long a chart waits for a broker.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The samples of the brokers that responded.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    pub(crate) brokers: Vec<(BrokerId, DescribeHistoryResponse)>,
    /// What the chart lacks, in sentences.
    pub(crate) notes: Vec<String>,
}

/// The response for a chart.
#[derive(Serialize)]
pub(crate) struct Chart<P> {
    interval_ms: u64,
    points: P,
    notes: Vec<String>,
}

impl<P> Chart<P> {
    pub(crate) fn new(points: P, notes: Vec<String>) -> Self {
        Self { interval_ms: INTERVAL_MS, points, notes }
    }
}

type Responses = Vec<(BrokerId, Result<DescribeHistoryResponse, AdminError>)>;

impl Samples {
    /// Asks all brokers, with the user's ACLs. The caller has authorized the user for the serving
    /// broker's samples, which come from memory and so are available even without a cluster.
    pub(crate) async fn collect(session: &Session, group: Option<&str>) -> Self {
        let responses = match timeout(TIMEOUT, session.admin()).await {
            Ok(Ok(admin)) => admin.with_timeout(TIMEOUT).describe_history(group).await.ok(),
            Ok(Err(_)) | Err(_) => None,
        };
        let console = &session.console;
        Self::of(responses.unwrap_or_default(), console.shared.broker_id, console.samples(group))
    }

    fn of(responses: Responses, own_id: BrokerId, own: DescribeHistoryResponse) -> Self {
        let mut samples = Self::default();
        if responses.is_empty() {
            let note = format!("Only node {own_id} is included: it cannot list the brokers.");
            samples.notes.push(note);
        }
        // A node that is only a controller has nothing to add.
        if responses.is_empty() || responses.iter().any(|(id, _)| *id == own_id) {
            samples.brokers.push((own_id, own));
        }
        for (id, response) in responses.into_iter().filter(|(id, _)| *id != own_id) {
            match response {
                Ok(response) => samples.brokers.push((id, response)),
                Err(error) => samples.notes.push(format!("Broker {id} is not included: {error}.")),
            }
        }
        samples
    }
}

/// The ages of a chart's points, oldest first, back to the oldest sample.
pub(crate) fn point_ages(sample_ages: impl Iterator<Item = u64>) -> impl Iterator<Item = u64> {
    let count = sample_ages.max().map_or(0, |oldest_ms| oldest_ms / INTERVAL_MS + 1);
    (0..count.min(POINTS_MAX as u64)).rev().map(|point| point * INTERVAL_MS)
}

/// The sample that was a broker's latest `age_ms` ago, unless it was stale by then. `samples` are
/// ordered oldest first.
pub(crate) fn latest_at<S>(samples: &[S], age_of: fn(&S) -> u64, age_ms: u64) -> Option<&S> {
    let taken = samples.partition_point(|sample| age_of(sample) >= age_ms);
    samples[..taken].last().filter(|sample| age_of(sample).saturating_sub(age_ms) < HOLD_MS)
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use tidemark_client::{ErrorCode, Failure, RequestError};

    use super::*;

    #[test]
    fn brokers_that_fail_are_named_and_the_others_kept() {
        let refused = |code, text| Err(RequestError::Refused(Failure::new(code, text)).into());
        let responses = vec![
            (1, refused(ErrorCode::NotReady, "starting")),
            (2, Ok(DescribeHistoryResponse::default())),
            (4, refused(ErrorCode::NotReady, "broker 4 is fenced")),
        ];
        let Samples { brokers, notes } =
            Samples::of(responses, 1, DescribeHistoryResponse::default());
        assert_eq!(brokers.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [1, 2]);
        assert_eq!(notes.len(), 1);
        assert!(notes[0].starts_with("Broker 4 is not included") && notes[0].contains("fenced"));
    }

    #[test]
    fn a_late_sample_leaves_no_gap_but_a_pause_does() {
        let ages = [71_000, 59_500, 9_000];
        let points: Vec<_> = point_ages(ages.into_iter())
            .map(|age_ms| latest_at(&ages, |age| *age, age_ms).copied())
            .collect();
        let (first, second, third) = (Some(71_000), Some(59_500), Some(9_000));
        assert_eq!(points, [first, first, second, None, None, None, None, third]);
        assert_eq!(point_ages([u64::MAX].into_iter()).count(), POINTS_MAX);
    }
}
