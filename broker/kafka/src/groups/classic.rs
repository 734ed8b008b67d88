//! Members of classic groups: join, sync, heartbeat, leave. [`KafkaHandler::answer_in_line`] explains
//! the two stages of each.

use std::future::ready;

use futures_util::{FutureExt, future::BoxFuture};
use tidemark_coordinator::{
    GroupCoordinator,
    groups::{ClassicHeartbeat, JoinGroup, JoinedGroup, LeaveGroup, LeavingMember, SyncGroup},
    limits::{ID_BYTES_MAX, NAME_BYTES_MAX},
};
use tidemark_node::coordinators::CarryOut;
use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::{
        ResponseError, StrBytes,
        error::to_kafka,
        messages::{
            ApiKey, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse,
            LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
            join_group_response::JoinGroupResponseMember, leave_group_response::MemberResponse,
        },
    },
};
use tidemark_security::audit::Action;
use tidemark_service::{
    audit::{Attempt, NONE},
    groups::classic::{self, Joined},
};

use crate::{Context, mistakes, reply::refused, unsigned};

/// From this version on a client joins a second time, with the id that the first answer gives it
/// (KIP-394).
const JOINS_TWICE: i16 = 4;
/// First versions that have these fields, or no longer have them.
const WITH_REBALANCE_TIMEOUT: i16 = 1;
const WITH_PROTOCOL_TYPE: i16 = 7;
const WITH_SKIPPED_ASSIGNMENT: i16 = 9;
const SYNC_WITH_PROTOCOL: i16 = 5;
const LEAVE_WITH_MEMBERS: i16 = 3;
/// What a new member's id has behind a name: a hyphen and a UUID.
const ID_BYTES: usize = 37;
/// Kafka Streams asks for rebalance timeouts of weeks. The broker waits for no member longer than a
/// day.
pub(crate) const REBALANCE_TIMEOUT_MS_MAX: u32 = 24 * 60 * 60 * 1000;

/// What a group remembers of a client's id, which may be longer. It is there for people.
pub(crate) fn shown(client_id: &str) -> &str {
    &client_id[..client_id.floor_char_boundary(NAME_BYTES_MAX)]
}

/// Kafka accepts an empty `group.instance.id` in the classic protocol. Such a member is not static here.
pub(crate) fn instance_id(instance: Option<&str>) -> Option<String> {
    instance.filter(|instance| !instance.is_empty()).map(str::to_owned)
}

/// The coordinator's error for a long name would blame the group's.
pub(crate) fn check_instance(instance: Option<&str>) -> Result<(), Failure> {
    let bytes = instance.map_or(0, str::len);
    if bytes <= ID_BYTES_MAX {
        return Ok(());
    }
    let message = format!("`group.instance.id` has {bytes} bytes; the limit is {ID_BYTES_MAX}");
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}

