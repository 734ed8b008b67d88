//! Judges the controller quorum against the `controllers` setting.

use std::time::Duration;

use futures_util::future::join_all;
use tidemark_protocol::{
    BrokerId, ErrorCode, NodeId,
    messages::{DescribeQuorumResponse, MetadataResponse, Operation},
};

use crate::admin::Admin;

/// Time limit for the quorum's response: without a majority there is none.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) const LOST_MAJORITY_CURE: &str = "start a majority of the controllers, or all of them if one \
    has a damaged metadata log; if their disks are lost, stop all nodes and run `tidemarkd --recover-quorum` on a surviving controller";

pub(super) async fn problems(admin: &Admin, metadata: &MetadataResponse) -> Vec<String> {
    // The missing controller is reported already.
    if metadata.controller_id.is_none() {
        return Vec::new();
    }
    let step = admin.begin_step(QUORUM_TIMEOUT);
    let (quorum, configured) = tokio::join!(step.describe_quorum(), longest_list(&step, metadata));
    match quorum {
        Ok(quorum) => {
            let is_running = |node| metadata.brokers.iter().any(|it| it.id == node && !it.fenced);
            judge(&quorum, &configured, is_running)
        }
        // A broker from before there were quorums: it is the only controller, and answers.
        Err(error) if error.code() == Some(ErrorCode::UnsupportedApi) => Vec::new(),
        Err(error) => vec![format!("the controllers are not responding: {error}")],
    }
}

/// The longest `controllers` setting of any running node. While the quorum grows, only the nodes
/// that have started since have the new list. Empty for a user who may not read settings.
async fn longest_list(admin: &Admin, metadata: &MetadataResponse) -> Vec<(NodeId, String)> {
    if !admin.has_cluster_right(Operation::DescribeConfigs).await {
        return Vec::new();
    }
    let running = metadata.brokers.iter().filter(|it| !it.fenced).map(|it| Some(it.id));
    // The node that the client is connected to may be only a controller.
    let lists = join_all(running.chain([None]).map(|broker| configured(admin, broker))).await;
    lists.into_iter().max_by_key(Vec::len).unwrap_or_default()
}

/// A broker's `controllers` setting.
async fn configured(admin: &Admin, broker: Option<BrokerId>) -> Vec<(NodeId, String)> {
    let settings = admin.describe_broker(broker, true).await.map(|it| it.settings);
    let setting = settings.into_iter().flatten().find(|it| it.name == "controllers");
    let parse = |entry: &str| {
        let (node, address) = entry.trim().split_once('@')?;
        Some((node.parse().ok()?, address.to_owned()))
    };
    setting.iter().flat_map(|it| it.value.split(',')).filter_map(parse).collect()
}

fn judge(
    quorum: &DescribeQuorumResponse,
    configured: &[(NodeId, String)],
    is_running: impl Fn(NodeId) -> bool,
) -> Vec<String> {
    let voters = || quorum.members.iter().filter(|it| it.is_voter);
    let (all, alive) = (voters().count(), voters().filter(|it| it.is_alive).count());
    let mut problems = Vec::new();
    if 2 * alive <= all {
        problems.push(format!(
            "no majority of controllers: {alive} of {all} alive; no topic can be changed and no \
             leader elected; {LOST_MAJORITY_CURE}"
        ));
    }
    for member in voters().filter(|it| !it.is_alive) {
        let (node, address) = (member.id.node, &member.address);
        let what = if is_running(node) {
            "does not vote, although its broker is running; if it has another disk or has lost its \
             metadata, its vote is being replaced, and otherwise its log has the cause"
        } else {
            "is not responding; start it, with an empty data directory if its disk is lost"
        };
        problems.push(format!("controller {node} ({address}) {what}"));
    }
    // With as many voters as configured, an operator has exchanged one, and the setting lags.
    if all < configured.len() {
        let absent = configured.iter().filter(|(id, _)| voters().all(|it| it.id.node != *id));
        problems.extend(absent.map(|(node, address)| {
            format!(
                "controller {node} is configured but has no vote, so the quorum has {all} of {} \
                 voters; a new node joins when it starts, and one that was removed needs \
                 `tidemark cluster add-controller {node} {address}` or must be taken out of \
                 `controllers` on every node",
                configured.len()
            )
        }));
    }
    problems
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{
        DirectoryId,
        messages::{QuorumMember, VoterId},
    };

    use super::*;

    fn judged(alive: &[bool], configured: NodeId) -> Vec<String> {
        let member = |(node, is_alive): (NodeId, &bool)| QuorumMember {
            id: VoterId { node, directory: DirectoryId([0; 16]) },
            is_voter: true,
            address: format!("h{node}:1"),
            log_end_index: 1,
            is_alive: *is_alive,
        };
        let quorum = DescribeQuorumResponse {
            leader: 1,
            term: 1,
            committed_index: 1,
            log_end_index: 1,
            members: (1..).zip(alive).map(member).collect(),
        };
        let configured: Vec<_> = (1..=configured).map(|id| (id, format!("h{id}:1"))).collect();
        judge(&quorum, &configured, |node| node == 1)
    }

    #[test]
    fn silent_controllers_are_named_and_a_lost_majority_comes_first() {
        assert_eq!(judged(&[true, true, true], 3), [""; 0]);
        let one = judged(&[true, true, false], 3);
        assert!(one.len() == 1 && one[0].starts_with("controller 3 (h3:1) is not responding"));
        let running = judged(&[false, true, true], 3);
        assert!(running[0].starts_with("controller 1 (h1:1) does not vote"), "{running:?}");
        let two = judged(&[true, false, false], 3);
        assert!(two[0].starts_with("no majority of controllers: 1 of 3 alive"), "{two:?}");
        assert!(two[0].contains("`tidemarkd --recover-quorum`") && two.len() == 3, "{two:?}");
    }

    #[test]
    fn a_quorum_below_its_configured_size_is_a_problem() {
        assert_eq!(judged(&[true], 0), [""; 0]);
        assert_eq!(judged(&[true], 1), [""; 0]);
        let short = judged(&[true, true], 3);
        assert!(short.len() == 1 && short[0].contains("2 of 3 voters"), "{short:?}");
        assert!(short[0].contains("`tidemark cluster add-controller 3 h3:1`"), "{short:?}");
    }
}
