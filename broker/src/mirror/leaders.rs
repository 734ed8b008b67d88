//! Confirms that the source's metadata is current.
//!
//! A broker that is cut off from its cluster still describes that cluster as it last knew it, and still
//! serves the logs that it led, which lack the newest records. So before a mirror stops or promotes a
//! copy because of where the source's log ends, every listed broker must confirm the list of
//! brokers and the leader epochs. A dead broker blocks this only until it is
//! fenced, because it then leaves the list.
//!
//! A change of settings or access must not wait for one silent broker, because the old value can lose
//! records too. It needs a majority, and no broker that contradicts the list.

use std::sync::Arc;

use futures_util::{FutureExt as _, StreamExt as _, stream};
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

/// How many of the listed brokers must respond.
#[derive(Clone, Copy)]
pub(super) enum Quorum {
    All,
    Majority,
}

impl Assumed<'_> {
    /// The error says which broker has not confirmed it.
    pub(super) async fn confirm(&self, node: &Arc<Node>, quorum: Quorum) -> Result<(), String> {
        let brokers = &self.cluster.brokers;
        let mut may_be_silent = match quorum {
            Quorum::All => 0,
            Quorum::Majority => brokers.len().saturating_sub(1) / 2,
        };
        let requests: Vec<_> = brokers.values().map(|it| self.ask(node, it).boxed()).collect();
        let mut responses = stream::iter(requests).buffered(REQUESTS_IN_FLIGHT);
        for broker in brokers.keys() {
            match responses.next().await.expect("each broker is asked") {
                Ok(None) => {}
                Err(_) if may_be_silent > 0 => may_be_silent -= 1,
                Ok(Some(why)) | Err(why) => {
                    return Err(format!(
                        "broker {broker} of the source does not confirm its metadata: {why}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// The objection of a broker, or why it has not responded.
    async fn ask(
        &self,
        node: &Arc<Node>,
        address: &(String, u16),
    ) -> Result<Option<String>, String> {
        let call = if self.partitions.is_empty() { Metadata::BROKERS } else { Metadata::ALL };
        let known = self.origin.connect(node, address).await?.call(call).await?;
        Ok(self.objection(&known))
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
