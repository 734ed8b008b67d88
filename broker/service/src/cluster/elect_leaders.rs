//! Elects leaders now: the preferred replica, a named one, or the most complete one that is alive.

use std::collections::BTreeMap;

use tidemark_cluster::peers::pause;
use tidemark_controller::{
    Answer, Command, Image, Succession,
    command::{self, ElectLeaders},
};
use tidemark_node::{
    elections::{self, Rule},
    handover,
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, TopicPartition,
    ids::AUDIT_TOPIC,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        ElectLeadersRequest, ElectLeadersResponse, Election, Operation, PlanElectionsRequest,
        PlanElectionsResponse,
    },
};
use tidemark_security::access::CLUSTER;
use tokio::time::{Instant, sleep};

use crate::{Guarded, audit, timeout, wrong_answer};

type Elected = Vec<(TopicPartition, Result<BrokerId, Failure>)>;

pub async fn elect_leaders(
    broker: Guarded,
    request: ElectLeadersRequest,
) -> Result<ElectLeadersResponse, Failure> {
    let is_routine = request.partitions.is_empty() && request.election != Election::Unclean;
    let mut response = audit::cluster::elect(&broker, request, elect).await?;
    if is_routine && let Some(audit) = broker.image().topic(AUDIT_TOPIC) {
        // Leave out the audit topic, whose name the client cannot find in the list of topics.
        response.partitions.retain(|(id, _)| id.topic_id != audit.id);
    }
    Ok(response)
}

async fn elect(
    broker: Guarded,
    request: ElectLeadersRequest,
) -> Result<ElectLeadersResponse, Failure> {
    broker.require(Operation::Alter, CLUSTER)?;
    let election = match (request.election, request.to) {
        (Election::Preferred, None) => command::Election::Preferred,
        (Election::Transfer, Some(to)) => command::Election::Transfer { to },
        (Election::Unclean, Some(_)) if request.partitions.is_empty() => {
            return Err(invalid("an unclean election of a given broker must name its partitions"));
        }
        (Election::Unclean, _) => {
            let partitions = elect_unclean(&broker, &request).await?;
            return Ok(ElectLeadersResponse { partitions });
        }
        (Election::Transfer, None) => {
            return Err(invalid("a leadership transfer requires a target broker"));
        }
        (Election::Preferred, Some(_)) => {
            return Err(invalid("a preferred leader election takes no target broker"));
        }
    };
    let partitions = (!request.partitions.is_empty()).then_some(request.partitions);
    let command = Command::ElectLeaders(ElectLeaders { election, partitions });
    let deadline = Instant::now() + timeout(request.timeout_ms);
    Ok(ElectLeadersResponse { partitions: elect_in_sync(&broker, &command, deadline).await? })
}

/// Has the leaders hand over to the replicas that the command would elect.
async fn elect_in_sync(
    broker: &Guarded,
    command: &Command,
    deadline: Instant,
) -> Result<Elected, Failure> {
    handover::catch_up(broker, deadline).await?;
    let answer = broker.image().validate(command)?;
    let Answer::LeadersElected(planned) = answer else { return Err(wrong_answer(&answer)) };
    let succession = |(partition, leader): &(_, Result<_, _>)| {
        Some(Succession { partition: *partition, successor: *leader.as_ref().ok()? })
    };
    let successions: Vec<_> = planned.partitions.iter().filter_map(succession).collect();
    let outcomes = handover::request(broker, &successions, deadline).await;
    // This node then names the new leaders too. The outcomes hold even if that takes too long.
    drop(handover::catch_up(broker, deadline).await);
    let made = |id| outcomes.get(&id).cloned().unwrap_or_else(|| Err(unanswered()));
    Ok(planned.partitions.into_iter().map(|(id, plan)| (id, plan.and_then(|_| made(id)))).collect())
}

/// Serves the request of another node, which has audited it if a user has asked for it.
pub async fn hand_over(
    broker: Guarded,
    request: ElectLeadersRequest,
) -> Result<ElectLeadersResponse, Failure> {
    broker.require(Operation::Alter, CLUSTER)?;
    let successor = request.to.ok_or_else(|| invalid("a handover requires a target broker"))?;
    let deadline = Instant::now() + timeout(request.timeout_ms);
    let outcomes = handover::hand_over(&broker, successor, &request.partitions, deadline).await?;
    Ok(ElectLeadersResponse { partitions: outcomes.into_iter().collect() })
}

fn unanswered() -> Failure {
    Failure::new(ErrorCode::Internal, "the leader's response lacks this partition; retry")
}

pub async fn plan_elections(
    broker: Guarded,
    request: PlanElectionsRequest,
) -> Result<PlanElectionsResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    if request.partitions.len() > PlanElectionsRequest::PARTITIONS_MAX {
        let max = PlanElectionsRequest::PARTITIONS_MAX;
        return Err(invalid(&format!("a request can name at most {max} partitions; split it")));
    }
    let mut response = PlanElectionsResponse::default();
    response.partitions = elections::plan(&broker, &request.partitions).await;
    Ok(response)
}

async fn elect_unclean(
    broker: &Guarded,
    request: &ElectLeadersRequest,
) -> Result<Elected, Failure> {
    let deadline = Instant::now() + timeout(request.timeout_ms);
    let is_for_all = request.partitions.is_empty();
    let ids = if is_for_all { without_leader(&broker.image()) } else { request.partitions.clone() };
    let mut outcomes = BTreeMap::new();
    let mut pending = ids.clone();
    for attempt in 1.. {
        let wait = deadline.saturating_duration_since(Instant::now());
        let elected =
            elections::elect(broker, &pending, Rule::Unclean { to: request.to }, wait).await?;
        outcomes.extend(pending.iter().copied().zip(elected));
        pending.retain(|id| outcomes[id].as_ref().is_err_and(|it| it.code == ErrorCode::NotReady));
        if pending.is_empty() || Instant::now() + pause(attempt, broker.id) >= deadline {
            break;
        }
        sleep(pause(attempt, broker.id)).await;
    }
    let image = broker.image();
    let outcome = |id: TopicPartition| {
        let partition =
            image.partition(id).filter(|partition| image.has_writable_leader(partition));
        // A partition that has a leader needs no other, unless the request names one.
        let leader = partition
            .and_then(|partition| partition.leader)
            .filter(|leader| request.to.is_none_or(|to| to == *leader));
        (id, outcomes[&id].clone().or_else(|failure| leader.ok_or(failure)))
    };
    Ok(ids.into_iter().map(outcome).filter(|(_, outcome)| outcome.is_ok() || !is_for_all).collect())
}

/// The partitions without a leader that accepts records, as many as fit into one request.
fn without_leader(image: &Image) -> Vec<TopicPartition> {
    let all = image.topics_by_id().flat_map(|topic| {
        let offline = (0..)
            .zip(&topic.partitions)
            .filter(|(_, partition)| !image.has_writable_leader(partition));
        offline.map(|(partition, _)| TopicPartition { topic_id: topic.id, partition })
    });
    all.take(REQUEST_PARTITIONS_MAX).collect()
}

fn invalid(message: &str) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, message)
}
