//! Lookups and names for topics and groups, which the API and the console share.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tidemark_client::{Admin, AdminError, OffsetSpec};
use tidemark_protocol::{
    Offset, PartitionIndex, TopicId, TopicPartition,
    messages::{GroupState, ListedOffset, TopicMetadata},
};

/// Longest part of a user's name in a group's history of offset changes, which takes 249 bytes.
const AUTHOR_BYTES_MAX: usize = 200;

/// All partitions of a topic.
pub fn partitions(topic: &TopicMetadata) -> Vec<(&str, PartitionIndex)> {
    (0..).take(topic.partitions.len()).map(|index| (topic.name.as_str(), index)).collect()
}

/// Looks up the same offset in each of these partitions.
pub async fn offsets(
    admin: &Admin,
    partitions: &[(&str, PartitionIndex)],
    spec: OffsetSpec,
) -> Result<Vec<Result<ListedOffset, AdminError>>, AdminError> {
    let queries: Vec<_> = partitions.iter().map(|(topic, index)| (*topic, *index, spec)).collect();
    admin.list_offsets(&queries).await
}

/// Looks up the same offset in all partitions of a topic. `None`: the lookup has failed for that one.
pub async fn known_offsets(
    admin: &Admin,
    topic: &TopicMetadata,
    spec: OffsetSpec,
) -> Result<Vec<Option<Offset>>, AdminError> {
    let listed = offsets(admin, &partitions(topic), spec).await?;
    Ok(listed.into_iter().map(|it| Some(it.ok()?.offset)).collect())
}

/// The names of these partitions' topics, except for deleted ones.
pub async fn topic_names(
    admin: &Admin,
    partitions: Vec<TopicPartition>,
) -> Result<BTreeMap<TopicId, Arc<str>>, AdminError> {
    admin.topic_names(partitions.iter().map(|it| it.topic_id).collect::<BTreeSet<_>>()).await
}

pub fn state_name(state: GroupState) -> &'static str {
    match state {
        GroupState::Empty => "empty",
        GroupState::Stable => "stable",
        GroupState::Reconciling
        | GroupState::PreparingRebalance
        | GroupState::CompletingRebalance => "rebalancing",
    }
}

/// Who changed a group's offsets, and through which `interface`, for the group's history.
pub fn author(user: &str, interface: &str) -> String {
    format!("{} ({interface})", &user[..user.floor_char_boundary(AUTHOR_BYTES_MAX)])
}