pub(crate) async fn join_group(
    context: Context,
    request: JoinGroupRequest,
) -> BoxFuture<'static, JoinGroupResponse> {
    let version = context.version;
    let session_timeout_ms = unsigned(request.session_timeout_ms);
    let (least_ms, most_ms) =
        <GroupCoordinator as CarryOut>::config(&context.broker).groups.classic_session_timeout_ms;
    // A group without a name is refused for that, by the coordinator.
    if !(least_ms..=most_ms).contains(&session_timeout_ms) && !request.group_id.is_empty() {
        let code = ResponseError::InvalidSessionTimeout.code();
        let reason = format!(
            "`session.timeout.ms` must be {least_ms} to {most_ms}; the broker's \
             `group_session_timeout_min` sets the minimum"
        );
        mistakes::log(&context, ApiKey::JoinGroup, code, &reason);
        let refused = refused_join(version).with_error_code(code).with_member_id(request.member_id);
        return ready(refused).boxed();
    }
    // Kafka accepts a timeout of 0 or less, within which no member could rejoin.
    let has_timeout = version >= WITH_REBALANCE_TIMEOUT && request.rebalance_timeout_ms > 0;
    let rebalance_timeout_ms = if has_timeout {
        unsigned(request.rebalance_timeout_ms).min(REBALANCE_TIMEOUT_MS_MAX)
    } else {
        session_timeout_ms
    };
    if let Err(failure) = check_instance(request.group_instance_id.as_deref()) {
        let refused = refused_join(version)
            .with_error_code(refused(&context, ApiKey::JoinGroup, &failure))
            .with_member_id(request.member_id);
        return ready(refused).boxed();
    }
    let client_id = shown(context.client_id.as_deref().unwrap_or_default());
    let instance = instance_id(request.group_instance_id.as_deref());
    let name = instance.as_deref().unwrap_or(client_id);
    let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX - ID_BYTES)];
    let protocols = request.protocols.into_iter();
    let join = JoinGroup {
        group: request.group_id.to_string(),
        member: request.member_id.to_string(),
        new_member: format!("{name}-{}", context.broker.tasks.random_id()),
        require_known_member: version >= JOINS_TWICE,
        instance,
        client_id: client_id.to_owned(),
        host: context.broker.caller().peer_ip.to_string(),
        session_timeout_ms,
        rebalance_timeout_ms,
        protocol_type: request.protocol_type.to_string(),
        protocols: protocols.map(|one| (one.name.to_string(), one.metadata.to_vec())).collect(),
    };
    let asked = classic::join_group(&context.broker, join).await;
    let answer = async move {
        match asked.await {
            Ok(Joined::Group(joined)) => joined_group(version, joined),
            Ok(Joined::ComeBackAs(member)) => refused_join(version)
                .with_error_code(ResponseError::MemberIdRequired.code())
                .with_member_id(StrBytes::from_string(member)),
            Err(failure) => refused_join(version)
                .with_error_code(refused(&context, ApiKey::JoinGroup, &failure))
                .with_member_id(request.member_id),
        }
    };
    answer.boxed()
}

/// Before version 7 the protocol name may be empty but not null.
fn refused_join(version: i16) -> JoinGroupResponse {
    let protocol = (version < WITH_PROTOCOL_TYPE).then(StrBytes::default);
    JoinGroupResponse::default().with_protocol_name(protocol)
}

fn joined_group(version: i16, joined: JoinedGroup) -> JoinGroupResponse {
    let members = joined.members.into_iter().map(|member| {
        JoinGroupResponseMember::default()
            .with_member_id(StrBytes::from_string(member.member))
            .with_group_instance_id(member.instance.map(StrBytes::from_string))
            .with_metadata(member.metadata.into())
    });
    // A group leader that returns must not assign again if its client does not know the field that
    // tells it so.
    let knows = version >= WITH_SKIPPED_ASSIGNMENT;
    let skips = joined.previous_leader.is_some();
    let other = joined.previous_leader.filter(|_| !knows);
    let members = members.filter(|_| other.is_none());
    let leader = other.clone().unwrap_or(joined.leader);
    let protocol_type = StrBytes::from_string(joined.protocol_type);
    JoinGroupResponse::default()
        .with_generation_id(joined.generation)
        .with_protocol_type((version >= WITH_PROTOCOL_TYPE).then_some(protocol_type))
        .with_protocol_name(Some(StrBytes::from_string(joined.protocol)))
        .with_leader(StrBytes::from_string(leader))
        .with_skip_assignment(skips && knows)
        .with_member_id(StrBytes::from_string(joined.member))
        .with_members(members.collect())
}

pub(crate) async fn sync_group(
    context: Context,
    request: SyncGroupRequest,
) -> BoxFuture<'static, SyncGroupResponse> {
    let assigned = request.assignments.into_iter();
    let sync = SyncGroup {
        group: request.group_id.to_string(),
        member: request.member_id.to_string(),
        instance: instance_id(request.group_instance_id.as_deref()),
        generation: request.generation_id,
        protocol_type: request.protocol_type.as_ref().map(ToString::to_string),
        protocol: request.protocol_name.as_ref().map(ToString::to_string),
        assignments: assigned
            .map(|one| (one.member_id.to_string(), one.assignment.to_vec()))
            .collect(),
    };
    let asked = classic::sync_group(&context.broker, sync).await;
    let answer = async move {
        match asked.await {
            Ok(synced) => {
                let response =
                    SyncGroupResponse::default().with_assignment(synced.assignment.into());
                if context.version < SYNC_WITH_PROTOCOL {
                    return response;
                }
                response
                    .with_protocol_type(Some(StrBytes::from_string(synced.protocol_type)))
                    .with_protocol_name(Some(StrBytes::from_string(synced.protocol)))
            }
            Err(failure) => SyncGroupResponse::default().with_error_code(refused(
                &context,
                ApiKey::SyncGroup,
                &failure,
            )),
        }
    };
    answer.boxed()
}

