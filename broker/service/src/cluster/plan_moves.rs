//! Plans which replicas to move for a goal. Changes nothing.

use tidemark_controller::{
    Image, ReassignPartition, Topic,
    plan::{self, Moves},
};
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{Operation, PlanGoal, PlanMovesRequest, PlanMovesResponse, PlannedMove},
};
use tidemark_security::access::CLUSTER;

use crate::{Guarded, metadata::is_listed, pages::shown_name};

pub fn plan_moves(
    broker: &Guarded,
    request: &PlanMovesRequest,
) -> Result<PlanMovesResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    let image = broker.image();
    let asked = if request.partitions.is_empty() {
        partitions_of(broker, &image, &request.topics)?
    } else {
        request.partitions.clone()
    };
    let Moves { changes, stuck, .. } = match request.goal {
        PlanGoal::Balance => plan::balance(&image, &asked, REQUEST_PARTITIONS_MAX),
        PlanGoal::Evacuate if request.brokers.is_empty() => {
            let message = "an evacuation requires the brokers to evacuate";
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        PlanGoal::Evacuate => {
            plan::evacuate(&image, &asked, &request.brokers, REQUEST_PARTITIONS_MAX)?
        }
        PlanGoal::Place => {
            let factor = request.replication_factor;
            plan::place(&image, &asked, &request.brokers, factor)?
        }
    };
    Ok(PlanMovesResponse { moves: planned(broker, &image, changes), stuck })
}

/// The partitions of these topics, or of all that are listed.
pub(super) fn partitions_of(
    broker: &Guarded,
    image: &Image,
    topics: &[String],
) -> Result<Vec<TopicPartition>, Failure> {
    let all = |topic: &Topic| {
        let topic_id = topic.id;
        (0..topic.partition_count()).map(move |partition| TopicPartition { topic_id, partition })
    };
    if topics.is_empty() {
        let listed = image.topics().filter(|topic| is_listed(&topic.name));
        return Ok(listed.flat_map(|topic| all(topic)).collect());
    }
    let mut asked = Vec::new();
    for name in topics {
        asked.extend(all(broker.find_topic(image, name)?));
    }
    Ok(asked)
}

fn planned(broker: &Guarded, image: &Image, changes: Vec<ReassignPartition>) -> Vec<PlannedMove> {
    let one = |id: TopicPartition, to| {
        let topic = image.topic_by_id(id.topic_id)?;
        let partition = topic.partition(id.partition)?;
        let from = partition.target_replicas().collect();
        Some(PlannedMove { topic: shown_name(broker, image, topic), partition: id, from, to })
    };
    changes.into_iter().filter_map(|change| one(change.partition, change.replicas?)).collect()
}
