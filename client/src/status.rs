//! Whether the cluster can be reached: as a probe finds it, and as the client's own requests have.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemark_protocol::PartitionIndex;
use tokio::time::Instant;

use crate::{
    cluster::Cluster,
    error::{ConsumeError, RequestError},
};

/// This is shorter than the usual timeouts of readiness probes.
const PROBE_TIMEOUT: Duration = Duration::from_millis(900);

/// What [`Client::status`](crate::Client::status) has found. It prints as one line.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Status {
    /// Why no broker serves this client.
    pub problem: Option<RequestError>,
    /// The brokers that are not fenced, as last heard.
    pub brokers: usize,
    /// The partitions without a leader, in the topics that this client has used.
    pub leaderless: Vec<(Arc<str>, PartitionIndex)>,
}

impl Status {
    pub(crate) async fn probe(cluster: &Cluster) -> Self {
        let topics: Vec<_> = cluster.metadata().topics().map(|it| it.name.clone()).collect();
        let problem = cluster.refresh(&topics, Instant::now() + PROBE_TIMEOUT).await.err();
        let metadata = cluster.metadata();
        let partitions = metadata.topics().flat_map(|topic| {
            (0..topic.partition_count()).map(|index| (topic.name.clone(), index))
        });
        let mut leaderless: Vec<_> =
            partitions.filter(|(topic, index)| metadata.leader(topic, *index).is_none()).collect();
        leaderless.sort();
        Self { problem, brokers: metadata.addresses().count(), leaderless }
    }

    /// Whether a broker has responded. A leaderless partition does not count, because it would take every instance of a service
    /// out at once.
    pub fn is_ready(&self) -> bool {
        self.problem.is_none()
    }
}

impl fmt::Display for Status {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(problem) = &self.problem {
            return write!(out, "not ready: {problem}");
        }
        let leaderless = self.leaderless.len();
        write!(out, "ready; brokers: {}, partitions without a leader: {leaderless}", self.brokers)
    }
}

/// The time in which every request that any broker could have answered has failed.
#[derive(Debug, Default)]
pub(crate) struct Outage(Mutex<Option<Failures>>);

#[derive(Clone, Debug)]
struct Failures {
    first_at: Instant,
    last_at: Instant,
    last: RequestError,
}

impl Outage {
    /// Takes the outcome of a request that was offered to every broker. A refusal is a response too.
    pub(crate) fn note(&self, error: Option<&RequestError>) {
        let mut failures = self.failures();
        let now = Instant::now();
        let Some(last) = error.filter(|it| it.code().is_none() && it.is_retriable()) else {
            *failures = None;
            return;
        };
        let first_at = failures.as_ref().map_or(now, |it| it.first_at);
        *failures = Some(Failures { first_at, last_at: now, last: last.clone() });
    }

    /// Fails if the outage has lasted for `period`, and again after each further one. `reported_at` belongs to the caller.
    pub(crate) fn check(
        &self,
        period: Duration,
        reported_at: &mut Option<Instant>,
    ) -> Result<(), ConsumeError> {
        let Some(Failures { first_at, last_at, last }) = self.failures().clone() else {
            return Ok(());
        };
        if last_at < reported_at.map_or(first_at, |at| at.max(first_at)) + period {
            return Ok(());
        }
        *reported_at = Some(last_at);
        Err(ConsumeError::Unreachable { since: last_at - first_at, last })
    }

    fn failures(&self) -> MutexGuard<'_, Option<Failures>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::ConnectError;

    #[tokio::test(start_paused = true)]
    async fn an_outage_is_reported_once_in_each_period_in_which_requests_fail() {
        let (outage, period, mut reported_at) = (Outage::default(), Duration::from_secs(30), None);
        let silence = ConnectError::TimedOut { address: "a:1".into(), after: period }.into();
        let mut is_reported = || outage.check(period, &mut reported_at).is_err();
        outage.note(Some(&silence));
        for _ in 0..2 {
            advance(period).await;
            assert!(!is_reported(), "nothing has failed meanwhile");
            outage.note(Some(&silence));
            assert!(is_reported() && !is_reported());
        }
        advance(period).await;
        outage.note(None);
        outage.note(Some(&silence));
        assert!(!is_reported());
    }
}
