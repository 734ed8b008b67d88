//! Returns this broker's samples of the last hour.

use tidemark_protocol::{
    Failure,
    messages::{DescribeHistoryRequest, DescribeHistoryResponse, Operation},
};
use tidemark_security::access::CLUSTER;

use crate::{Guarded, group};

/// A group's lag includes topics that the caller may not describe. So it also needs the ACL that
/// reveals the same numbers in `/metrics`.
pub fn describe_history(
    broker: &Guarded,
    request: &DescribeHistoryRequest,
) -> Result<DescribeHistoryResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    if let Some(name) = &request.group {
        broker.require(Operation::Describe, group(name))?;
    }
    Ok(broker.metrics.history(request.group.as_deref()))
}
