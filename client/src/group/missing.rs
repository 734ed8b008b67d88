//! Looks for the topics of a subscription that do not exist.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

use super::config::GroupConfig;
use crate::{cluster::Cluster, error::GroupError};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A deployment may create a topic just after it has started the consumers.
const GRACE: Duration = Duration::from_secs(3);
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Runs until it is aborted. It sends no request while the client knows all topics.
pub(super) async fn watch(
    cluster: Arc<Cluster>,
    config: Arc<GroupConfig>,
    reports: mpsc::Sender<Arc<str>>,
) {
    let topics: Vec<Arc<str>> = config.topics.iter().map(|it| it.as_str().into()).collect();
    let mut report_at = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let unknown = || topics.iter().filter(|it| cluster.metadata().topic(it).is_none());
        let asked: Vec<_> = unknown().cloned().collect();
        if !asked.is_empty() && cluster.refresh(&asked, cluster.deadline()).await.is_err() {
            continue;
        }
        let Some(topic) = unknown().next() else {
            report_at = None;
            continue;
        };
        if *report_at.get_or_insert(Instant::now() + GRACE) <= Instant::now() {
            report_at = Some(Instant::now() + REPORT_INTERVAL);
            // If the channel is full, the program has yet to get the last report.
            drop(reports.try_send(topic.clone()));
        }
    }
}

impl super::GroupConsumer {
    /// The error for a report, unless the topic has appeared since.
    pub(super) fn check_missing(&self, topic: Arc<str>) -> Result<(), GroupError> {
        match self.finder.coordinator.cluster().metadata().topic(&topic) {
            Some(_) => Ok(()),
            None => Err(GroupError::MissingTopic { group: self.config.group.clone(), topic }),
        }
    }
}
