//! Starts or cancels partition reassignments. Responds once the moves have begun.

use tidemark_controller::{
    Answer, Command,
    command::{Reassign, ReassignPartition},
};
use tidemark_protocol::{
    Failure,
    messages::{Operation, ReassignPartitionsRequest, ReassignPartitionsResponse},
};

use crate::{
    access::CLUSTER,
    broker::Broker,
    service::{Guarded, wrong_answer},
};

pub(crate) async fn reassign_partitions(
    broker: Guarded,
    request: ReassignPartitionsRequest,
) -> Result<ReassignPartitionsResponse, Failure> {
    reassign(broker, request, false).await
}

/// `keeps_replica_count` refuses moves that change the number of replicas.
pub(crate) async fn reassign(
    broker: Guarded,
    request: ReassignPartitionsRequest,
    keeps_replica_count: bool,
) -> Result<ReassignPartitionsResponse, Failure> {
    broker.require(Operation::Alter, CLUSTER)?;
    begin_moves(&broker, request, keeps_replica_count).await
}

/// Like [`reassign`], as part of another request.
pub(crate) async fn begin_moves(
    broker: &Broker,
    request: ReassignPartitionsRequest,
    keeps_replica_count: bool,
) -> Result<ReassignPartitionsResponse, Failure> {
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
