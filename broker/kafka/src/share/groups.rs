//! `ShareGroupHeartbeat` and `ShareGroupDescribe`.

use std::time::Duration;

use tidemark_coordinator::groups::{GroupDescription, MemberDescription, ShareHeartbeat};
use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::{
        StrBytes,
        messages::{
            ApiKey, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
            ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, TopicName,
            share_group_describe_response::{self as described, DescribedGroup, Member},
            share_group_heartbeat_response::{Assignment, TopicPartitions},
        },
    },
    messages::Operation,
    queue::SHARE,
};
use tidemark_queue::settings::Start;
use tidemark_service::{groups::inspect, queues::membership};
use uuid::Uuid;

use crate::{
    Context, TIMEOUT_MS, distinct,
    groups::{admin::state_name, classic::shown},
    milliseconds,
    reply::refused,
    security::authorized_operations,
};

/// The name of Kafka's only assignor for share groups.
const ASSIGNOR: &str = "simple";

pub(crate) async fn heartbeat(
    context: Context,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let topics = request.subscribed_topic_names;
    let beat = ShareHeartbeat {
        group: request.group_id.to_string(),
        member: request.member_id.to_string(),
        epoch: request.member_epoch,
        rack: request.rack_id.map(|rack| rack.to_string()),
        client_id: shown(context.client_id.as_deref().unwrap_or_default()).to_owned(),
        topics: topics.map(|names| names.iter().map(|name| name.to_string()).collect()),
        ..ShareHeartbeat::default()
    };
    let membership = match membership::heartbeat(&context.broker, beat, Start::Latest).await {
        Ok(membership) => membership,
        Err(failure) => {
            return ShareGroupHeartbeatResponse::default()
                .with_error_code(refused(&context, ApiKey::ShareGroupHeartbeat, &failure))
                .with_error_message(Some(StrBytes::from_string(failure.message)));
        }
    };
    let assignment = membership.assignment.map(|assigned| {
        let topics = context.by_topic(assigned).into_iter().map(|(_, id, partitions)| {
            TopicPartitions::default()
                .with_topic_id(Uuid::from_bytes(id.0))
                .with_partitions(partitions)
        });
        Assignment::default().with_topic_partitions(topics.collect())
    });
    let interval = Duration::from_millis(membership.heartbeat_interval_ms);
    ShareGroupHeartbeatResponse::default()
        .with_member_id(Some(request.member_id))
        .with_member_epoch(membership.epoch)
        .with_heartbeat_interval_ms(milliseconds(interval))
        .with_assignment(assignment)
}

pub(crate) async fn describe(
    context: Context,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let mut groups = Vec::new();
    for group in distinct(request.group_ids, |group| group.0.clone()) {
        let found =
            inspect::description(&context.broker, &group, TIMEOUT_MS).await.and_then(is_shared);
        let mut shown = DescribedGroup::default().with_group_id(group);
        if request.include_authorized_operations && found.is_ok() {
            shown.authorized_operations =
                authorized_operations(&context.broker, tidemark_service::group(&shown.group_id));
        }
        groups.push(match found {
            Ok(found) => shown
                .with_group_state(StrBytes::from_static_str(state_name(found.state)))
                .with_group_epoch(found.epoch)
                .with_assignment_epoch(found.epoch)
                .with_assignor_name(StrBytes::from_static_str(ASSIGNOR))
                .with_members(found.members.into_iter().map(|one| member(&context, one)).collect()),
            Err(failure) => shown
                .with_error_code(refused(&context, ApiKey::ShareGroupDescribe, &failure))
                .with_error_message(Some(StrBytes::from_string(failure.message))),
        });
    }
    ShareGroupDescribeResponse::default().with_groups(groups)
}

fn is_shared(found: GroupDescription) -> Result<GroupDescription, Failure> {
    if !found.is_classic && found.protocol_type == SHARE {
        return Ok(found);
    }
    Err(Failure::new(
        ErrorCode::UnknownGroup,
        format!("group {:?} is not a share group", found.group),
    ))
}

fn member(context: &Context, member: MemberDescription) -> Member {
    let assigned = context.by_topic(member.assigned).into_iter().map(|(name, id, partitions)| {
        described::TopicPartitions::default()
            .with_topic_id(Uuid::from_bytes(id.0))
            .with_topic_name(TopicName(name))
            .with_partitions(partitions)
    });
    let image = context.broker.image();
    let may_see = |name: &String| {
        context.broker.may(&image, Operation::Describe, tidemark_service::topic(name))
    };
    let topics = member.subscription.topics.into_iter().filter(may_see).map(StrBytes::from_string);
    Member::default()
        .with_member_id(StrBytes::from_string(member.member))
        .with_rack_id(member.rack.map(StrBytes::from_string))
        .with_member_epoch(member.epoch)
        .with_client_id(StrBytes::from_string(member.client_id))
        .with_client_host(StrBytes::from_string(format!("/{}", member.host)))
        .with_subscribed_topic_names(topics.map(TopicName).collect())
        .with_assignment(described::Assignment::default().with_topic_partitions(assigned.collect()))
}
