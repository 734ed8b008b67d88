//! Members of classic groups, which use client-side assignment. Only Kafka clients use them.
//!
//! Join and sync wait for the other members. The coordinator bounds that wait by the members' own
//! timeouts, so there is no other deadline here. Each function has two stages: it first queues the
//! request in the coordinator's mailbox, behind the same member's earlier requests, and then
//! returns a future for the response.

use tidemark_coordinator::groups::{
    ClassicHeartbeat, GroupRequest, GroupResponse, JoinGroup, JoinedGroup, LeaveGroup, SyncGroup,
    SyncedGroup,
};
use tidemark_protocol::{ErrorCode, Failure, messages::Operation};

use super::{begin, wrong_answer};
use crate::Guarded;

/// The outcome of a join.
#[derive(Debug)]
pub enum Joined {
    Group(JoinedGroup),
    /// The member must join again with this id.
    ComeBackAs(String),
}

pub async fn join_group(
    broker: &Guarded,
    join: JoinGroup,
) -> impl Future<Output = Result<Joined, Failure>> + Send + use<> {
    let group = join.group.clone();
    let asked = begin(broker, Operation::Read, &group, GroupRequest::JoinGroup(join)).await;
    async move {
        match asked.await? {
            GroupResponse::JoinGroup(joined) => Ok(Joined::Group(joined)),
            GroupResponse::MemberIdRequired { member } => Ok(Joined::ComeBackAs(member)),
            other => Err(wrong_answer(&other)),
        }
    }
}

pub async fn sync_group(
    broker: &Guarded,
    sync: SyncGroup,
) -> impl Future<Output = Result<SyncedGroup, Failure>> + Send + use<> {
    let group = sync.group.clone();
    let asked = begin(broker, Operation::Read, &group, GroupRequest::SyncGroup(sync)).await;
    async move {
        match asked.await? {
            GroupResponse::SyncGroup(synced) => Ok(synced),
            other => Err(wrong_answer(&other)),
        }
    }
}

pub async fn heartbeat(
    broker: &Guarded,
    beat: ClassicHeartbeat,
) -> impl Future<Output = Result<(), Failure>> + Send + use<> {
    let group = beat.group.clone();
    let asked = begin(broker, Operation::Read, &group, GroupRequest::ClassicHeartbeat(beat)).await;
    async move {
        match asked.await? {
            GroupResponse::ClassicHeartbeat => Ok(()),
            other => Err(wrong_answer(&other)),
        }
    }
}

/// One outcome for each member in the request.
pub async fn leave_group(
    broker: &Guarded,
    leave: LeaveGroup,
) -> impl Future<Output = Result<Vec<Result<(), ErrorCode>>, Failure>> + Send + use<> {
    let group = leave.group.clone();
    let asked = begin(broker, Operation::Read, &group, GroupRequest::LeaveGroup(leave)).await;
    async move {
        match asked.await? {
            GroupResponse::LeaveGroup(outcomes) => Ok(outcomes),
            other => Err(wrong_answer(&other)),
        }
    }
}
