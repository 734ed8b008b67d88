//! Administration of groups: list, describe, delete groups and offsets.
//!
//! Members that use the native protocol are shown like Kafka consumers, so that Kafka's tools see
//! every group.

use std::collections::BTreeSet;

use bytes::Bytes;
use tidemark_coordinator::groups::{
    Assignor, CONSUMER, GroupDescription, MemberDescription, Subscription, streams,
};
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    kafka::{
        ResponseError, StrBytes, encode_embedded,
        messages::{
            ApiKey, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
            ConsumerProtocolAssignment, ConsumerProtocolSubscription, DeleteGroupsRequest,
            DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse, ListGroupsRequest,
            ListGroupsResponse, OffsetDeleteRequest, OffsetDeleteResponse, TopicName,
            consumer_group_describe_response::{self as described, Assignment, Member},
            consumer_protocol_assignment::TopicPartition as AssignedPartitions,
            delete_groups_response::DeletableGroupResult,
            describe_groups_response::{DescribedGroup, DescribedGroupMember},
            list_groups_response::ListedGroup,
            offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic},
        },
    },
    messages::{DeleteGroupRequest, DeleteOffsetsRequest, GroupState, Operation, STREAMS},
    queue::SHARE,
};
use tidemark_service::{
    HIDDEN, group as group_named,
    groups::{
        administer,
        inspect::{self, Listings},
        offsets,
    },
};
use uuid::Uuid;

use crate::{Context, TIMEOUT_MS, distinct, reply::refused, security::authorized_operations};

/// Kafka's name for an assignor that spreads partitions evenly and keeps them where they are.
pub(crate) const UNIFORM: &str = "uniform";
/// The version in which this broker encodes subscriptions and assignments.
const CONSUMER_PROTOCOL_VERSION: i16 = 0;
/// First versions that have these fields.
const LIST_WITH_STATE: i16 = 4;
const LIST_WITH_TYPE: i16 = 5;
const DESCRIBE_WITH_INSTANCE: i16 = 4;
const DESCRIBE_WITH_MESSAGE: i16 = 6;

pub(crate) async fn list_groups(
    context: Context,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let Listings { groups, unavailable, .. } = match inspect::listings(&context.broker).await {
        Ok(found) => found,
        Err(failure) => {
            let code = refused(&context, ApiKey::ListGroups, &failure);
            return ListGroupsResponse::default().with_error_code(code);
        }
    };
    let wanted = |filter: &[StrBytes], value: &str| {
        filter.is_empty() || filter.iter().any(|one| one.eq_ignore_ascii_case(value))
    };
    let mut listed = Vec::with_capacity(groups.len());
    for group in groups {
        let is_classic = is_classic(group.is_classic, &group.protocol_type);
        // Other groups have their protocol type, `consumer`, `share` or `streams`, as their type.
        let kind = if is_classic { "classic".to_owned() } else { group.protocol_type.clone() };
        let state = if kind == STREAMS {
            streams::state_name(group.state)
        } else {
            state_name(group.state)
        };
        if !wanted(&request.states_filter, state) || !wanted(&request.types_filter, &kind) {
            continue;
        }
        let mut shown = ListedGroup::default()
            .with_group_id(StrBytes::from_string(group.group).into())
            .with_protocol_type(StrBytes::from_string(group.protocol_type));
        if context.version >= LIST_WITH_STATE {
            shown = shown.with_group_state(StrBytes::from_static_str(state));
        }
        if context.version >= LIST_WITH_TYPE {
            shown = shown.with_group_type(StrBytes::from_string(kind));
        }
        listed.push(shown);
    }
    let failed = unavailable.first();
    let code = failed.map(|one| refused(&context, ApiKey::ListGroups, &one.failure));
    ListGroupsResponse::default().with_error_code(code.unwrap_or_default()).with_groups(listed)
}

/// Whether Kafka would call the group a classic one. To it, a group that only committed offsets, and
/// so has no protocol type, is one too.
fn is_classic(is_classic: bool, protocol_type: &str) -> bool {
    is_classic || protocol_type.is_empty()
}

pub(crate) fn state_name(state: GroupState) -> &'static str {
    match state {
        GroupState::Empty => "Empty",
        GroupState::Reconciling => "Reconciling",
        GroupState::Stable => "Stable",
        GroupState::PreparingRebalance => "PreparingRebalance",
        GroupState::CompletingRebalance => "CompletingRebalance",
    }
}

