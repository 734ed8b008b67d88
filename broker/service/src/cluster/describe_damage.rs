//! Lists the damage on this broker that is not repaired yet.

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
    let (image, all) = (broker.image(), long_scan(broker.partitions.count(), || broker.damage()));
    let mut response = DescribeDamageResponse::default();
    response.count = all.len() as u64;
    let visible =
        all.into_iter().filter(|it| broker.may(&image, Operation::Describe, topic(&it.topic)));
    response.problems = visible
        .take(LISTED_MAX)
        .map(|it| ReplicaProblem::new(&it.topic, it.id.partition, it.kind.name(), it.message))
        .collect();
    Ok(response)
}
