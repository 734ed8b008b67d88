//! Lists the damage on this broker that is not repaired yet.

use tidemark_node::damage::Problem;
use tidemark_protocol::{
    Failure,
    messages::{DescribeDamageResponse, Operation, ReplicaProblem},
};
use tidemark_runtime::long_scan::long_scan;
use tidemark_security::access::CLUSTER;

use crate::{Guarded, topic};

const LISTED_MAX: usize = 100;

pub fn describe_damage(broker: &Guarded) -> Result<DescribeDamageResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    let image = broker.image();
    let all = long_scan(broker.partitions.count(), || broker.damage());
    let may_describe = |name: &str| broker.may(&image, Operation::Describe, topic(name));
    Ok(list(all, may_describe))
}

/// Counts all problems, and lists the first of those in topics that are to be named.
pub(super) fn list(all: Vec<Problem>, is_named: impl Fn(&str) -> bool) -> DescribeDamageResponse {
    let mut response = DescribeDamageResponse::default();
    response.count = all.len() as u64;
    let named = all.into_iter().filter(|problem| is_named(&problem.topic));
    response.problems = named
        .take(LISTED_MAX)
        .map(|it| ReplicaProblem::new(&it.topic, it.id.partition, it.kind.name(), it.message))
        .collect();
    response
}
