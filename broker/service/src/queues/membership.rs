//! Heartbeats of share groups, and their start in topics that are new to them.
//!
//! The start is committed before a member is assigned the partition. With `latest`, a member that has its
//! assignment therefore misses no later record.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use tidemark_controller::Image;
use tidemark_coordinator::groups::{ShareHeartbeat, ShareMembership};
use tidemark_node::queues::settings_of;
use tidemark_protocol::{
    BrokerId, Failure, Offset, TopicPartition,
    messages::{
        ListOffsetsPartition, ListOffsetsRequest, OffsetQuery, Operation, QueueHeartbeatRequest,
        QueueHeartbeatResponse,
    },
};
use tidemark_queue::settings::Start;
use tokio::time::timeout;

use super::require_group;
use crate::{Guarded, list_offsets::list_offsets, topic};

/// Longest wait for the offsets of a leader. librdkafka gives up on a heartbeat after its interval.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(1);
/// The heartbeat interval while some partition has no start.
const UNSTARTED_INTERVAL_MS: u64 = 1_000;

/// Has a member join, stay or leave. `start` applies unless the group has a setting for it.
pub async fn heartbeat(
    broker: &Guarded,
    mut beat: ShareHeartbeat,
    start: Start,
) -> Result<ShareMembership, Failure> {
    let (image, group) = (broker.image(), beat.group.clone());
    let needs = admit(broker, &image, &group, beat.topics.iter().flatten())?;
    let settings = settings_of(broker, &image, &group);
    beat.host = broker.caller().peer_ip.to_string();
    beat.session_timeout_ms = settings.session_timeout_ms;
    beat.heartbeat_interval_ms = settings.heartbeat_interval_ms;
    let ask = |beat: ShareHeartbeat, needs| {
        broker.coordinators.decide_on_shares(&group, needs, move |shares| shares.heartbeat(&beat))
    };
    let mut membership = ask(beat.clone(), needs).await?;
    if !membership.unstarted.is_empty() {
        start_group(broker, &group, &membership.unstarted, start).await?;
        membership = ask(beat, Vec::new()).await?;
    }
    if !membership.unstarted.is_empty() {
        membership.heartbeat_interval_ms =
            membership.heartbeat_interval_ms.min(UNSTARTED_INTERVAL_MS);
    }
    Ok(membership)
}

/// Serves [`QueueHeartbeatRequest`].
pub async fn queue_heartbeat(
    broker: Guarded,
    request: QueueHeartbeatRequest,
) -> Result<QueueHeartbeatResponse, Failure> {
    let QueueHeartbeatRequest { group, topics, starts_at_end, member, epoch, client_id, .. } =
        request;
    let start = if starts_at_end { Start::Latest } else { Start::Earliest };
    let (topics, mut response) = (BTreeSet::from_iter(topics), QueueHeartbeatResponse::default());
    let Some(member) = member else {
        let needs = admit(&broker, &broker.image(), &group, &topics)?;
        let name = group.clone();
        let unstarted = broker
            .coordinators
            .decide_on_shares(&group, needs, move |it| it.unstarted(&name, &topics));
        start_group(&broker, &group, &unstarted.await?, start).await?;
        return Ok(response);
    };
    let topics = Some(topics);
    let beat =
        ShareHeartbeat { group, member, epoch, client_id, topics, ..ShareHeartbeat::default() };
    let membership = heartbeat(&broker, beat, start).await?;
    response.epoch = membership.epoch;
    response.heartbeat_interval_ms =
        u32::try_from(membership.heartbeat_interval_ms).unwrap_or(u32::MAX);
    Ok(response)
}

/// Checks the caller's permissions. Returns the last partition of each topic that exists, which the
/// coordinator must know of.
fn admit<'a>(
    broker: &Guarded,
    image: &Image,
    group: &str,
    topics: impl IntoIterator<Item = &'a String>,
) -> Result<Vec<TopicPartition>, Failure> {
    require_group(broker, image, Operation::Read, group)?;
    let mut needs = Vec::new();
    for name in topics {
        broker.require_by(image, Operation::Describe, topic(name))?;
        needs.extend(image.topic(name).map(|topic| TopicPartition {
            topic_id: topic.id,
            partition: topic.partition_count().saturating_sub(1),
        }));
    }
    Ok(needs)
}

/// Starts the group in those of the partitions whose leaders answer.
async fn start_group(
    broker: &Guarded,
    group: &str,
    partitions: &[TopicPartition],
    start: Start,
) -> Result<(), Failure> {
    let image = broker.image();
    let settings = settings_of(broker, &image, group);
    let (query, timestamp_ms) = match settings.start.unwrap_or(start) {
        Start::Earliest => (OffsetQuery::Earliest, 0),
        Start::Ago(ms) => {
            (OffsetQuery::Timestamp, broker.clock.wall_ms().saturating_sub_unsigned(ms).max(0))
        }
        Start::Latest => (OffsetQuery::Latest, 0),
    };
    let mut by_leader = BTreeMap::<BrokerId, Vec<_>>::new();
    for &partition in partitions {
        if let Some(leader) = image.partition(partition).and_then(|partition| partition.leader) {
            let wanted =
                ListOffsetsPartition { partition, leader_epoch: None, query, timestamp_ms };
            by_leader.entry(leader).or_default().push(wanted);
        }
    }
    let asked = by_leader.into_iter().map(|(leader, partitions)| {
        offsets_at(broker, leader, ListOffsetsRequest { partitions, isolation: settings.isolation })
    });
    let starts: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    if starts.is_empty() {
        return Ok(());
    }
    let name = group.to_owned();
    broker
        .coordinators
        .decide_on_shares(group, Vec::new(), move |it| it.start(&name, &starts))
        .await
}

/// The offsets that a leader finds in time. The next heartbeat asks for the others again.
async fn offsets_at(
    broker: &Guarded,
    leader: BrokerId,
    request: ListOffsetsRequest,
) -> Vec<(TopicPartition, Offset)> {
    let ids: Vec<_> = request.partitions.iter().map(|wanted| wanted.partition).collect();
    let asking = async {
        if leader == broker.id {
            return Some(list_offsets(broker, request).await);
        }
        Some(broker.control.peers().ask(leader, &request, OFFSETS_TIMEOUT).await.ok()?.0)
    };
    let response = timeout(OFFSETS_TIMEOUT, Box::pin(asking)).await.ok().flatten();
    let listed = ids.into_iter().zip(response.into_iter().flat_map(|response| response.partitions));
    listed.filter_map(|(id, listed)| Some((id, listed.ok()?.offset))).collect()
}
