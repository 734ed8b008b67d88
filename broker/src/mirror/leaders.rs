//! Confirms that the source's metadata is current.
//!
//! A broker that is cut off from its cluster still describes that cluster as it last knew it, and still
//! serves the logs that it led, which lack the newest records. So before a mirror acts for good on where
//! a log ends, by stopping its copy or by promoting it, every listed broker must confirm the list of
//! brokers and the leader epochs. Silence confirms nothing. A dead broker blocks this only until it is
//! fenced, because it then leaves the list.
//!
//! A change of settings or access must not wait for a silent broker, because the old value can lose
//! records too. It is held back only if a broker contradicts the list.

use std::sync::Arc;

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use tidemark_mirror::kafka::{Metadata, SourceCluster, Wanted};

use super::client::Origin;
use crate::node::Node;

/// A response may list all partitions of the source.
const REQUESTS_IN_FLIGHT: usize = 4;

/// What a mirror is about to rely on.
pub(super) struct Assumed<'a> {
    pub(super) origin: &'a Origin,
    pub(super) cluster: &'a SourceCluster,
    pub(super) partitions: Vec<&'a Wanted>,
}

/// What it means if a broker does not respond.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Silence {
    Objects,
    IsIgnored,
}

impl Assumed<'_> {
    /// The error says which broker has not confirmed it.
    pub(super) async fn confirm(&self, node: &Arc<Node>, silence: Silence) -> Result<(), String> {
        let requests: Vec<_> =
            self.cluster.brokers.keys().map(|id| self.ask(node, *id, silence).boxed()).collect();
        stream::iter(requests).buffered(REQUESTS_IN_FLIGHT).try_collect().await
    }

    async fn ask(&self, node: &Arc<Node>, broker: i32, silence: Silence) -> Result<(), String> {
        let address = &self.cluster.brokers[&broker];
        let call = if self.partitions.is_empty() { Metadata::BROKERS } else { Metadata::ALL };
        let asking = async { self.origin.connect(node, address).await?.call(call).await };
        let objection = match asking.await {
            Ok(known) => self.objection(&known),
            Err(why) => (silence == Silence::Objects).then_some(why),
        };
        objection.map_or(Ok(()), |why| {
            Err(format!("broker {broker} of the source does not confirm its metadata: {why}"))
        })
    }

    fn objection(&self, known: &SourceCluster) -> Option<String> {
        if let Some(gone) = self.cluster.brokers.keys().find(|id| !known.brokers.contains_key(id)) {
            return Some(format!("broker {gone} has left the cluster; stop it, if it still runs"));
        }
        let replaced = self.partitions.iter().find(|wanted| has_later_epoch(known, wanted))?;
        Some(format!("{}/{} has a new leader", replaced.topic, replaced.partition))
    }
}

fn has_later_epoch(cluster: &SourceCluster, wanted: &Wanted) -> bool {
    let topic = cluster.topics.get(&wanted.topic).filter(|topic| topic.id == wanted.topic_id);
    let partition = topic.and_then(|topic| topic.partitions.get(wanted.partition as usize));
    partition.is_some_and(|partition| partition.leader_epoch > wanted.leader_epoch)
}
