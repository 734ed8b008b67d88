//! Reads and changes the settings of share groups and Streams groups.

use std::{collections::BTreeMap, time::Duration};

use tidemark_controller::{ChangeGroupSettings, Image, Submission};
use tidemark_node::{
    Node,
    coordinators::{
        group_settings::{
            self, STREAMS_HEARTBEAT_INTERVAL, STREAMS_INITIAL_DELAY, STREAMS_SESSION_TIMEOUT, find,
        },
        topics::{GROUPS, partition_of_group},
    },
    queues::{letter_rights, letters},
};
use tidemark_protocol::{
    ErrorCode, Failure, TopicId, TopicPartition,
    messages::{DescribeQueueRequest, Operation, QueueSettingsRequest, QueueSettingsResponse},
    queue::setting,
};
use tidemark_queue::settings::Setting;

use super::{administer::stored, require_group};
use crate::{Guarded, audit, timeout, topic};

/// How long a change waits for the group's coordinator to name the group's topics.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(2);

/// The value of a setting that a group does not set.
pub fn default_of(node: &Node, setting: &Setting) -> String {
    if let Some(default) = node.config.share_defaults.0.get(setting.name) {
        return default.clone();
    }
    let default = match setting.name {
        setting::SESSION_TIMEOUT | STREAMS_SESSION_TIMEOUT => node.config.group_session_timeout,
        setting::HEARTBEAT_INTERVAL | STREAMS_HEARTBEAT_INTERVAL => {
            node.config.group_heartbeat_interval
        }
        STREAMS_INITIAL_DELAY => node.config.group_initial_rebalance_delay,
        _ => return setting.default.to_owned(),
    };
    default.as_millis().to_string()
}

/// Sets settings, or with `None` restores their defaults, and waits until this broker knows of it.
pub async fn alter(
    broker: &Guarded,
    group: &str,
    changes: BTreeMap<String, Option<String>>,
    validate_only: bool,
    timeout_ms: u32,
) -> Result<(), Failure> {
    let attempt = audit::groups::configure(broker, group, &changes).unless(validate_only);
    attempt
        .run(
            |broker| async move { apply(&broker, group, changes, validate_only, timeout_ms).await },
        )
        .await
}

async fn apply(
    broker: &Guarded,
    group: &str,
    mut changes: BTreeMap<String, Option<String>>,
    validate_only: bool,
    timeout_ms: u32,
) -> Result<(), Failure> {
    let image = broker.image();
    require_group(broker, &image, Operation::AlterConfigs, group)?;
    for (name, value) in &mut changes {
        let setting = find(name)?;
        *value = value.as_ref().map(|value| setting.canonical(value)).transpose()?;
    }
    if let Some(Some(name)) = changes.get(setting::DEAD_LETTER_TOPIC)
        && !name.is_empty()
    {
        // Brokers will write to it for the caller.
        broker.require_by(&image, Operation::Write, topic(name))?;
        let id = letters::topic(&image, name)?.id;
        // The leaders check it too, because the group may start in the topic later.
        if known_topics(broker, &image, group).await.contains(&id) {
            return Err(letters::read_by_group(name));
        }
    }
    let asked = format!("{changes:?}");
    let before = image.group_settings(group).cloned().unwrap_or_default();
    if letter_rights::record(image.access(), broker.caller(), &before, &mut changes) {
        require_read_of_topics(broker, &image, group).await?;
    }
    if validate_only {
        return Ok(());
    }
    let change = ChangeGroupSettings::new(group.to_owned(), changes);
    let submission = Submission::ChangeGroupSettings(change.clone());
    let images = broker.images.clone();
    let is_done = |image: &Image| change.is_in(image);
    let outcome =
        broker.control.submit_until(&submission, images, is_done, timeout(timeout_ms)).await;
    let (user, client) = (&broker.caller().identity, broker.caller().peer_ip.to_canonical());
    match &outcome {
        Ok(()) => tracing::info!(%user, %client, ?group, "group settings changed: {asked}"),
        Err(failure) if failure.code != ErrorCode::InvalidConfig => {
            tracing::info!(%user, %client, ?group, "group settings may still change: {asked}");
        }
        Err(_) => {}
    }
    outcome
}

/// Refuses a change that would only stall the group's dead letters. The leaders authorize each copy, so
/// nothing depends on an answer from the coordinator.
async fn require_read_of_topics(
    broker: &Guarded,
    image: &Image,
    group: &str,
) -> Result<(), Failure> {
    if !image.access().enforced {
        return Ok(());
    }
    let topics = known_topics(broker, image, group).await;
    if topics.into_iter().all(|id| broker.require_id(image, Operation::Read, id).is_ok()) {
        return Ok(());
    }
    // The caller may not be allowed to know the topic's name.
    let message = format!(
        "dead letters have copies of the records of group {group:?}, so this change requires `read` \
         on all topics of the group; an administrator can add an ACL with `tidemark user grant`"
    );
    Err(Failure::new(ErrorCode::TopicNotAuthorized, message))
}

/// The group's topics, or none if its coordinator does not respond in time.
async fn known_topics(broker: &Guarded, image: &Image, group: &str) -> Vec<TopicId> {
    let asking = Box::pin(topics_of(broker, image, group));
    tokio::time::timeout(COORDINATOR_TIMEOUT, asking).await.ok().flatten().unwrap_or_default()
}

async fn topics_of(broker: &Guarded, image: &Image, group: &str) -> Option<Vec<TopicId>> {
    let partition = partition_of_group(image, group).ok()?;
    let id = TopicPartition { topic_id: image.topic(GROUPS)?.id, partition };
    let coordinator = image.partition(id)?.leader?;
    let partitions = if coordinator == broker.id {
        stored(broker, group).await.into_iter().map(|(_, one)| one).collect()
    } else {
        let (peers, request) =
            (broker.control.peers(), DescribeQueueRequest::new(group.to_owned()));
        peers.call(coordinator, &request, COORDINATOR_TIMEOUT).await.ok()?.partitions
    };
    Some(partitions.into_iter().map(|one| one.partition.topic_id).collect())
}

/// Serves [`QueueSettingsRequest`].
pub async fn queue_settings(
    broker: Guarded,
    request: QueueSettingsRequest,
) -> Result<QueueSettingsResponse, Failure> {
    let QueueSettingsRequest { group, changes, timeout_ms, .. } = request;
    if changes.is_empty() {
        require_group(&broker, &broker.image(), Operation::DescribeConfigs, &group)?;
    } else {
        alter(&broker, &group, changes, false, timeout_ms).await?;
    }
    let mut response = QueueSettingsResponse::default();
    response.given = broker.image().group_settings(&group).cloned().unwrap_or_default();
    response.given.retain(|name, _| find(name).is_ok());
    response.defaults =
        group_settings::all().map(|it| (it.name.to_owned(), default_of(&broker, it))).collect();
    Ok(response)
}
