//! The requests with which a leader opens and stores a queue: sent to the group's coordinator, and served
//! there.

use std::time::Duration;

use tidemark_controller::Image;
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, PartitionIndex,
    messages::{OpenQueueRequest, OpenQueueResponse, WriteQueuesRequest, WriteQueuesResponse},
};

use super::Shared;
use crate::coordinators::{
    Coordinators,
    topics::{GROUPS, partition_of},
};

/// Longest wait for another broker's response.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Serves [`OpenQueueRequest`] at the coordinator.
pub async fn open(
    coordinators: &Coordinators,
    request: OpenQueueRequest,
) -> Result<OpenQueueResponse, Failure> {
    let group = request.group.clone();
    coordinators.decide_on_shares(&group, Vec::new(), move |shares| shares.open(&request)).await
}

/// Serves [`WriteQueuesRequest`] at the coordinator.
pub async fn write(
    coordinators: &Coordinators,
    request: WriteQueuesRequest,
) -> Result<WriteQueuesResponse, Failure> {
    let mut response = WriteQueuesResponse::default();
    if let Some(group) = request.writes.first().map(|write| write.group.clone()) {
        let stored = coordinators.decide_on_shares(&group, Vec::new(), move |shares| {
            Ok(request.writes.into_iter().map(|write| shares.store(write)).collect())
        });
        response.writes = stored.await?;
    }
    Ok(response)
}

pub(super) async fn open_anywhere(
    shared: &Shared,
    coordinator: PartitionIndex,
    request: &OpenQueueRequest,
) -> Result<OpenQueueResponse, Failure> {
    match other_broker(shared, coordinator)? {
        None => open(&shared.coordinators, request.clone()).await,
        Some(broker) => shared.node.control.peers().call(broker, request, TIMEOUT).await,
    }
}

pub(super) async fn write_anywhere(
    shared: &Shared,
    coordinator: PartitionIndex,
    request: WriteQueuesRequest,
) -> Result<WriteQueuesResponse, Failure> {
    match other_broker(shared, coordinator)? {
        None => write(&shared.coordinators, request).await,
        Some(broker) => shared.node.control.peers().call(broker, &request, TIMEOUT).await,
    }
}

/// The partition of `__groups` that a group belongs to.
pub(super) fn coordinator_of(image: &Image, group: &str) -> Result<PartitionIndex, Failure> {
    let topic = image.topic(GROUPS);
    let none = || Failure::new(ErrorCode::UnknownGroup, "there are no groups in this cluster yet");
    topic.map(|topic| partition_of(topic, group)).ok_or_else(none)
}

/// The leader of a partition of `__groups`. `None`: this broker.
fn other_broker(shared: &Shared, coordinator: PartitionIndex) -> Result<Option<BrokerId>, Failure> {
    let image = shared.node.image();
    let leader = image.topic(GROUPS).and_then(|topic| topic.partition(coordinator)?.leader);
    let leader = leader.ok_or_else(|| {
        Failure::new(ErrorCode::NotCoordinator, format!("{GROUPS}/{coordinator} has no leader"))
    })?;
    Ok((leader != shared.node.id).then_some(leader))
}
