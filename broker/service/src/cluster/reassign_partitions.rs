//! Starts or cancels partition reassignments. Responds once the moves have begun.

use std::time::Duration;

use tidemark_controller::{
    Answer, Command,
    command::{Reassign, ReassignPartition},
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, TopicPartition,
    messages::{
        Operation, ReadReplicaRequest, ReassignPartitionsRequest, ReassignPartitionsResponse,
    },
};
use tidemark_security::{access::CLUSTER, audit::Action};

use crate::{
    Guarded,
    audit::{self, cluster::CLUSTER_NAME},
    broker::Broker,
    wrong_answer,
};

const REPLICA_TIMEOUT: Duration = Duration::from_secs(2);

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
                // It has yet to copy the partition.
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
