//! Describes, adds and removes members of the controller quorum. Only the active controller can do
//! so; other nodes forward the request to it.

use std::{collections::BTreeMap, time::Duration};

use tidemark_cluster::controller::ControllerHandle;
use tidemark_controller::{FeatureLevel, QuorumStatus, UpgradeSchedule, VoterChange, VoterStatus};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId,
    api::Request,
    messages::{
        ChangeQuorumRequest, ChangeQuorumResponse, DescribeQuorumRequest, DescribeQuorumResponse,
        FeatureLevels, NodeLevel, Operation, QuorumHelloRequest, QuorumMember, VoterId,
    },
};
use tidemark_security::access::CLUSTER;
use tokio::time::{Instant, sleep_until};

use crate::{Guarded, audit, broker::Broker, timeout};

/// Longest wait for the identity of a node that is to become a controller.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for an answer of the active controller that it has at once.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a change of the quorum is checked for completion.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Has the active controller answer, wherever it is: clients know the addresses of brokers only.
pub(crate) async fn ask_active<R: Request>(
    broker: Guarded,
    request: R,
    operation: Operation,
    wait: Duration,
    here: impl AsyncFnOnce(Guarded, R) -> Result<R::Response, Failure>,
) -> Result<R::Response, Failure> {
    match broker.control.leader() {
        Some(leader) if leader != broker.id => {
            broker.require(operation, CLUSTER)?;
            Ok(broker.control.peers().ask(leader, &request, wait).await?.0)
        }
        _ => here(broker, request).await,
    }
}

/// [`describe_quorum`] by the active controller, wherever it is.
pub async fn describe_quorum_anywhere(
    broker: Guarded,
    request: DescribeQuorumRequest,
) -> Result<DescribeQuorumResponse, Failure> {
    ask_active(broker, request, Operation::Describe, ANSWER_TIMEOUT, describe_if_allowed).await
}

async fn describe_if_allowed(
    broker: Guarded,
    request: DescribeQuorumRequest,
) -> Result<DescribeQuorumResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    describe_quorum(broker, request).await
}

/// [`change_quorum`] by the active controller, wherever it is.
pub async fn change_quorum_anywhere(
    broker: Guarded,
    request: ChangeQuorumRequest,
) -> Result<ChangeQuorumResponse, Failure> {
    let wait = timeout(request.timeout_ms) + ANSWER_TIMEOUT;
    let attempt = audit::cluster::change_quorum(&broker, &request);
    let removed = request.add_at.is_none().then_some(request.node);
    let response = attempt
        .run(|broker| ask_active(broker, request, Operation::Alter, wait, change_quorum))
        .await?;
    if let Some(node) = removed {
        Box::pin(audit::cluster::flush_removed_controller(&broker, node)).await;
    }
    Ok(response)
}

/// Describes the quorum and, if asked, the feature levels of the cluster and its nodes. For nodes, so it
/// checks no ACL: one that has no certificate yet is anonymous, and cannot start without the answer.
pub async fn describe_quorum(
    broker: Guarded,
    request: DescribeQuorumRequest,
) -> Result<DescribeQuorumResponse, Failure> {
    let status = active(&broker)?.status().await?;
    if !status.is_leader {
        return Err(Failure::new(
            ErrorCode::NotController,
            "this controller has just stepped down",
        ));
    }
    let levels = if request.include_levels { Some(levels(&broker).await?) } else { None };
    Ok(DescribeQuorumResponse {
        leader: broker.id,
        term: status.term,
        committed_index: status.committed_index,
        log_end_index: status.log_end_index,
        members: members(&broker, &status),
        levels,
    })
}

/// The voters and the learners, as the active controller sees them.
pub(super) fn members(broker: &Broker, status: &QuorumStatus) -> Vec<QuorumMember> {
    let (end, addresses) = (status.log_end_index, broker.control.peers().addresses());
    let member = |one: &VoterStatus, is_voter| QuorumMember {
        id: one.id,
        is_voter,
        address: addresses.of(one.id.node).unwrap_or_default(),
        log_end_index: if one.id == status.me { end } else { one.log_end_index.unwrap_or(0) },
        is_alive: one.id == status.me || one.is_alive,
    };
    let voters = status.voters.iter().map(|one| member(one, true));
    voters.chain(status.learners.iter().map(|one| member(one, false))).collect()
}

async fn levels(broker: &Broker) -> Result<FeatureLevels, Failure> {
    let mut by_node = BTreeMap::new();
    for support in active(broker)?.feature_support().await? {
        // A node with both roles is listed twice, and must have reported in both.
        let level = by_node.entry(support.node).or_insert(support.level);
        *level = support.level.min(*level);
    }
    let nodes = by_node.into_iter();
    let nodes = nodes.map(|(node, level)| NodeLevel::new(node, level.map(FeatureLevel::number)));
    let image = broker.image();
    let mut levels = FeatureLevels::new(image.feature_level().number(), nodes.collect());
    levels.is_pinned = image.upgrade_schedule() == UpgradeSchedule::Pinned;
    levels.rises_at_ms = super::raise_level::rises_at_ms(&image, broker.clock.wall_ms());
    Ok(levels)
}

/// Refuses to wait for a learner below the cluster's feature level: it cannot read the log.
async fn check_learner(broker: &Broker, node: NodeId) -> Result<(), Failure> {
    let required = broker.image().feature_level();
    // A controller that has just been elected does not know yet.
    let nodes = active(broker)?.feature_support().await.unwrap_or_default();
    let level = nodes.iter().find(|one| one.node == node && !one.is_broker).and_then(|it| it.level);
    let Some(level) = level.filter(|level| *level < required) else { return Ok(()) };
    let message = format!(
        "node {node} supports feature level {level}, but the cluster is at level {required}; \
         upgrade the node, or remove it with `tidemark cluster remove-controller {node}`"
    );
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}

