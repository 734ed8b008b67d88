//! Deletes records: raises the log start of partitions, irreversibly.

use futures_util::future::join_all;
use tidemark_protocol::{
    ErrorCode, Failure, Offset,
    messages::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, Operation},
};

use crate::{
    partitions::shard::Command,
    service::{Guarded, refuse_internal, timeout},
};

pub(crate) async fn delete_records(
    broker: Guarded,
    request: DeleteRecordsRequest,
) -> Result<DeleteRecordsResponse, Failure> {
    let deletions = request.partitions.iter().map(|wanted| delete_from_one(&broker, wanted));
    let deadline = timeout(request.timeout_ms);
    match tokio::time::timeout(deadline, join_all(deletions)).await {
        Ok(partitions) => Ok(DeleteRecordsResponse { partitions }),
        Err(_elapsed) => {
            let message = format!(
                "timed out after {} ms; the request may still take effect",
                request.timeout_ms
            );
            Err(Failure::new(ErrorCode::Timeout, message))
        }
    }
}

async fn delete_from_one(
    broker: &Guarded,
    wanted: &DeleteRecordsPartition,
) -> Result<Offset, Failure> {
    let DeleteRecordsPartition { partition, before_offset: before } = *wanted;
    let view = broker.find_partition(&broker.image(), Operation::Delete, partition)?;
    refuse_internal(&view.topic, "trimmed")?;
    view.leader_epoch(None)?;
    view.await_acknowledged().await;
    view.shard.ask(|reply| Command::Trim { partition, before, reply }).await?
}
