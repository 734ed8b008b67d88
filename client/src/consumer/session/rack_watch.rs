//! Detects that a consumer with a rack should read a partition from another broker.
//!
//! No error says that a follower in the rack is in sync again, or that a silent follower has left
//! the ISR. So this module refreshes the metadata from time to time, and reports the session as
//! outdated when the choice of replica has changed.

use std::{collections::BTreeSet, convert::Infallible, future::pending, sync::Arc, time::Duration};

use tidemark_protocol::backoff::Schedule;
use tokio::{sync::mpsc, time::sleep};

use super::{Event, Reading, SessionId, Worker};
use crate::{cluster::Cluster, consumer::source::Source, tasks::Backoff};

/// The pauses between two checks.
const CHECKS: Schedule = Schedule::doubling(Duration::from_secs(1), Duration::from_secs(10));

/// Watches one session.
pub(super) struct RackWatch {
    id: SessionId,
    address: Arc<str>,
    rack: Option<Arc<str>>,
    cluster: Arc<Cluster>,
    events: mpsc::Sender<(SessionId, Event)>,
    /// With the names of their topics. Empty without a rack.
    readings: Vec<(Arc<str>, Reading)>,
}

impl RackWatch {
    pub(super) fn new(worker: &Worker) -> Self {
        let metadata = worker.cluster.metadata();
        let readings = worker.readings.iter().filter(|_| worker.rack.is_some());
        let named =
            readings.filter_map(|it| Some((metadata.name_of(it.partition.topic_id)?.clone(), *it)));
        Self {
            id: worker.id,
            address: worker.address.clone(),
            rack: worker.rack.clone(),
            cluster: worker.cluster.clone(),
            events: worker.events.clone(),
            readings: named.collect(),
        }
    }

    pub(super) async fn run(self) -> Infallible {
        if !self.readings.is_empty() {
            self.await_change().await;
            // An error means that the consumer was dropped.
            drop(self.events.send((self.id, Event::Outdated)).await);
        }
        pending().await
    }

    async fn await_change(&self) {
        let topics: BTreeSet<_> = self.readings.iter().map(|(topic, _)| topic.clone()).collect();
        let topics = Vec::from_iter(topics);
        let mut backoff = Backoff::new(CHECKS);
        loop {
            sleep(backoff.after_failure()).await;
            // If no broker answers, the next round asks again.
            let Ok(metadata) = self.cluster.refresh(&topics, self.cluster.deadline()).await else {
                continue;
            };
            let has_changed = |(topic, reading): &(Arc<str>, Reading)| {
                let partition = reading.partition.partition;
                Source::choose(&metadata, topic, partition, self.rack.as_deref(), reading.hold)
                    .is_some_and(|source| source.address != self.address)
            };
            if self.readings.iter().any(has_changed) {
                return;
            }
        }
    }
}
