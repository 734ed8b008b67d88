//! The internal topics: their names, their creation on first use, and the mapping of groups and
//! transactional ids to their partitions.

use std::{sync::Arc, time::Duration};

use tidemark_controller::{Command, CreateTopic, Image, Topic};
use tidemark_protocol::{
    ErrorCode, Failure, PartitionIndex, TopicId,
    ids::{AUDIT_TOPIC, REGISTRY_TOPIC},
    messages::TopicSettings,
    partitioner::partition_for_key,
};
use tokio::sync::watch;

use crate::{
    config::NodeConfig,
    node::{self, Node},
};

/// Groups, their members and their offsets.
pub(crate) const GROUPS: &str = "__groups";
/// Transactional ids and their transactions.
pub(crate) const TRANSACTIONS: &str = "__transactions";

/// Partitions of an internal topic. Never changed for one that exists: it decides who belongs
/// where.
pub(super) const PARTITIONS: u32 = 16;
/// Replicas, if there are as many brokers.
const REPLICAS: usize = 3;
/// How long after its start a broker waits with an internal topic for others that have yet to
/// register.
const REGISTRATION_WAIT: Duration = Duration::from_secs(10);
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
    // A node that knows no brokers yet would choose one replica.
    node.await_current(timeout_ms).await?;
    let registration_wait = REGISTRATION_WAIT.saturating_sub(node.clock.uptime());
    brokers_registered(node.images.clone(), expected(&node.config), registration_wait).await;
    let replicas = replicas(&node.image());
    let command = CreateTopic {
        name: name.to_owned(),
        id: TopicId(node.tasks.random_id().into_bytes()),
        partitions: if [REGISTRY_TOPIC, AUDIT_TOPIC].contains(&name) { 1 } else { PARTITIONS },
        replication_factor: u16::try_from(replicas).expect("at most three"),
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

/// How many brokers there are at least, as far as is configured: where this controller is one, the
/// others are, too.
fn expected(config: &NodeConfig) -> usize {
    let are_brokers = config.roles.is_controller() && config.roles.is_broker();
    if are_brokers { config.controllers.len().min(REPLICAS) } else { 0 }
}

/// Waits until there are as many brokers as expected: the nodes of a new cluster register one after
/// the other, and a client may ask for a coordinator before the last has, while a topic keeps the
/// replicas that it is made with.
async fn brokers_registered(
    mut images: watch::Receiver<Arc<Image>>,
    expected: usize,
    wait: Duration,
) {
    let registered = images.wait_for(|image| image.brokers().count() >= expected);
    // An error: the broker is stopping, or has waited long enough.
    drop(tokio::time::timeout(wait, registered).await);
}

/// As many as there are brokers to hold them, alive or not: one that is away for a moment must not
/// cost a replica for good.
pub(crate) fn replicas(image: &Image) -> usize {
    image.brokers().filter(|node| !node.draining).count().clamp(1, REPLICAS)
}

fn settings(replicas: usize) -> TopicSettings {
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

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tidemark_controller::{IncarnationId, MetadataRecord};
    use tidemark_protocol::DirectoryId;

    use super::*;

    fn image(brokers: u32) -> Arc<Image> {
        let mut image = Image::default();
        for broker_id in 1..=brokers {
            let registered = MetadataRecord::BrokerRegistered {
                broker_id,
                incarnation: IncarnationId([1; 16]),
                directory: DirectoryId([1; 16]),
                host: "h".to_owned(),
                port: 1,
                rack: None,
                supports_access: true,
            };
            image.apply(u64::from(broker_id) - 1, &[registered]).unwrap();
        }
        Arc::new(image)
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_internal_topic_waits_for_the_brokers_of_a_new_cluster() {
        let three = ("controllers", "1@a:1,2@b:1,3@c:1");
        let expected = |settings: &[_]| expected(&NodeConfig::with(settings).unwrap());
        assert_eq!([expected(&[]), expected(&[three, ("roles", "broker")])], [0, 0]);
        let expected = expected(&[three]);
        assert_eq!(expected, 3);

        let (images_in, images) = watch::channel(image(2));
        let wait = |images| Box::pin(brokers_registered(images, expected, REGISTRATION_WAIT));
        let mut waiting = wait(images.clone());
        assert!((&mut waiting).now_or_never().is_none(), "one is missing");
        images_in.send_replace(image(3));
        assert!(waiting.now_or_never().is_some());
        // One that never comes is not waited for for ever.
        images_in.send_replace(image(2));
        wait(images).await;
    }
}
