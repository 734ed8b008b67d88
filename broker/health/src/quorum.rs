//! Judges the controller quorum against the `controllers` setting.

use tidemark_protocol::{
    NodeId,
    messages::{HealthFinding, NodeFacts, QuorumMember, Verdict},
};

use crate::{Members, Rights};

pub(crate) const LOST_MAJORITY_CURE: &str = "start a majority of the controllers, or all of them \
    if one has a damaged metadata log; if their disks are lost, stop all nodes and run `tidemarkd \
    --recover-quorum` on a surviving controller";

/// Only the active controller hears from all voters, so this is empty without its facts.
pub(crate) fn findings(
    members: &Members,
    facts: &[(NodeId, &NodeFacts)],
    rights: Rights<'_>,
) -> Vec<HealthFinding> {
    let Some((id, active)) = facts.iter().find(|(id, _)| members.controller == Some(*id)) else {
        return Vec::new();
    };
    let Some(voters) = active.check.as_ref().and_then(|check| check.voters.as_ref()) else {
        let message = format!("node {id}: the active controller has not described its quorum");
        return vec![HealthFinding { verdict: Verdict::Unknown, message, is_derivable: true }];
    };
    // While the quorum grows, only the nodes that have started since have the new list.
    let lists = facts.iter().map(|(_, facts)| &facts.controllers);
    let configured = lists.max_by_key(|list| list.len()).unwrap_or(&active.controllers);
    let mut problems = silent_voters(members, voters);
    problems.extend(missing_voters(voters, configured, rights));
    problems.into_iter().map(HealthFinding::derivable).collect()
}

fn silent_voters(members: &Members, voters: &[QuorumMember]) -> Vec<String> {
    let all = voters.len();
    let alive = voters.iter().filter(|voter| voter.is_alive).count();
    let mut problems = Vec::new();
    if 2 * alive <= all {
        problems.push(format!(
            "no majority of controllers: {alive} of {all} alive; no topic can be changed and no \
             leader elected; {LOST_MAJORITY_CURE}"
        ));
    }
    for voter in voters.iter().filter(|voter| !voter.is_alive) {
        let what = if members.is_unfenced(voter.id.node) {
            "does not vote, although its broker is running; if it has another disk or has lost its \
             metadata, its vote is being replaced, and otherwise its log has the cause"
        } else {
            "is not responding; start it, with an empty data directory if its disk is lost"
        };
        problems.push(format!("controller {} ({}) {what}", voter.id.node, voter.address));
    }
    problems
}

fn missing_voters(
    voters: &[QuorumMember],
    configured: &[(NodeId, String)],
    rights: Rights<'_>,
) -> Vec<String> {
    // With as many voters as configured, an operator has exchanged one, and the setting lags.
    if voters.len() >= configured.len() {
        return Vec::new();
    }
    let has_vote = |node: NodeId| voters.iter().any(|voter| voter.id.node == node);
    let describe = |(node, address): &(NodeId, String)| {
        let address = if rights.may_read_settings { address } else { "ADDRESS" };
        format!(
            "controller {node} is configured but has no vote, so the quorum has {} of {} voters; a \
             new node joins when it starts, and one that was removed needs `tidemark cluster \
             add-controller {node} {address}` or must be taken out of `controllers` on every node",
            voters.len(),
            configured.len()
        )
    };
    configured.iter().filter(|(node, _)| !has_vote(*node)).map(describe).collect()
}
