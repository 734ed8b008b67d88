//! A node without a server around it, for tests of what works on one.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicU64},
};

use tidemark_cluster::{addresses::Addresses, controller_client::ControllerClient, peers::Peers};
use tidemark_controller::{Image, IncarnationId};
use tidemark_partitions::{reads::ColdReads, registry::PartitionRegistry, shard::ShardHandle};
use tidemark_protocol::{DirectoryId, NodeId, messages::WantedState};
use tidemark_runtime::{
    clock::Clock, config::NodeConfig, disk::waits::DiskWaits, disk::watch::DiskWatch,
    health::Health, memory::Memory, metrics::Metrics, tasks::Tasks,
};
use tokio::sync::watch;

use crate::{Node, RegistrationState, monitor::Monitor};

/// The senders of the node's metadata, its applied metadata index and its registration.
pub(crate) type Senders =
    (watch::Sender<Arc<Image>>, watch::Sender<u64>, watch::Sender<RegistrationState>);

/// Node 1, which knows this metadata and these partitions, with one shard.
pub fn node(
    tasks: Tasks,
    shard: ShardHandle,
    (image, partitions): (Image, PartitionRegistry),
    (clock, metrics, health, disk_watch): (Clock, Metrics, Health, DiskWatch),
) -> (Arc<Node>, Senders) {
    let (images_in, images) = watch::channel(Arc::new(image));
    let (leader, assigned, registration) =
        (watch::channel(None), watch::channel(0), watch::channel(RegistrationState::default()));
    let addresses = Addresses::new(BTreeMap::<NodeId, String>::new(), images.clone());
    let (peers, _losses) = Peers::new(tasks.clone(), addresses);
    let node = Node {
        id: 1,
        cluster_id: "c".to_owned(),
        directory: DirectoryId([1; 16]),
        incarnation: IncarnationId([1; 16]),
        config: NodeConfig::with(&[("data_dir", "/data")]).expect("the setting is valid"),
        clock,
        metrics,
        memory: Memory::of(&NodeConfig::default()),
        health,
        tasks,
        control: ControllerClient::new(1, None, peers, leader.1),
        images,
        shards: vec![shard],
        partitions,
        cold_reads: ColdReads::new(1),
        bucket: None,
        monitor: Monitor::new(&NodeConfig::default(), DiskWaits::default()),
        disk_watch,
        assigned: assigned.1,
        is_current: watch::Sender::new(true),
        joined_new_cluster_at: std::sync::OnceLock::new(),
        behind_since: watch::Sender::new(None),
        registration: registration.1,
        wanted: watch::Sender::new(WantedState::Active),
        connections: AtomicU64::default(),
        sources: Arc::default(),
        tls: None,
        listeners: Vec::new(),
    };
    (Arc::new(node), (images_in, assigned.0, registration.0))
}