pub(crate) async fn describe_groups(
    context: Context,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let mut groups = Vec::new();
    for group in distinct(request.groups, |group| group.0.clone()) {
        let found = inspect::description(&context.broker, &group, TIMEOUT_MS).await;
        let found = found.and_then(|found| {
            // Clients that know this version have another request for these groups. Older ones see
            // them here, which is more than Kafka shows them.
            let has_other =
                context.version >= DESCRIBE_WITH_MESSAGE || found.protocol_type == SHARE;
            if !has_other || is_classic(found.is_classic, &found.protocol_type) {
                return Ok(found);
            }
            let message = format!("group {:?} is not a classic group", found.group);
            Err(Failure::new(ErrorCode::UnknownGroup, message))
        });
        let shown = DescribedGroup::default().with_group_id(group);
        let mut shown = match found {
            Ok(found) => describe(&context, shown, found),
            // Kafka reports an unknown group as dead. Before version 6 that is not an error.
            Err(failure) if is_unknown(&failure) && context.version < DESCRIBE_WITH_MESSAGE => {
                shown.with_group_state(StrBytes::from_static_str("Dead"))
            }
            Err(failure) => {
                let code = refused(&context, ApiKey::DescribeGroups, &failure);
                let message = StrBytes::from_string(failure.message);
                let has_message = context.version >= DESCRIBE_WITH_MESSAGE;
                shown
                    .with_error_code(code)
                    .with_error_message(has_message.then_some(message))
                    .with_group_state(StrBytes::from_static_str("Dead"))
            }
        };
        if request.include_authorized_operations && shown.error_code == 0 {
            shown.authorized_operations =
                authorized_operations(&context.broker, group_named(&shown.group_id));
        }
        groups.push(shown);
    }
    DescribeGroupsResponse::default().with_groups(groups)
}

fn is_unknown(failure: &Failure) -> bool {
    failure.code == ErrorCode::UnknownGroup
}

fn describe(context: &Context, shown: DescribedGroup, found: GroupDescription) -> DescribedGroup {
    // Until then its members may change their minds.
    let has_agreed = found.state == GroupState::Stable;
    let members = found.members.into_iter().map(|member| {
        let (metadata, assignment) = if found.is_classic {
            let metadata = if has_agreed { member.classic_metadata.into() } else { Bytes::new() };
            (metadata, member.classic_assignment.into())
        } else {
            as_consumer(context, &member)
        };
        let instance = member.instance.filter(|_| context.version >= DESCRIBE_WITH_INSTANCE);
        DescribedGroupMember::default()
            .with_member_id(StrBytes::from_string(member.member))
            .with_group_instance_id(instance.map(StrBytes::from_string))
            .with_client_id(StrBytes::from_string(member.client_id))
            .with_client_host(StrBytes::from_string(format!("/{}", member.host)))
            .with_member_metadata(metadata)
            .with_member_assignment(assignment)
    });
    shown
        .with_group_state(StrBytes::from_static_str(state_name(found.state)))
        .with_protocol_type(StrBytes::from_string(found.protocol_type))
        .with_protocol_data(StrBytes::from_string(
            found.protocol.filter(|_| has_agreed).unwrap_or_default(),
        ))
        .with_members(members.collect())
}

/// The subscription and assignment that a Kafka consumer would send in this member's place.
fn as_consumer(context: &Context, member: &MemberDescription) -> (Bytes, Bytes) {
    let topics = context.by_topic(member.assigned.iter().copied());
    let names = topics.iter().map(|(name, ..)| name.clone());
    let subscription = ConsumerProtocolSubscription::default().with_topics(names.collect());
    let assigned = topics.into_iter().map(|(name, _, partitions)| {
        AssignedPartitions::default().with_topic(TopicName(name)).with_partitions(partitions)
    });
    let assignment =
        ConsumerProtocolAssignment::default().with_assigned_partitions(assigned.collect());
    let subscription = encode_embedded(&subscription, CONSUMER_PROTOCOL_VERSION);
    let assignment = encode_embedded(&assignment, CONSUMER_PROTOCOL_VERSION);
    (subscription.unwrap_or_default(), assignment.unwrap_or_default())
}

/// Groups with server-side assignment (KIP-848). For a classic group clients fall back to the older
/// request.
pub(crate) async fn describe_consumer_groups(
    context: Context,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let mut groups = Vec::new();
    for group in distinct(request.group_ids, |group| group.0.clone()) {
        if group.is_empty() {
            let unnamed = described::DescribedGroup::default().with_group_id(group);
            groups.push(unnamed.with_error_code(ResponseError::InvalidGroupId.code()));
            continue;
        }
        let found = inspect::description(&context.broker, &group, TIMEOUT_MS).await;
        let found = found.and_then(|found| {
            let message =
                format!("group {:?} is not a group of the consumer protocol", found.group);
            let is_consumer = !found.is_classic && found.protocol_type == CONSUMER;
            if is_consumer {
                Ok(found)
            } else {
                Err(Failure::new(ErrorCode::UnknownGroup, message))
            }
        });
        let mut shown = described::DescribedGroup::default().with_group_id(group);
        if request.include_authorized_operations && found.is_ok() {
            shown.authorized_operations =
                authorized_operations(&context.broker, group_named(&shown.group_id));
        }
        groups.push(match found {
            Ok(found) => shown
                .with_group_state(StrBytes::from_static_str(state_name(found.state)))
                .with_group_epoch(found.epoch)
                .with_assignment_epoch(found.epoch)
                .with_assignor_name(StrBytes::from_static_str(
                    found.assignor.map_or("", assignor_name),
                ))
                .with_members(found.members.into_iter().map(|one| member(&context, one)).collect()),
            Err(failure) => shown
                .with_error_code(refused(&context, ApiKey::ConsumerGroupDescribe, &failure))
                .with_error_message(Some(StrBytes::from_string(failure.message))),
        });
    }
    ConsumerGroupDescribeResponse::default().with_groups(groups)
}

