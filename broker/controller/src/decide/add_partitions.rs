//! Adds partitions to a topic. Their number never decreases, because that would delete records.

use tidemark_protocol::{ErrorCode, Failure, messages::AddPartitionsResponse};

use super::{new_partitions, placement};
use crate::{
    assignment::{assign, candidates_for},
    command::{AddPartitions, Answer},
    image::Image,
    record::Decision,
};

pub(super) fn decide(image: &Image, command: &AddPartitions) -> Result<Decision, Failure> {
    let topic = image.require_topic(&command.name)?;
    let (present, wanted) = (topic.partition_count(), command.partitions);
    if wanted < present {
        let message = format!(
            "topic {:?} has {present} partitions and cannot be reduced to {wanted}; create \
             another topic and copy the records",
            topic.name
        );
        return Err(Failure::new(ErrorCode::InvalidPartitions, message));
    }
    image.check_partition_count(wanted, wanted - present)?;
    let replication_factor = usize::from(topic.replication_factor());
    let racks = image.leader_racks(topic);
    let replicas = if command.replicas.is_empty() {
        let places = candidates_for(image, replication_factor)?;
        assign(&places, present..wanted, replication_factor, command.seed, racks)
    } else {
        placement::check_new(image, &command.replicas, present..wanted, replication_factor)?;
        command.replicas.clone()
    };
    let answer = Answer::PartitionsAdded(AddPartitionsResponse { partitions: wanted });
    if wanted == present || command.validate_only {
        return Ok((Vec::new(), answer));
    }
    let records = new_partitions(image, topic.id, &topic.config, racks, present, replicas);
    Ok((records.collect(), answer))
}
