//! Reads the metadata of a temporary cluster from its active nodes.
//!
//! It asks each of them by its address. An ordinary client would follow the metadata to a paused node,
//! which accepts connections and never responds. A node that has just been resumed may also take itself
//! for the active controller, so a view counts only if the other nodes agree.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result};
use futures_util::future::join_all;
use tidemark_client::{Admin, Client, ClientConfig, Security};
use tidemark_protocol::{BrokerId, is_internal_topic, messages::MetadataResponse};
use tokio::time::{Instant, sleep};

use super::command::Partition;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A test may have stopped a node with a signal of its own.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Observer {
    admin: Admin,
    addresses: Vec<String>,
}

impl Observer {
    pub(super) async fn connect(addresses: Vec<String>, security: Security) -> Result<Self> {
        let config = ClientConfig { bootstrap: addresses.clone(), ..ClientConfig::default() };
        let admin = Client::connect_with(config, security).await?.admin();
        Ok(Self { admin: admin.with_timeout(RESPONSE_TIMEOUT), addresses })
    }

    /// Polls the nodes until `find` returns a value, or the time is up.
    pub(super) async fn wait_for<T>(
        &self,
        within: Duration,
        find: impl Fn(&Views) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let deadline = Instant::now() + within;
        loop {
            let asked = self.addresses.iter().map(|address| self.admin.metadata_at(address));
            let (mut all, mut failure) = (Vec::new(), None);
            for response in join_all(asked).await {
                match response {
                    Ok(view) => all.push(view),
                    Err(error) => failure = Some(error),
                }
            }
            if let Some(found) = find(&Views { all, is_complete: failure.is_none() })? {
                return Ok(Some(found));
            }
            if Instant::now() >= deadline {
                return failure.map_or(Ok(None), Err).context("a node does not respond");
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The metadata of each node that has responded.
pub(super) struct Views {
    all: Vec<MetadataResponse>,
    /// Whether all active nodes have responded.
    is_complete: bool,
}

impl Views {
    /// The view of the active controller, if all name the same one.
    fn of_controller(&self) -> Option<&MetadataResponse> {
        let controller = self.all.first()?.controller_id?;
        let agree = self.all.iter().all(|view| view.controller_id == Some(controller));
        self.all.iter().find(|view| agree && view.broker_id == controller)
    }

    /// Whether the active nodes follow one controller, and none is fenced in any view.
    pub(super) fn are_all_serving(&self) -> bool {
        let is_active = |id| self.all.iter().any(|view| view.broker_id == id);
        let mut brokers = self.all.iter().flat_map(|view| &view.brokers);
        self.is_complete
            && self.of_controller().is_some()
            && !brokers.any(|broker| broker.fenced && is_active(broker.id))
    }

    pub(super) fn are_all_in_sync(&self) -> bool {
        let topics = self.all.iter().flat_map(|view| &view.topics);
        topics.flat_map(|topic| &topic.partitions).all(|it| it.isr.len() == it.replicas.len())
    }

    /// The leader of a partition, or else the broker that leads the most. `None` during an election.
    pub(super) fn leader(&self, partition: Option<&Partition>) -> Result<Option<BrokerId>> {
        let Some(metadata) = self.of_controller() else { return Ok(None) };
        partition.map_or_else(|| Ok(busiest_leader(metadata)), |it| leader_of(metadata, it))
    }
}

fn leader_of(metadata: &MetadataResponse, wanted: &Partition) -> Result<Option<BrokerId>> {
    let Partition { topic: name, index } = wanted;
    let topic = metadata.topics.iter().find(|topic| topic.name == *name);
    let topic = topic.with_context(|| format!("there is no topic `{name}`; create it first"))?;
    let last = topic.partitions.len() - 1;
    let partition = topic.partitions.get(*index);
    Ok(partition
        .with_context(|| format!("`{name}` has partitions 0 to {last}, not {index}"))?
        .leader)
}

/// The broker that leads the most partitions of users' topics, or else the active controller.
fn busiest_leader(metadata: &MetadataResponse) -> Option<BrokerId> {
    let topics = metadata.topics.iter().filter(|topic| !is_internal_topic(&topic.name));
    let mut led = BTreeMap::<_, usize>::new();
    for partition in topics.flat_map(|topic| &topic.partitions) {
        *led.entry(partition.leader).or_default() += 1;
    }
    let busiest = led.into_iter().max_by_key(|(leader, count)| (leader.is_some(), *count));
    busiest.map_or(metadata.controller_id, |(leader, _)| leader)
}
