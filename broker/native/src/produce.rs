//! The native Produce API: splits the payload into each partition's batches.

use std::time::Instant;

use tidemark_connection::{Pending, Reply, Started};
use tidemark_partitions::refusals::TopicHash;
use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    messages::{Acks, ProduceRequest, ProduceResponse},
};
use tidemark_runtime::metrics::Protocol;
use tidemark_service::{
    produce::{self, PartitionData, Produce},
    throttle::ProduceCharge,
};

use crate::{
    NativeHandler,
    reply::{Replier, decode},
};

pub(super) async fn begin(handler: &mut NativeHandler, frame: Frame, replier: Replier) -> Started {
    let (held_bytes, reservation) = (frame.wire_bytes(), handler.reservation.take());
    let request: ProduceRequest = match decode(&frame) {
        Ok(request) => request,
        Err(failure) => return replier.refuse(&failure),
    };
    let acks = request.acks;
    let produce = match split(frame, request, replier.received_at) {
        Ok(produce) => produce,
        Err(failure) if acks == Acks::None => {
            replier.count_failure(&failure);
            return Started::Silent;
        }
        Err(failure) => return replier.refuse(&failure),
    };
    let (broker, image) = (handler.broker.clone(), handler.broker.image());
    let charge = ProduceCharge::new(&broker, &image, "", held_bytes, reservation);
    let mut producing = produce::begin(&broker, image, produce, &mut handler.produce_session).await;
    let pending = async move {
        let outcomes = producing.outcomes().await;
        let pause = charge.settle(&broker, &outcomes);
        let partitions: Vec<_> = outcomes.into_iter().map(|one| one.result).collect();
        for failure in partitions.iter().filter_map(|outcome| outcome.as_ref().err()) {
            replier.count_failure(failure);
        }
        if acks == Acks::None {
            // The request stays in flight until its batches are appended, which applies
            // backpressure to the producer.
            return Reply::nothing().with_pause(pause);
        }
        let response = Ok(ProduceResponse { partitions });
        replier.reply::<ProduceRequest>(&response, Vec::new()).with_pause(pause)
    };
    Started::Reply { held_bytes, pending: Pending::Waiting(Box::pin(pending)) }
}

fn split(frame: Frame, request: ProduceRequest, received_at: Instant) -> Result<Produce, Failure> {
    let mut payload = frame.payload;
    let claimed: usize = request.partitions.iter().map(|part| part.batch_bytes as usize).sum();
    if claimed != payload.len() {
        let message = format!(
            "the partitions' batch_bytes add up to {claimed}, the payload has {} bytes",
            payload.len()
        );
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    let partition_data = request.partitions.into_iter().map(|part| PartitionData {
        partition: part.partition,
        topic: TopicHash::of(&part.partition.topic_id),
        leader_epoch: part.leader_epoch,
        batches: payload.split_to(part.batch_bytes as usize),
    });
    Ok(Produce {
        acks: request.acks,
        durability: request.durability,
        timeout_ms: request.timeout_ms,
        protocol: Protocol::Native,
        transactional_id: request.transactional_id.map(Into::into),
        keeps_epoch: false,
        orders_retries: false,
        received_at,
        partition_data: partition_data.collect(),
    })
}
