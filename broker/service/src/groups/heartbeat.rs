//! Member heartbeats. A response without changes is delayed until there are some, for as long as
//! the member allows.

use std::{collections::BTreeSet, time::Duration};

use tidemark_coordinator::groups::{
    GroupRequest, GroupResponse, Heartbeat, HeartbeatResponse, JOIN_EPOCH, Subscription,
};
use tidemark_protocol::{
    Failure,
    messages::{GroupHeartbeatRequest, GroupHeartbeatResponse, GroupSubscription, Operation},
};
use tidemark_security::access::Caller;

use super::{begin, partition_of_group, within, wrong_answer};
use crate::{Guarded, topic};

/// Longest wait until the answer is committed, in milliseconds. The member has its own timeout.
const TIMEOUT_MS: u32 = 10_000;

pub async fn heartbeat(
    broker: Guarded,
    request: GroupHeartbeatRequest,
) -> Result<GroupHeartbeatResponse, Failure> {
    let partition = partition_of_group(&broker, Operation::Read, &request.group)?;
    // Registered before the question, so that nothing decided after the answer is missed.
    let waiting =
        broker.coordinators.held_heartbeats.wait(partition, &request.group, &request.member);
    let (wait_ms, is_leaving) = (request.wait_ms, request.epoch < JOIN_EPOCH);
    let answer = beat(&broker, wanted(broker.caller(), request)).await.await?;
    let is_news = answer.assignment.is_some();
    let mut response = told(answer);
    if is_news || is_leaving || wait_ms == 0 {
        return Ok(response);
    }
    let hold = Duration::from_millis(wait_ms.min(response.heartbeat_interval_ms).into());
    // A timeout means that nothing happened meanwhile, which is the normal case.
    drop(tokio::time::timeout(hold, waiting.nudged()).await);
    response.heartbeat_interval_ms = 0;
    Ok(response)
}

/// Asks the coordinator in two stages: the first puts the heartbeat into its mailbox, behind
/// earlier ones. The coordinator answers at once.
pub async fn beat(
    broker: &Guarded,
    beat: Heartbeat,
) -> impl Future<Output = Result<HeartbeatResponse, Failure>> + Send + use<> {
    let group = beat.group.clone();
    let asked = match may_read(broker, &beat) {
        Ok(()) => {
            let request = GroupRequest::Heartbeat(beat);
            Ok(begin(broker, Operation::Read, &group, request).await)
        }
        Err(failure) => Err(failure),
    };
    async move {
        match within(TIMEOUT_MS, asked?).await? {
            GroupResponse::Heartbeat(answer) => Ok(answer),
            other => Err(wrong_answer(&other)),
        }
    }
}

/// Refuses a subscription to a topic that the member may not see.
fn may_read(broker: &Guarded, beat: &Heartbeat) -> Result<(), Failure> {
    let mut topics = beat.subscription.iter().flat_map(|subscription| &subscription.topics);
    topics.try_for_each(|name| broker.require(Operation::Describe, topic(name)))
}

fn wanted(caller: &Caller, request: GroupHeartbeatRequest) -> Heartbeat {
    let subscribed = |GroupSubscription { topics, regex }| Subscription {
        topics: topics.into_iter().collect(),
        regex,
    };
    Heartbeat {
        group: request.group,
        member: request.member,
        epoch: request.epoch,
        sequence: Some(request.sequence),
        instance: request.instance,
        rack: request.rack,
        client_id: request.client_id,
        host: caller.peer_ip.to_string(),
        user: caller.reader(),
        subscription: request.subscription.map(subscribed),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        assignor: request.assignor,
        owned: request.owned.map(|owned| owned.into_iter().collect::<BTreeSet<_>>()),
        missed_processing_deadline: request.missed_processing_deadline,
    }
}

fn told(answer: HeartbeatResponse) -> GroupHeartbeatResponse {
    let ms = |ms: u64| u32::try_from(ms).unwrap_or(u32::MAX);
    GroupHeartbeatResponse {
        epoch: answer.epoch,
        heartbeat_interval_ms: ms(answer.heartbeat_interval_ms),
        session_timeout_ms: ms(answer.session_timeout_ms),
        assignment: answer.assignment.map(|assigned| assigned.into_iter().collect()),
    }
}