/// Answers when the change is complete. Until then it retries what the controller cannot do yet,
/// because it has just been elected or another change is in progress. A controller that removes
/// itself hands leadership over first; the next one completes the change, and the client asks it
/// again.
pub async fn change_quorum(
    broker: Guarded,
    request: ChangeQuorumRequest,
) -> Result<ChangeQuorumResponse, Failure> {
    broker.require(Operation::Alter, CLUSTER)?;
    let deadline = Instant::now() + timeout(request.timeout_ms);
    let controller = active(&broker)?;
    let before = controller.status().await?;
    let Some(mut change) = wanted(&broker, &request, &before).await? else {
        return Ok(voters(&before.voters));
    };
    loop {
        controller.change_voters(change).await?;
        let status = controller.status().await?;
        if is_through(change, &status) {
            // A node whose vote is being replaced is a member with both of its directories.
            let learner = status.learners.iter().find(|one| one.id.node == request.node);
            match learner.filter(|_| request.add_at.is_none()) {
                Some(learner) => change = VoterChange::Remove(learner.id),
                None => return Ok(voters(&status.voters)),
            }
        }
        if !status.is_leader {
            let message = "another node is now the active controller and will complete the change";
            return Err(Failure::new(ErrorCode::NotController, message));
        }
        if let VoterChange::Add(learner) = change {
            check_learner(&broker, learner.node).await?;
        }
        let next = Instant::now() + LOOK_INTERVAL;
        if next >= deadline {
            let message = "the change has started but is not complete; `tidemark cluster quorum` shows its \
                 progress";
            return Err(Failure::new(ErrorCode::Timeout, message));
        }
        sleep_until(next).await;
    }
}

/// The change to make. `None`: there is nothing to do. Removing an absent controller is no error,
/// since the request may be a repetition after the leader removed itself.
async fn wanted(
    broker: &Broker,
    request: &ChangeQuorumRequest,
    status: &QuorumStatus,
) -> Result<Option<VoterChange>, Failure> {
    let voter = status.voters.iter().find(|one| one.id.node == request.node);
    let learner = status.learners.iter().find(|one| one.id.node == request.node);
    let Some(address) = &request.add_at else {
        if voter.is_some() && status.voters.len() == 1 {
            let message = "the last controller cannot be removed";
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        return Ok(voter.or(learner).map(|one| VoterChange::Remove(one.id)));
    };
    let id = who_is_at(broker, request.node, address).await?;
    match voter.or(learner) {
        Some(known) if known.id != id => Err(replaced(known.id)),
        Some(_) if voter.is_some() => Ok(None),
        _ if broker.control.peers().addresses().of(id.node).is_none() => Err(unfindable(id.node)),
        _ => Ok(Some(VoterChange::Add(id))),
    }
}

fn is_through(change: VoterChange, status: &QuorumStatus) -> bool {
    match change {
        VoterChange::Add(id) => status.voters.iter().any(|one| one.id == id),
        VoterChange::Remove(id) => {
            status.voters.iter().chain(&status.learners).all(|one| one.id != id)
        }
    }
}

fn voters(voters: &[VoterStatus]) -> ChangeQuorumResponse {
    ChangeQuorumResponse { voters: voters.iter().map(|voter| voter.id).collect() }
}

fn replaced(id: VoterId) -> Failure {
    let message = format!(
        "node {} is already a controller with a different data directory ({}); remove it first, \
         then add it",
        id.node, id.directory
    );
    Failure::new(ErrorCode::InvalidRequest, message)
}

/// A controller without a known address would count as a voter that never answers.
fn unfindable(node: NodeId) -> Failure {
    let message = format!(
        "node {node} is not a broker and is not listed in `controllers`, so other nodes could \
         not find it; give it the broker role too, or add it to `controllers` on every node and \
         restart them"
    );
    Failure::new(ErrorCode::InvalidRequest, message)
}

async fn who_is_at(broker: &Broker, node: NodeId, address: &str) -> Result<VoterId, Failure> {
    let unreachable = |why: String| {
        let message = format!("cannot verify the identity of node {node} at {address}: {why}");
        Failure::new(ErrorCode::NotReady, message)
    };
    let addresses = broker.control.peers().addresses();
    let connected = addresses.connect_at(&broker.tasks, node, address).await;
    let (peer, _pushes) = connected.map_err(|error| unreachable(error.to_string()))?;
    let request = QuorumHelloRequest {
        node: broker.id,
        directory: broker.directory,
        cluster_id: broker.cluster_id.clone(),
        controllers: broker.config.controllers.keys().copied().collect(),
    };
    let (hello, _payload) = peer.ask(&request, HELLO_TIMEOUT).await?;
    if hello.node != node {
        return Err(unreachable(format!("that address belongs to node {}", hello.node)));
    }
    if hello.cluster_id != broker.cluster_id {
        let message = format!("node {node} at {address} belongs to cluster {}", hello.cluster_id);
        return Err(Failure::new(ErrorCode::WrongCluster, message));
    }
    if !hello.is_controller {
        let message = format!(
            "node {node} has only the broker role: set its `roles` to `controller` or `both`, \
             and restart it first"
        );
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    Ok(VoterId { node, directory: hello.directory })
}

fn active(broker: &Broker) -> Result<&ControllerHandle, Failure> {
    match broker.control.local() {
        Some(local) if broker.control.leader() == Some(broker.id) => Ok(local),
        _ => {
            let message = match broker.control.leader() {
                Some(leader) => format!("the active controller is node {leader}"),
                None => "no active controller: no majority of controllers is reachable".to_owned(),
            };
            Err(Failure::new(ErrorCode::NotController, message))
        }
    }
}
