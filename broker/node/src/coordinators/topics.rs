//! The internal topics: their names, their creation on first use, and the mapping of groups and
//! transactional ids to their partitions.

use tidemark_controller::{BucketConfig, Command, CreateTopic, Image, Topic};
use tidemark_protocol::{
    ErrorCode, Failure, PartitionIndex, TopicId,
    ids::{AUDIT_TOPIC, REGISTRY_TOPIC},
    messages::TopicSettings,
    partitioner::partition_for_key,
};

use crate::{Node, formation::possible_replicas};

/// Groups, their members and their offsets.
pub const GROUPS: &str = tidemark_partitions::GROUPS_TOPIC;
/// Transactional ids and their transactions.
pub const TRANSACTIONS: &str = tidemark_partitions::TRANSACTIONS_TOPIC;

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
pub fn partition_of(topic: &Topic, key: &str) -> PartitionIndex {
    partition_for_key(key.as_bytes(), topic.partition_count())
}

/// The partition of `__groups` that a group belongs to.
pub fn partition_of_group(image: &Image, group: &str) -> Result<PartitionIndex, Failure> {
    let topic = image.topic(GROUPS).ok_or_else(|| {
        let message = "there are no groups in this cluster yet: find the coordinator first";
        Failure::new(ErrorCode::NotCoordinator, message)
    })?;
    Ok(partition_of(topic, group))
}

/// The id of the topic, which is made if it is not there yet.
pub async fn ensure(node: &Node, name: &str, timeout_ms: u32) -> Result<TopicId, Failure> {
    ensure_with(node, name, TopicSettings::new(), timeout_ms).await
}

/// Like [`ensure`], with settings that replace those for coordinators.
pub async fn ensure_with(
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
    let image = tokio::time::timeout(crate::timeout(timeout_ms), known).await;
    let known = image.ok().and_then(Result::ok).and_then(|image| Some(image.topic(name)?.id));
    known.ok_or_else(|| {
        Failure::new(ErrorCode::NotReady, format!("{name} is not in this broker's metadata yet"))
    })
}

/// The replication factor of an internal topic that is created now.
pub fn replicas(image: &Image) -> u16 {
    possible_replicas(image, REPLICAS.into())
}

/// The value that a setting of an internal topic must keep, if `value` is another. Retention would delete
/// the topic's state, a backup would lack it, or its larger writes would fail. `None` resets the setting.
pub fn required_instead(setting: &str, value: Option<&str>) -> Option<String> {
    let required = match setting {
        "cleanup_policy" => "compact".to_owned(),
        "max_batch_bytes" => BATCH_BYTES_MAX.to_string(),
        "copy_to_bucket" if value.is_some() => "true".to_owned(),
        _ => return None,
    };
    (value != Some(&required)).then_some(required)
}

/// The commands that correct such settings, which releases up to 0.4.0 have accepted.
pub fn corrections(image: &Image) -> Vec<String> {
    let mut commands = Vec::new();
    for topic in [GROUPS, TRANSACTIONS, REGISTRY_TOPIC].into_iter().filter_map(|it| image.topic(it))
    {
        let derived = topic.settings();
        for name in ["cleanup_policy", "copy_to_bucket", "max_batch_bytes"] {
            let stored = topic.given.get(name).or(derived.get(name));
            if let Some(value) = required_instead(name, stored.map(String::as_str)) {
                // A topic that is compacted cannot be tiered.
                let is_tiered = BucketConfig::of(&topic.given).is_tiered;
                let unset = if is_tiered { " --unset remote.storage.enable" } else { "" };
                commands.push(format!(
                    "tidemark topic alter {} --set {name}={value}{unset}",
                    topic.name
                ));
            }
        }
    }
    commands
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

#[cfg(test)]
mod tests {
    use tidemark_controller::{FeatureLevel, Record, settings::understood};

    use super::*;

    fn image_with(name: &str, value: &str) -> Image {
        image_with_all(&[(name, value)])
    }

    fn image_with_all(stored: &[(&str, &str)]) -> Image {
        let mut given = settings(REPLICAS);
        given.extend(stored.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
        let created = Record::TopicCreated {
            id: TopicId([1; 16]),
            name: GROUPS.to_owned(),
            settings: understood(&given),
            given: Some(given),
        };
        let mut image = Image::default();
        image.apply(0, &[Record::LevelRaised { level: FeatureLevel::MINIMUM }, created]).unwrap();
        image
    }

    fn corrections_with(name: &str, value: &str) -> Vec<String> {
        corrections(&image_with(name, value))
    }

    #[test]
    fn retention_deletes_no_state_whatever_policy_is_stored() {
        for policy in ["delete", "compact,delete"] {
            let image = image_with("cleanup_policy", policy);
            let config = &image.topic(GROUPS).unwrap().config;
            assert_eq!((config.retention_ms, config.retention_bytes), (None, None));
            assert_eq!(Image::from_snapshot(&image.to_snapshot()).unwrap(), image);
        }
    }

    #[test]
    fn the_correction_of_a_tiered_topic_ends_its_tiering() {
        let image =
            image_with_all(&[("cleanup_policy", "delete"), ("remote.storage.enable", "true")]);
        let command = format!(
            "tidemark topic alter {GROUPS} --set cleanup_policy=compact --unset remote.storage.enable"
        );
        assert_eq!(corrections(&image), [command]);
    }

    #[test]
    fn a_stored_setting_that_loses_state_has_a_correction_that_is_accepted() {
        assert_eq!(corrections_with("segment_ms", "1000"), [""; 0]);
        for (name, wrong, right) in [
            ("cleanup_policy", "delete", "compact"),
            ("copy_to_bucket", "false", "true"),
            ("max_batch_bytes", "1024", "33554432"),
        ] {
            let command = format!("tidemark topic alter {GROUPS} --set {name}={right}");
            assert_eq!(corrections_with(name, wrong), [command]);
            assert_eq!(required_instead(name, Some(wrong)).as_deref(), Some(right));
            assert_eq!(required_instead(name, Some(right)), None);
        }
    }
}
