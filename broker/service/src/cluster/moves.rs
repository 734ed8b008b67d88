//! Plans, starts and cancels moves of replicas.

use std::time::Duration;

use tidemark_controller::{
    Answer, Command, Image, ReassignPartition, Topic,
    command::Reassign,
    plan::{self, Moves},
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        Operation, PlanGoal, PlanMovesRequest, PlanMovesResponse, PlannedMove, ReadReplicaRequest,
        ReassignPartitionsRequest, ReassignPartitionsResponse,
    },
};
use tidemark_security::{access::CLUSTER, audit::Action};

use crate::{
    Guarded,
    audit::{self, cluster::CLUSTER_NAME},
    broker::Broker,
    metadata::is_listed,
    pages::shown_name,
    wrong_answer,
};

/// Plans which replicas to move for a goal. Changes nothing.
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

const REPLICA_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts or cancels partition reassignments. Responds once the moves have begun.
pub async fn reassign_partitions(
    broker: Guarded,
    request: ReassignPartitionsRequest,
) -> Result<ReassignPartitionsResponse, Failure> {
    reassign(broker, request, false).await
}

/// `keeps_replica_count` refuses moves that change the number of replicas.
pub async fn reassign(
    broker: Guarded,
    request: ReassignPartitionsRequest,
    keeps_replica_count: bool,
) -> Result<ReassignPartitionsResponse, Failure> {
    broker
        .attempting(Action::PartitionReassign, CLUSTER_NAME)
        .require(Operation::Alter, CLUSTER)?;
    let serve = |request| Box::pin(begin_moves(&broker, request, keeps_replica_count));
    audit::cluster::reassign(&broker, request, serve).await
}

/// Like [`reassign`], as part of another request.
pub async fn begin_moves(
    broker: &Broker,
    request: ReassignPartitionsRequest,
    keeps_replica_count: bool,
) -> Result<ReassignPartitionsResponse, Failure> {
    for one in &request.moves {
        if let Some(replicas) = &one.replicas {
            require_intact(broker, one.partition, replicas).await?;
        }
    }
    let changes = request
        .moves
        .into_iter()
        .map(|one| ReassignPartition { partition: one.partition, replicas: one.replicas });
    let command = Command::Reassign(Reassign {
        changes: changes.collect(),
        throttle_bytes_per_second: request.throttle_bytes_per_second,
        keeps_replica_count,
    });
    let answer = if request.validate_only {
        broker.image().validate(&command)?
    } else {
        broker.change_metadata(command, request.timeout_ms).await?
    };
    let Answer::Reassigned(moves) = answer else { return Err(wrong_answer(&answer)) };
    Ok(ReassignPartitionsResponse { moves })
}

/// Refuses a move that only removes replicas while one that stays is known to be corrupt, because
/// it would wait for a repair that may be impossible.
async fn require_intact(
    broker: &Broker,
    id: TopicPartition,
    kept: &[BrokerId],
) -> Result<(), Failure> {
    let image = broker.image();
    let (Some(topic), Some(state)) = (image.topic_by_id(id.topic_id), image.partition(id)) else {
        return Ok(());
    };
    if kept.len() >= state.replicas.len() || !kept.iter().all(|it| state.replicas.contains(it)) {
        return Ok(());
    }
    let request = ReadReplicaRequest::new(id, Offset::MAX..Offset::MAX, true);
    for &replica in kept.iter().filter(|it| image.broker(**it).is_some_and(|it| !it.fenced)) {
        let damaged_from = if replica == broker.id {
            broker.partitions.get(id).and_then(|view| view.reader.damaged_from())
        } else {
            match broker.control.peers().ask(replica, &request, REPLICA_TIMEOUT).await {
                Ok((response, _)) => response.damaged_from,
                Err(failure) if failure.code == ErrorCode::Timeout => return Err(failure),
                // The replica has yet to copy the partition.
                Err(_) => None,
            }
        };
        if let Some(offset) = damaged_from {
            let message = format!(
                "no partition was moved, because the replica of {}/{} on broker {replica} is corrupt \
                 from offset {offset}, and this move would delete the copies that can repair it; wait \
                 for the repair, which `tidemark cluster health` shows, or keep other replicas",
                topic.name, id.partition
            );
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
    }
    Ok(())
}
