//! Tells which process this node is, whether the caller is a copy of a node, and which copies it has
//! refused.

use tidemark_protocol::{
    Failure,
    messages::{DescribeNodeRequest, DescribeNodeResponse, Operation},
};
use tidemark_security::access::{CLUSTER, Identity};

use crate::Guarded;

pub fn describe_node(
    broker: &Guarded,
    request: &DescribeNodeRequest,
) -> Result<DescribeNodeResponse, Failure> {
    let caller = broker.caller();
    broker.require_rules(&caller.identity)?;
    broker.require(Operation::Describe, CLUSTER)?;
    let addresses = broker.control.peers().addresses();
    let mut response = DescribeNodeResponse::default();
    let Some(copies) = addresses.copies() else { return Ok(response) };
    // A node without `controllers` does not know by which name the others list it.
    if let Some(node) = request.node
        && !broker.config.controllers.is_empty()
        && request.cluster_id == broker.cluster_id
        && copies.is_foreign(&request.controllers)
    {
        response.is_copy = true;
        let is_node = !broker.demands_certificates() || caller.identity == Identity::Node(node);
        if is_node && addresses.is_known(node) {
            copies.refuse(node, caller.peer_ip);
        }
    }
    (response.process, response.copies) = (copies.process(), copies.reports());
    Ok(response)
}