pub(crate) async fn heartbeat(
    context: Context,
    request: HeartbeatRequest,
) -> BoxFuture<'static, HeartbeatResponse> {
    let beat = ClassicHeartbeat {
        group: request.group_id.to_string(),
        member: request.member_id.to_string(),
        instance: instance_id(request.group_instance_id.as_deref()),
        generation: request.generation_id,
    };
    let heard = classic::heartbeat(&context.broker, beat).await;
    let answer = async move {
        let refusal = |failure| refused(&context, ApiKey::Heartbeat, &failure);
        let code = heard.await.map_err(refusal).err();
        HeartbeatResponse::default().with_error_code(code.unwrap_or_default())
    };
    answer.boxed()
}

/// The members that an administrator removes, with their places in the request. A member that leaves
/// by itself gives its id, and another reason than Kafka's admin client does.
fn removals(context: &Context, request: &LeaveGroupRequest) -> Vec<(usize, Attempt)> {
    let removed = request.members.iter().enumerate().filter(|(_, one)| {
        one.member_id.is_empty() || one.reason.as_deref().is_some_and(|it| it.contains("admin"))
    });
    let attempts = removed.map(|(at, one)| {
        let (kind, name) = match &one.group_instance_id {
            Some(instance) => ("instance", instance),
            None => ("member", &one.member_id),
        };
        let attempt = context.broker.audit(Action::GroupRemoveMember, &request.group_id);
        (at, attempt.with(kind, Some(name.as_str()), NONE))
    });
    attempts.collect()
}

pub(crate) async fn leave_group(
    context: Context,
    request: LeaveGroupRequest,
) -> BoxFuture<'static, LeaveGroupResponse> {
    let has_list = context.version >= LEAVE_WITH_MEMBERS;
    let removals = removals(&context, &request);
    let members = if has_list {
        let listed = request.members.iter();
        let named = listed.map(|one| (one.member_id.clone(), one.group_instance_id.clone()));
        named.collect()
    } else {
        vec![(request.member_id, None)]
    };
    let leaving = members.iter().map(|(member, instance)| LeavingMember {
        member: member.to_string(),
        instance: instance_id(instance.as_deref()),
    });
    let leave = LeaveGroup { group: request.group_id.to_string(), members: leaving.collect() };
    let left = classic::leave_group(&context.broker, leave).await;
    let answer = async move {
        let left = left.await;
        for (at, attempt) in removals {
            let failure = match &left {
                Ok(outcomes) => outcomes
                    .get(at)
                    .and_then(|it| it.err())
                    .map(|code| Failure::new(code, code.name())),
                Err(failure) => Some(failure.clone()),
            };
            attempt.end(failure.as_ref());
        }
        let outcomes = match left {
            Ok(outcomes) => outcomes,
            Err(failure) => {
                let code = refused(&context, ApiKey::LeaveGroup, &failure);
                return LeaveGroupResponse::default().with_error_code(code);
            }
        };
        let codes =
            outcomes.into_iter().map(|one| one.map_or_else(|code| to_kafka(code).code(), |()| 0));
        if !has_list {
            return LeaveGroupResponse::default().with_error_code(codes.sum());
        }
        let told = members.into_iter().zip(codes).map(|((member, instance), code)| {
            MemberResponse::default()
                .with_member_id(member)
                .with_group_instance_id(instance)
                .with_error_code(code)
        });
        LeaveGroupResponse::default().with_members(told.collect())
    };
    answer.boxed()
}
