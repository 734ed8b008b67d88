//! Notices that a broker no longer leads a partition, without asking that broker: it may be frozen or cut
//! off from the cluster.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tidemark_protocol::{BrokerId, TopicId, TopicPartition};
use tokio::time::{Instant, sleep};

use super::Shared;

/// How often the leaders of a topic are looked up while somebody waits for a change.
const INTERVAL: Duration = Duration::from_millis(400);
const TIMEOUT: Duration = Duration::from_secs(1);

/// When each topic was last looked up, so that all jobs of a queue share one request.
#[derive(Debug, Default)]
pub(super) struct Lookups(Mutex<BTreeMap<TopicId, Instant>>);

impl Lookups {
    /// Whether the caller is to look the topic up now.
    fn begin(&self, topic: TopicId) -> bool {
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|_, at| at.elapsed() < INTERVAL);
        let is_due = !recent.contains_key(&topic);
        recent.entry(topic).or_insert_with(Instant::now);
        is_due
    }
}

impl Shared {
    /// Returns when new metadata, from position `index` on, has another leader for the partition, or none.
    pub(super) async fn replaced(&self, broker: BrokerId, id: TopicPartition, index: u64) {
        let began = Instant::now();
        loop {
            sleep(INTERVAL).await;
            let Some(name) = self.cluster.metadata().name_of(id.topic_id).cloned() else {
                continue;
            };
            if self.leaders.begin(id.topic_id) {
                let names = [Arc::clone(&name)];
                let refresh = Box::pin(self.cluster.refresh(&names, Instant::now() + TIMEOUT));
                if let Err(error) = refresh.await {
                    tracing::debug!(%error, "cannot look up the leaders of a queue");
                }
            }
            let metadata = self.cluster.metadata();
            let topic = metadata.topic(&name).filter(|it| it.learned >= began && it.index >= index);
            let leader = topic.and_then(|topic| topic.leaders().nth(id.partition as usize));
            if leader.is_some_and(|leader| leader != Some(broker)) {
                return;
            }
        }
    }
}
