//! Refuses to start beside a running node of 0.4.0 or earlier, which this node would lock out by
//! raising the feature level. The check only reads the data directory, so that the previous release
//! can start on it again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidemark_cluster::addresses::Addresses;
use tidemark_controller::{FeatureLevel, QuorumConfig, RaftQuorum};
use tidemark_protocol::{
    DirectoryId, NodeId,
    messages::{BrokerMetadata, DescribeBrokerRequest, MetadataRequest, VoterId},
};
use tidemark_runtime::{
    clock::Clock,
    config::{NodeConfig, listeners::join_address},
    tasks::{Shutdown, Tasks},
};
use tidemark_security::tls::Tls;
use tidemark_storage::data_dir::DataDirPreview;
use tokio::{sync::watch, task::spawn_blocking, time::timeout};

use super::ServerError;

/// A node that takes longer counts as stopped. It cannot join once the level has risen.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The major and minor version of the oldest release that can share a cluster with this one.
const OLDEST_PEER: (u32, u32) = (0, 5);

/// What the data directory says about its cluster.
#[derive(Default)]
struct Stored {
    /// `None`: the node belongs to no cluster yet.
    cluster_id: Option<String>,
    /// The cluster has had the minimum level, so it has no older node.
    is_raised: bool,
    /// The registered brokers, which only a controller has stored.
    brokers: Vec<BrokerMetadata>,
}

/// What a running node says.
struct Running {
    node: NodeId,
    version: String,
    brokers: Vec<BrokerMetadata>,
}

/// Asks the controllers, and then the brokers that they know.
pub(super) async fn refuse(config: &NodeConfig) -> Result<(), ServerError> {
    let root = config.data_dir.clone();
    let read = spawn_blocking(move || DataDirPreview::open(&root).map(|dir| stored(&dir)));
    let stored = read.await.map_err(std::io::Error::other)?.unwrap_or_default();
    let me = config.node_id;
    let is_alone = !config.has_other_controllers() && stored.brokers.iter().all(|it| it.id == me);
    if stored.is_raised || is_alone {
        return Ok(());
    }
    let tls = Tls::open(config, &Clock::start()).await?;
    let ask_all = async |mut nodes: BTreeMap<NodeId, String>| {
        nodes.remove(&me);
        running(nodes, stored.cluster_id.as_deref(), tls.clone()).await
    };
    let mut peers = ask_all(config.controllers.clone()).await;
    let brokers = stored.brokers.iter().chain(peers.iter().flat_map(|it| &it.brokers));
    let brokers = brokers.filter(|it| !config.controllers.contains_key(&it.id));
    let brokers = brokers.map(|it| (it.id, join_address(&it.host, it.port))).collect();
    peers.extend(ask_all(brokers).await);
    match peers.iter().find(|peer| is_too_old(&peer.version)) {
        Some(peer) => Err(ServerError::OldPeer { node: peer.node }),
        None => Ok(()),
    }
}

fn stored(dir: &DataDirPreview) -> Stored {
    let is_raised = dir.version >= u16::from(FeatureLevel::MINIMUM.number());
    let cluster_id = Some(dir.identity.cluster_id.clone()).filter(|id| !id.is_empty());
    let mut stored = Stored { cluster_id, is_raised, brokers: Vec::new() };
    if !is_raised {
        let directory = DirectoryId(dir.identity.directory_id);
        let me = VoterId { node: dir.identity.node_id, directory };
        let (disk, metadata) = dir.metadata();
        // The start itself reports metadata that cannot be read.
        if let Ok((_, image)) = RaftQuorum::open(disk, &metadata, me, QuorumConfig::default()) {
            stored.is_raised = image.feature_level() >= FeatureLevel::MINIMUM;
            stored.brokers = image.brokers().map(tidemark_controller::Broker::metadata).collect();
        }
    }
    stored
}

/// The nodes that respond at these addresses and belong to the cluster.
async fn running(
    nodes: BTreeMap<NodeId, String>,
    cluster_id: Option<&str>,
    tls: Option<Arc<Tls>>,
) -> Vec<Running> {
    let tasks = Tasks::new(Shutdown::new());
    let (_images, images) = watch::channel(Arc::default());
    let addresses = Addresses::new(nodes.clone(), images).protected(tls);
    let ask = async |node: NodeId, address: &str| {
        let (peer, _pushes) = addresses.connect_at(&tasks, node, address).await.ok()?;
        let request = DescribeBrokerRequest { include_settings: false };
        let (described, _) = peer.ask(&request, RESPONSE_TIMEOUT).await.ok()?;
        if cluster_id.is_some_and(|id| id != described.cluster_id) {
            return None;
        }
        let metadata = peer.ask(&MetadataRequest::NO_TOPICS, RESPONSE_TIMEOUT).await;
        let brokers = metadata.map_or_default(|(metadata, _)| metadata.brokers);
        Some(Running { node: described.id, version: described.version, brokers })
    };
    let asked = nodes.iter().map(|(node, address)| timeout(RESPONSE_TIMEOUT, ask(*node, address)));
    let responses = join_all(asked).await;
    tasks.shutdown().start();
    responses.into_iter().flatten().flatten().collect()
}

fn is_too_old(version: &str) -> bool {
    let mut numbers = version.split('.').map_while(|number| number.parse::<u32>().ok());
    numbers.next().zip(numbers.next()).is_some_and(|release| release < OLDEST_PEER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_the_previous_one_are_too_old() {
        assert!(is_too_old("0.1.0") && is_too_old("0.4.0"));
        for version in ["0.5.0", "0.10.1", "1.0.0", tidemark_protocol::release::VERSION] {
            assert!(!is_too_old(version), "{version}");
        }
    }
}
