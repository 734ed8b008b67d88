//! S30, waiting fetches: an idle broker holds no fetch that it could complete, with records or with
//! an error. The fetch timeout would hide such a lost wake-up from the client.

use tidemark_broker::simulation::SimBroker;
use tidemark_protocol::{LeaderEpoch, NodeId, Offset, TopicPartition, messages::Isolation};

use super::{Verdict, require};

/// A fetch that waits for one byte, and is the only request on its connection.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    pub leader_epoch: Option<LeaderEpoch>,
    pub offset: Offset,
    pub isolation: Isolation,
    /// Whether a follower may serve it.
    pub has_rack: bool,
}

pub fn check(
    (node, broker): (NodeId, &SimBroker),
    partition: TopicPartition,
    fetch: Waiting,
) -> Verdict {
    let end = broker.readable_end(partition, fetch.leader_epoch, fetch.isolation, fetch.has_rack);
    let may_wait = end.is_some_and(|end| end <= fetch.offset)
        || broker.has_acknowledged_early(partition)
        // A broker that is shutting down reads no more requests.
        || broker.is_terminated();
    require(may_wait, "S30", || match end {
        Some(end) => format!("node {node} can read {partition} to {end}, but {fetch:?} waits"),
        None => format!("node {node} does not serve {partition} as asked, but {fetch:?} waits"),
    })
}
