//! Heartbeats and descriptions of Streams groups.

use tidemark_controller::{Image, names::check_topic_name};
use tidemark_coordinator::groups::streams::{StreamsHeartbeat, StreamsOutcome, check_topology};
use tidemark_node::coordinators::group_settings::of_streams_group;
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition, is_internal_topic,
    kafka::streams::{DescribedGroup, Topology},
    messages::Operation,
};

use crate::{Guarded, group as named, topic};

/// Has a member join, stay or leave. An invalid topology is refused with `InvalidConfig`.
pub async fn heartbeat(
    broker: &Guarded,
    mut beat: StreamsHeartbeat,
) -> Result<StreamsOutcome, Failure> {
    let image = broker.image();
    broker.require_by(&image, Operation::Read, named(&beat.request.group_id))?;
    let mut needs = Vec::new();
    if let Some(topology) = &beat.request.topology {
        needs = admit(broker, &image, topology)?;
    }
    beat.host = broker.caller().peer_ip.to_string();
    beat.settings = of_streams_group(&image, &beat.request.group_id);
    broker.coordinators.streams_heartbeat(beat, needs).await
}

/// Checks the topology, and that the caller may see its topics. Returns the last partition of each topic
/// that exists, which the coordinator must know of.
fn admit(
    broker: &Guarded,
    image: &Image,
    topology: &Topology,
) -> Result<Vec<TopicPartition>, Failure> {
    check_topology(topology)?;
    let invalid = |message| Failure::new(ErrorCode::InvalidConfig, message);
    let mut needs = Vec::new();
    for name in topology.topics() {
        check_topic_name(name).map_err(|failure| invalid(failure.message))?;
        if is_internal_topic(name) {
            return Err(invalid(format!("a topology cannot use the cluster's own topic {name:?}")));
        }
        broker.require_by(image, Operation::Describe, topic(name))?;
        needs.extend(image.topic(name).map(|topic| TopicPartition {
            topic_id: topic.id,
            partition: topic.partition_count().saturating_sub(1),
        }));
    }
    Ok(needs)
}

/// As in Kafka, the caller must be allowed to see the group and all topics of its topology.
pub async fn describe(broker: &Guarded, group: &str) -> Result<DescribedGroup, Failure> {
    broker.require(Operation::Describe, named(group))?;
    let described = broker.coordinators.describe_streams(group).await?;
    let image = broker.image();
    let may_see = |name| broker.may_describe_named(&image, name);
    if described.topology.as_ref().is_none_or(|topology| topology.topics().all(may_see)) {
        return Ok(described);
    }
    // The caller may not be allowed to know the topic's name.
    let message = format!("describing group {group:?} requires `describe` on all its topics");
    Err(Failure::new(ErrorCode::TopicNotAuthorized, message))
}
