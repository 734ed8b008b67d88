//! Brings the quorum to its configured members, and replaces a voter whose disk was lost.
//!
//! Only the active controller acts, and only through Raft's membership changes, which need a
//! majority. A node that is no member is added only if it has never been in the quorum, so a
//! controller that an operator has removed stays out. See `docs/design/controller.md`.
//!
//! Invariant: a node is a member throughout the replacement of its vote, so any later leader
//! completes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use tidemark_cluster::controller::ControllerHandle;
use tidemark_controller::{IncarnationId, QuorumStatus, VoterChange, quorum::CONTROLLERS_MAX};
use tidemark_protocol::{
    NodeId,
    messages::{QuorumHelloRequest, QuorumHelloResponse, VoterId},
};
use tidemark_runtime::tasks::Shutdown;
use tidemark_security::audit::AuditLog;
use tokio::time::sleep;

use crate::Node;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, audit_log: Arc<AuditLog>, shutdown: Shutdown) {
    if let Some(local) = node.control.local() {
        shutdown.or_stop(repair(&node, local, &audit_log)).await;
    }
}

async fn repair(node: &Node, local: &ControllerHandle, audit_log: &AuditLog) {
    let mut last_lost = None;
    let mut ruled_out = BTreeMap::new();
    let mut leader = node.control.leader_changes();
    while leader.wait_for(|leader| *leader == Some(node.id)).await.is_ok() {
        sleep(CHECK_INTERVAL).await;
        let Ok(status) = local.status().await else { continue };
        let members = || status.voters.iter().chain(&status.learners);
        let is_member = |id| members().any(|it| it.id.node == id);
        let missing = node.config.controllers.keys().copied().filter(|id| !is_member(*id));
        let silent = members().filter(|it| !it.is_alive).map(|it| it.id.node);
        let absent: BTreeSet<_> = missing.chain(silent).filter(|_| status.is_leader).collect();
        let candidates = absent.into_iter().map(|id| candidate(node, id, is_member(id)));
        let is_unlisted =
            |id| status.is_leader && !is_member(id) && !node.config.controllers.contains_key(&id);
        let (candidates, unlisted) = tokio::join!(
            join_all(candidates),
            unlisted_candidates(node, is_unlisted, &mut ruled_out)
        );
        let mut candidates = candidates.into_iter().flatten().chain(unlisted);
        // The questions took time.
        let Ok(status) = local.status().await else { continue };
        let Some(change) = candidates.find_map(|it| step(&status, it)) else {
            continue;
        };
        match change {
            VoterChange::Remove(old) => {
                tracing::warn!(
                    node = old.node,
                    "a controller has another disk or has lost its metadata; replacing its vote"
                );
                // The gap of a broker is recorded when it registers with its new directory.
                if node.image().broker(old.node).is_none() && last_lost.replace(old) != Some(old) {
                    audit_log.note_lost_disk(old.node);
                }
            }
            VoterChange::Add(new) => {
                tracing::info!(node = new.node, "adding a controller to the quorum");
            }
        }
        // A refused change is found again.
        drop(local.change_voters(change).await);
    }
}

/// The voter id of a node with the controller role that may be added. A member may return with any
/// directory: for example with its own volume, after it has run on the empty mount point.
async fn candidate(node: &Node, id: NodeId, is_member: bool) -> Option<VoterId> {
    let hello = hello(node, id).await?;
    (hello.voters?.is_empty() || is_member)
        .then_some(VoterId { node: id, directory: hello.directory })
}

