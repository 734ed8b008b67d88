//! Finds out whether leaders of the source have been replaced.
//!
//! A broker that is cut off from its cluster still names itself as the leader, and still serves its
//! log, which lacks the newest records. So before a mirror acts for good on where a log ends, by
//! stopping its copy or by promoting it, it asks every broker of the source for a later leader epoch.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidemark_mirror::kafka::{Metadata, SourceCluster, Wanted};
use tokio::time::timeout;

use super::client::Origin;
use crate::node::Node;

/// A broker that does not respond in this time is skipped, so that a dead one blocks nothing.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Each response lists all partitions of the source.
const REQUESTS_IN_FLIGHT: usize = 4;

/// The positions in `partitions` of those for which a broker of `cluster` knows a later leader epoch.
pub(super) async fn replaced(
    node: &Arc<Node>,
    origin: &Origin,
    cluster: &SourceCluster,
    partitions: &[Wanted],
) -> BTreeSet<usize> {
    let mut replaced = BTreeSet::new();
    // Kafka has leader epochs from version 2.1.
    if partitions.iter().all(|wanted| wanted.leader_epoch < 0) {
        return replaced;
    }
    let requests: Vec<_> =
        cluster.brokers.values().map(|it| ask(node, origin, it).boxed()).collect();
    let mut responses = stream::iter(requests).buffered(REQUESTS_IN_FLIGHT);
    while let Some(response) = responses.next().await {
        let Some(known) = response else { continue };
        replaced
            .extend((0..partitions.len()).filter(|at| has_later_epoch(&known, &partitions[*at])));
    }
    replaced
}

async fn ask(node: &Arc<Node>, origin: &Origin, address: &(String, u16)) -> Option<SourceCluster> {
    let asking = async { origin.connect(node, address).await?.call(Metadata::ALL).await };
    timeout(TIMEOUT, asking).await.ok()?.ok()
}

fn has_later_epoch(cluster: &SourceCluster, wanted: &Wanted) -> bool {
    let topic = cluster.topics.get(&wanted.topic).filter(|topic| topic.id == wanted.topic_id);
    let partition = topic.and_then(|topic| topic.partitions.get(wanted.partition as usize));
    partition.is_some_and(|partition| partition.leader_epoch > wanted.leader_epoch)
}
