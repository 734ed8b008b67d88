//! Describes this broker: identity, build, state and effective settings.

use tidemark_protocol::{
    Failure,
    messages::{DescribeBrokerRequest, DescribeBrokerResponse, Operation},
};
use tidemark_security::access::CLUSTER;

use crate::Guarded;

pub fn describe_broker(
    broker: &Guarded,
    request: DescribeBrokerRequest,
) -> Result<DescribeBrokerResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    if request.include_settings {
        broker.require(Operation::DescribeConfigs, CLUSTER)?;
    }
    let image = broker.image();
    let count = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    Ok(DescribeBrokerResponse {
        id: broker.id,
        cluster_id: broker.cluster_id.clone(),
        version: tidemark_protocol::release::VERSION.to_owned(),
        uptime_ms: broker.clock.monotonic_ms(),
        not_ready_reasons: broker.health.state().blocking(),
        topics: count(image.topic_count() as u64),
        partitions: count(broker.partitions.count() as u64),
        connections: count(broker.metrics.connections().open_count()),
        settings: if request.include_settings { broker.config.settings() } else { Vec::new() },
    })
}