fn assignor_name(assignor: Assignor) -> &'static str {
    if assignor == Assignor::Sticky { UNIFORM } else { assignor.name() }
}

fn member(context: &Context, member: MemberDescription) -> Member {
    let assignment = |partitions: &BTreeSet<TopicPartition>| {
        let topics = context.by_topic(partitions.iter().copied()).into_iter().map(
            |(name, id, partitions)| {
                described::TopicPartitions::default()
                    .with_topic_id(Uuid::from_bytes(id.0))
                    .with_topic_name(TopicName(name))
                    .with_partitions(partitions)
            },
        );
        Assignment::default().with_topic_partitions(topics.collect())
    };
    let Subscription { topics, regex } = member.subscription;
    let image = context.broker.image();
    let may_see = |name: &String| {
        context.broker.may(&image, Operation::Describe, tidemark_service::topic(name))
    };
    let topics = topics.into_iter().filter(may_see).map(StrBytes::from_string);
    Member::default()
        .with_assignment(assignment(&member.assigned))
        .with_target_assignment(assignment(&member.target))
        .with_member_id(StrBytes::from_string(member.member))
        .with_instance_id(member.instance.map(StrBytes::from_string))
        .with_member_epoch(member.epoch)
        .with_member_type(i8::from(!member.is_classic))
        .with_rack_id(member.rack.map(StrBytes::from_string))
        .with_subscribed_topic_names(topics.map(TopicName).collect())
        .with_subscribed_topic_regex(Some(StrBytes::from_string(regex.unwrap_or_default())))
        .with_client_id(StrBytes::from_string(member.client_id))
        .with_client_host(StrBytes::from_string(format!("/{}", member.host)))
}

pub(crate) async fn delete_groups(
    context: Context,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let mut results = Vec::with_capacity(request.groups_names.len());
    for group in request.groups_names {
        let delete = DeleteGroupRequest { group: group.to_string(), timeout_ms: TIMEOUT_MS };
        let deleted = administer::delete_group(context.broker.clone(), delete).await;
        let code = deleted.map_err(|mut error| {
            // Kafka's clients expect this, and retry.
            if error.code == ErrorCode::NotLeaderAfterAppend {
                error.code = ErrorCode::NotCoordinator;
            }
            refused(&context, ApiKey::DeleteGroups, &error)
        });
        results.push(
            DeletableGroupResult::default()
                .with_group_id(group)
                .with_error_code(code.err().unwrap_or_default()),
        );
    }
    DeleteGroupsResponse::default().with_results(results)
}

pub(crate) async fn delete_offsets(
    context: Context,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let mut partitions = Vec::new();
    for topic in &request.topics {
        let asked = topic.partitions.iter();
        partitions.extend(asked.map(|one| context.partition(&topic.name, one.partition_index)));
    }
    let delete = DeleteOffsetsRequest {
        group: request.group_id.to_string(),
        partitions,
        timeout_ms: TIMEOUT_MS,
    };
    let count = delete.partitions.len();
    let outcomes = match offsets::delete_offsets(context.broker.clone(), delete).await {
        Ok(deleted) => deleted.partitions,
        // The members are no consumers, so their topics are unknown and all offsets may be in use.
        Err(failure) if failure.code == ErrorCode::GroupNotEmpty => vec![Err(failure); count],
        Err(failure) => {
            let code = refused(&context, ApiKey::OffsetDelete, &failure);
            return OffsetDeleteResponse::default().with_error_code(code);
        }
    };
    let mut codes = outcomes.into_iter().map(|outcome| match outcome {
        Ok(()) => 0,
        // A member reads the topic.
        Err(failure) if failure.code == ErrorCode::GroupNotEmpty => {
            ResponseError::GroupSubscribedToTopic.code()
        }
        Err(failure) => refused(&context, ApiKey::OffsetDelete, &failure),
    });
    let topics = request.topics.into_iter().map(|topic| {
        let id = context.topic_id(&topic.name);
        let answers = topic.partitions.iter().zip(codes.by_ref()).map(|(one, code)| {
            let partition = crate::partition(id, one.partition_index);
            let is_missing = id != HIDDEN && context.broker.image().partition(partition).is_none();
            let unknown = ResponseError::UnknownTopicOrPartition.code();
            OffsetDeleteResponsePartition::default()
                .with_partition_index(one.partition_index)
                .with_error_code(if is_missing { unknown } else { code })
        });
        let answers = answers.collect();
        OffsetDeleteResponseTopic::default().with_name(topic.name).with_partitions(answers)
    });
    OffsetDeleteResponse::default().with_topics(topics.collect())
}
