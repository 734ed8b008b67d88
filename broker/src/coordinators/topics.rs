//! The internal topics: their names, their creation on first use, and the mapping of groups and
//! transactional ids to their partitions.

use tidemark_controller::{Command, CreateTopic, Image, Topic};
use tidemark_protocol::{
    ErrorCode, Failure, PartitionIndex, TopicId,
    ids::{AUDIT_TOPIC, REGISTRY_TOPIC},
    messages::TopicSettings,
    partitioner::partition_for_key,
};

use crate::node::{self, Node, formation::possible_replicas};

/// Groups, their members and their offsets.
pub(crate) const GROUPS: &str = crate::partitions::GROUPS_TOPIC;
/// Transactional ids and their transactions.
pub(crate) const TRANSACTIONS: &str = crate::partitions::TRANSACTIONS_TOPIC;

/// Partitions of an internal topic. Never changed for one that exists: it decides who belongs
/// where.
pub(super) const PARTITIONS: u32 = 16;
/// Replicas, if there are as many brokers.
const REPLICAS: u16 = 3;
/// In sync for a commit, when there are three replicas: no broker that dies takes the only copy
/// with it.
const IN_SYNC_MIN: u32 = 2;
/// A decision and its consequences fit one batch.
const BATCH_BYTES_MAX: usize = tidemark_protocol::limits::BATCH_BYTES_MAX;
/// Small, so that compaction, which leaves the last segment alone, keeps the log short that a new
/// leader has to read.
const SEGMENT_BYTES: usize = 64 << 20;

/// The partition of an internal topic that a group or transactional id belongs to.
pub(crate) fn partition_of(topic: &Topic, key: &str) -> PartitionIndex {
    partition_for_key(key.as_bytes(), topic.partition_count())
}

/// The partition of `__groups` that a group belongs to.
pub(crate) fn partition_of_group(image: &Image, group: &str) -> Result<PartitionIndex, Failure> {
    let topic = image.topic(GROUPS).ok_or_else(|| {
        let message = "there are no groups in this cluster yet: find the coordinator first";
        Failure::new(ErrorCode::NotCoordinator, message)
    })?;
    Ok(partition_of(topic, group))
}

/// The id of the topic, which is made if it is not there yet.
pub(crate) async fn ensure(node: &Node, name: &str, timeout_ms: u32) -> Result<TopicId, Failure> {
    ensure_with(node, name, TopicSettings::new(), timeout_ms).await
}

/// Like [`ensure`], with settings that replace those for coordinators.
pub(crate) async fn ensure_with(
    node: &Node,
    name: &str,
    overrides: TopicSettings,
    timeout_ms: u32,
) -> Result<TopicId, Failure> {
    if let Some(topic) = node.image().topic(name) {
        return Ok(topic.id);
    }
    // Waiting would hold up the fetches behind this request.
    node.require_connected()?;
    node.await_formed(timeout_ms).await?;
    let replicas = replicas(&node.image());
    let command = CreateTopic {
        name: name.to_owned(),
        id: TopicId(node.tasks.random_id().into_bytes()),
        partitions: if [REGISTRY_TOPIC, AUDIT_TOPIC].contains(&name) { 1 } else { PARTITIONS },
        replication_factor: replicas,
        settings: settings(replicas).into_iter().chain(overrides).collect(),
        seed: node.tasks.random_seed(),
        validate_only: false,
        given: None,
        replicas: Vec::new(),
    };
    match node.change_metadata(Command::CreateTopic(command), timeout_ms).await {
        Ok(_) => tracing::info!(topic = name, replicas, "created an internal topic"),
        // Another broker was quicker.
        Err(failure) if failure.code == ErrorCode::TopicExists => {}
        Err(failure) => {
            let message = format!("cannot create {name} yet: {}", failure.message);
            return Err(Failure::new(ErrorCode::NotReady, message));
        }
    }
    let mut images = node.images.clone();
    let known = images.wait_for(|image| image.topic(name).is_some());
    let image = tokio::time::timeout(node::timeout(timeout_ms), known).await;
    let known = image.ok().and_then(Result::ok).and_then(|image| Some(image.topic(name)?.id));
    known.ok_or_else(|| {
        Failure::new(ErrorCode::NotReady, format!("{name} is not in this broker's metadata yet"))
    })
}

/// The replication factor of an internal topic that is created now.
pub(crate) fn replicas(image: &Image) -> u16 {
    possible_replicas(image, REPLICAS.into())
}

fn settings(replicas: u16) -> TopicSettings {
    let in_sync_min = if replicas < REPLICAS { 1 } else { IN_SYNC_MIN };
    let settings = [
        ("cleanup_policy", "compact".to_owned()),
        ("durability", "disk".to_owned()),
        ("min_insync_replicas", in_sync_min.to_string()),
        ("max_batch_bytes", BATCH_BYTES_MAX.to_string()),
        ("segment_bytes", SEGMENT_BYTES.to_string()),
    ];
    settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
