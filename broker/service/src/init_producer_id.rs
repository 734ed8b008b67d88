//! Assigns a producer id to an idempotent producer.

use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        InitProducerIdRequest, InitProducerIdResponse, Operation, ProducerIdentity, ResourceKind,
    },
};
use tidemark_security::access::CLUSTER;

use crate::{Guarded, timeout, transactions};

pub async fn init_producer_id(
    broker: Guarded,
    request: InitProducerIdRequest,
) -> Result<InitProducerIdResponse, Failure> {
    if let Some(producer) = request.transaction {
        let producer =
            transactions::init_producer_id(&broker, producer, request.timeout_ms).await?;
        return Ok(InitProducerIdResponse { producer });
    }
    // Java's producers are idempotent by default, and end at this refusal.
    if !broker.may_some(Operation::Write, ResourceKind::Topic) {
        broker.require(Operation::IdempotentWrite, CLUSTER).map_err(|refusal| {
            let message = format!("{}; an ACL to write any topic is enough", refusal.message);
            Failure::new(refusal.code, message)
        })?;
    }
    let wait = timeout(request.timeout_ms);
    let taken =
        tokio::time::timeout(wait, broker.coordinators.producer_ids.take(&broker, wait)).await;
    let producer_id = taken.unwrap_or_else(|_elapsed| {
        let message = "timed out waiting for the controller to allocate producer ids";
        Err(Failure::new(ErrorCode::Timeout, message))
    })?;
    Ok(InitProducerIdResponse { producer: ProducerIdentity { producer_id, epoch: 0 } })
}
