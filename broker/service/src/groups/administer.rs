//! Deletes groups and removes members.

use tidemark_coordinator::groups::{GroupRequest, GroupResponse, MemberName, RemoveMember};
use tidemark_protocol::{
    Failure,
    messages::{
        DeleteGroupRequest, DeleteGroupResponse, Operation, RemoveMemberRequest,
        RemoveMemberResponse,
    },
};
use tidemark_security::audit::Action;

use super::{ask, wrong_answer};
use crate::{
    Guarded, audit,
    queues::administer::{and_tell_leaders, require_no_locks},
};

pub async fn delete_group(
    broker: Guarded,
    request: DeleteGroupRequest,
) -> Result<DeleteGroupResponse, Failure> {
    let attempt = audit::groups::delete(&broker, Action::GroupDelete, &request.group, None).await;
    attempt.run(|broker| delete(broker, request)).await
}

async fn delete(
    broker: Guarded,
    request: DeleteGroupRequest,
) -> Result<DeleteGroupResponse, Failure> {
    require_no_locks(&broker, &request.group, |_| true).await?;
    let asked = GroupRequest::DeleteGroup { group: request.group.clone() };
    let deletion = ask(&broker, Operation::Delete, &request.group, request.timeout_ms, asked);
    match and_tell_leaders(&broker, &request.group, deletion).await? {
        GroupResponse::DeleteGroup => Ok(DeleteGroupResponse {}),
        other => Err(wrong_answer(&other)),
    }
}

pub async fn remove_member(
    broker: Guarded,
    request: RemoveMemberRequest,
) -> Result<RemoveMemberResponse, Failure> {
    let kind = if request.is_instance { "instance" } else { "member" };
    let attempt = broker.audit(Action::GroupRemoveMember, &request.group);
    attempt.with(kind, Some(&request.name), audit::NONE).run(|broker| remove(broker, request)).await
}

async fn remove(
    broker: Guarded,
    request: RemoveMemberRequest,
) -> Result<RemoveMemberResponse, Failure> {
    let RemoveMemberRequest { group, name, is_instance, timeout_ms } = request;
    let member = if is_instance { MemberName::Instance(name) } else { MemberName::Id(name) };
    let remove = RemoveMember { group: group.clone(), member };
    match ask(&broker, Operation::Read, &group, timeout_ms, GroupRequest::RemoveMember(remove))
        .await?
    {
        GroupResponse::RemoveMember => Ok(RemoveMemberResponse {}),
        other => Err(wrong_answer(&other)),
    }
}
