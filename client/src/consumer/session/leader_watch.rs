//! Detects that a silent broker no longer leads a session's partitions.
//!
//! A leader with no new records is indistinguishable from one that is hung or partitioned away, but
//! other brokers know the current leader. While a session is silent, this module refreshes the
//! metadata with backoff, and ends the session if leadership has moved.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tidemark_protocol::{ErrorCode, Failure, LeaderEpoch, TopicPartition, backoff::Schedule};
use tokio::time::{Instant, sleep};

use super::Worker;
use crate::{cluster::Cluster, error::RequestError, tasks::Backoff};

/// After how much silence the metadata is refreshed, and refreshed again.
const REFRESHES: Schedule = Schedule::doubling(Duration::from_secs(1), Duration::from_secs(30));
/// How long a deposed leader may still take to report that itself.
const FINAL_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Watches one session.
pub(super) struct LeaderWatch {
    cluster: Arc<Cluster>,
    had_activity: Arc<AtomicBool>,
    partitions: Vec<(TopicPartition, LeaderEpoch)>,
}

impl LeaderWatch {
    pub(super) fn new(worker: &Worker) -> Self {
        let partitions = worker.readings.iter().map(|it| (it.partition, it.epoch)).collect();
        Self {
            cluster: worker.cluster.clone(),
            had_activity: worker.had_activity.clone(),
            partitions,
        }
    }

    /// Returns when the session is silent and another broker leads one of its partitions.
    pub(super) async fn leaders_moved(self) -> RequestError {
        let mut backoff = Backoff::new(REFRESHES);
        loop {
            self.silence(&mut backoff).await;
            self.refresh().await;
            if !self.has_moved() {
                continue;
            }
            sleep(FINAL_ANSWER_TIMEOUT).await;
            if !self.had_activity.swap(false, Ordering::Relaxed) {
                let message = "the broker is not responding, and another one leads the partition";
                return RequestError::Refused(Failure::new(ErrorCode::NotLeader, message));
            }
        }
    }

    /// Returns when the session was silent for the whole pause. Every sign of life starts the pause
    /// anew.
    async fn silence(&self, backoff: &mut Backoff) {
        loop {
            sleep(backoff.after_failure()).await;
            if !self.had_activity.swap(false, Ordering::Relaxed) {
                return;
            }
            backoff.reset();
        }
    }

    async fn refresh(&self) {
        let metadata = self.cluster.metadata();
        let mut topics: Vec<Arc<str>> = self
            .partitions
            .iter()
            .filter_map(|(partition, _)| metadata.name_of(partition.topic_id).cloned())
            .collect();
        topics.sort();
        topics.dedup();
        let deadline = Instant::now() + self.cluster.config().request_timeout;
        // If no broker answers, the next round asks again.
        drop(self.cluster.refresh(&topics, deadline).await);
    }

    fn has_moved(&self) -> bool {
        let metadata = self.cluster.metadata();
        self.partitions.iter().any(|(partition, epoch)| {
            metadata
                .name_of(partition.topic_id)
                .is_some_and(|topic| metadata.has_later_leader(topic, partition.partition, *epoch))
        })
    }
}
