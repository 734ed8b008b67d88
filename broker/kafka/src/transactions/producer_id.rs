//! `InitProducerId`: the identity of a producer, with or without a transactional id.

use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::messages::{ApiKey, InitProducerIdRequest, InitProducerIdResponse},
    messages::{self, ProducerIdentity, TransactionalProducer},
};
use tidemark_service::init_producer_id;

use crate::{Context, TIMEOUT_MS, reply::refused, unsigned};

/// The identity of no producer.
const NO_ID: i64 = -1;
const NO_EPOCH: i16 = -1;

pub(crate) async fn init_producer_id(
    context: Context,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    match identity(&context, request).await {
        Ok(producer) => InitProducerIdResponse::default()
            .with_producer_id(producer.producer_id.into())
            .with_producer_epoch(producer.epoch),
        Err(failure) => InitProducerIdResponse::default()
            .with_error_code(refused(&context, ApiKey::InitProducerId, &failure))
            .with_producer_id(NO_ID.into())
            .with_producer_epoch(NO_EPOCH),
    }
}

async fn identity(
    context: &Context,
    request: InitProducerIdRequest,
) -> Result<ProducerIdentity, Failure> {
    let InitProducerIdRequest { producer_id, producer_epoch, transaction_timeout_ms, .. } = request;
    let expected = match (producer_id.0, producer_epoch) {
        (NO_ID, NO_EPOCH) => None,
        (NO_ID, _) | (_, NO_EPOCH) => {
            let message = "the producer id and epoch must be set together";
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        (producer_id, epoch) => Some(ProducerIdentity { producer_id, epoch }),
    };
    let transaction = request.transactional_id.map(|id| TransactionalProducer {
        transactional_id: id.to_string(),
        transaction_timeout_ms: unsigned(transaction_timeout_ms),
        expected,
    });
    let wanted = messages::InitProducerIdRequest { timeout_ms: TIMEOUT_MS, transaction };
    let found = init_producer_id::init_producer_id(context.broker.clone(), wanted).await?;
    Ok(found.producer)
}