/// The brokers that are in their own `controllers` and have never been in the quorum. When the
/// quorum grows, they have the new list before this node is restarted with it.
///
/// A setting changes only with a restart, so the processes in `ruled_out` are not asked again.
async fn unlisted_candidates(
    node: &Node,
    is_unlisted: impl Fn(NodeId) -> bool,
    ruled_out: &mut BTreeMap<NodeId, IncarnationId>,
) -> Vec<VoterId> {
    let asked: Vec<_> = node
        .image()
        .brokers()
        .filter(|it| !it.fenced && is_unlisted(it.id))
        .map(|it| (it.id, it.incarnation))
        .filter(|(id, incarnation)| ruled_out.get(id) != Some(incarnation))
        .collect();
    let hellos = join_all(asked.iter().map(|(id, _)| hello(node, *id))).await;
    let mut candidates = Vec::new();
    for ((id, incarnation), hello) in asked.into_iter().zip(hellos) {
        let Some(hello) = hello else { continue };
        if hello.controllers.contains(&id) && hello.voters.is_some_and(|it| it.is_empty()) {
            candidates.push(VoterId { node: id, directory: hello.directory });
        } else {
            ruled_out.insert(id, incarnation);
        }
    }
    candidates
}

/// The response of node `id`, if it is reachable and belongs to this cluster.
async fn hello(node: &Node, id: NodeId) -> Option<QuorumHelloResponse> {
    let (peer, _pushes) = node.connect_to(id).await.ok()?;
    let request = QuorumHelloRequest {
        node: node.id,
        directory: node.directory,
        cluster_id: node.cluster_id.clone(),
        controllers: node.config.controllers.keys().copied().collect(),
    };
    let (hello, _payload) = peer.ask(&request, HELLO_TIMEOUT).await.ok()?;
    (hello.node == id && hello.cluster_id == node.cluster_id).then_some(hello)
}

/// The next change that brings `candidate` into the quorum.
///
/// It joins as a learner, which the quorum promotes once the node's other directories are removed.
fn step(status: &QuorumStatus, candidate: VoterId) -> Option<VoterChange> {
    let alive = status.voters.iter().filter(|voter| voter.is_alive).count();
    if !status.is_leader || 2 * alive <= status.voters.len() {
        return None;
    }
    let members = || status.voters.iter().chain(&status.learners);
    let mut others = members().filter(|it| it.id.node == candidate.node && it.id != candidate);
    if others.clone().any(|other| other.is_alive) {
        // Two processes have the same node id.
        return None;
    }
    // A full quorum has to make room first.
    if members().all(|it| it.id != candidate) && members().count() < CONTROLLERS_MAX {
        return Some(VoterChange::Add(candidate));
    }
    others.next_back().map(|other| VoterChange::Remove(other.id))
}

#[cfg(test)]
mod tests {
    use tidemark_controller::VoterStatus;
    use tidemark_protocol::DirectoryId;

    use super::*;

    fn voter(node: NodeId, directory: u8) -> VoterId {
        VoterId { node, directory: DirectoryId([directory; 16]) }
    }

    fn led_by_first(alive: &[bool]) -> QuorumStatus {
        let status = |(node, is_alive): (NodeId, &bool)| VoterStatus {
            id: voter(node, 0),
            log_end_index: None,
            is_alive: *is_alive,
        };
        QuorumStatus {
            me: voter(1, 0),
            term: 1,
            leader: Some(1),
            is_leader: true,
            has_failed: false,
            committed_index: 1,
            log_end_index: 1,
            voters: (1..).zip(alive).map(status).collect(),
            learners: Vec::new(),
        }
    }

    #[test]
    fn a_vote_is_replaced_only_if_it_is_silent_and_a_majority_is_alive() {
        let (old, new) = (voter(3, 0), voter(3, 9));
        let mut status = led_by_first(&[true, true, false]);
        assert_eq!(step(&status, new), Some(VoterChange::Add(new)));
        status.learners.push(VoterStatus { id: new, ..status.voters[2] });
        assert_eq!(step(&status, new), Some(VoterChange::Remove(old)));
        assert_eq!(step(&status, old), Some(VoterChange::Remove(new)), "the old disk is back");
        assert_eq!(step(&led_by_first(&[true, true]), new), Some(VoterChange::Add(new)));
        assert_eq!(step(&led_by_first(&[true, true, true]), new), None, "a duplicate node id");
        assert_eq!(step(&led_by_first(&[true, false, false]), new), None, "no majority");
        assert_eq!(step(&led_by_first(&[true, true, false]), old), None, "a member already");
    }
}
