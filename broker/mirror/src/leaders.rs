//! Confirms that the source's metadata is current.
//!
//! A broker that is cut off from its cluster still describes that cluster as it last knew it, and still
//! serves the logs that it led, which lack the newest records. So before a mirror stops or promotes a
//! copy because of where the source's log ends, every listed broker must confirm the leader epochs, and
//! no broker may contradict the list. A dead broker blocks this only until it is fenced.

use std::sync::Arc;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidemark_mirror_core::kafka::{Metadata, SourceCluster, Wanted};
use tidemark_node::Node;

use crate::client::Origin;

/// A response may list all partitions of the source.
const REQUESTS_IN_FLIGHT: usize = 4;

/// What a mirror is about to rely on.
pub(super) struct Assumed<'a> {
    pub(super) origin: &'a Origin,
    pub(super) cluster: &'a SourceCluster,
    pub(super) partitions: Vec<&'a Wanted>,
    /// Further addresses that may contradict it.
    pub(super) former: &'a [(String, u16)],
}

impl Assumed<'_> {
    /// The error says which broker has not confirmed it.
    pub(super) async fn confirm(&self, node: &Arc<Node>) -> Result<(), String> {
        let brokers = &self.cluster.brokers;
        let requests: Vec<_> = brokers.values().map(|it| self.ask(node, it).boxed()).collect();
        let mut responses = stream::iter(requests).buffered(REQUESTS_IN_FLIGHT);
        for broker in brokers.keys() {
            responses.next().await.expect("each broker is asked").map_err(|why| {
                format!("broker {broker} of the source does not confirm its metadata: {why}")
            })?;
        }
        self.origin.ask_witnesses(node, self.cluster, self.former).await
    }

    async fn ask(&self, node: &Arc<Node>, address: &(String, u16)) -> Result<(), String> {
        let known = self.origin.connect(node, address).await?.call(Metadata::ALL).await?;
        let count = |of: &SourceCluster, it: &Wanted| {
            of.topics.get(&it.topic).map(|it| it.partitions.len())
        };
        if let Some(it) =
            self.partitions.iter().find(|it| count(&known, it) > count(self.cluster, it))
        {
            return Err(format!("{} has new partitions", it.topic));
        }
        match self.partitions.iter().find(|wanted| has_later_epoch(&known, wanted)) {
            Some(it) => Err(format!("{}/{} has a new leader", it.topic, it.partition)),
            None => Ok(()),
        }
    }
}

fn has_later_epoch(cluster: &SourceCluster, wanted: &Wanted) -> bool {
    let topic = cluster.topics.get(&wanted.topic).filter(|topic| topic.id == wanted.topic_id);
    let partition = topic.and_then(|topic| topic.partitions.get(wanted.partition as usize));
    partition.is_some_and(|partition| partition.leader_epoch > wanted.leader_epoch)
}
