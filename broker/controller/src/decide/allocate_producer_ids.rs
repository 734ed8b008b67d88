//! Allocates a block of producer ids to a broker. Unused ids are never reclaimed: a broker requests
//! a new block after a restart.

use tidemark_protocol::{ErrorCode, Failure};

use crate::{
    command::{Answer, BrokerRun},
    definitions::PRODUCER_IDS_END,
    image::Image,
    record::{Decision, Record},
};

/// Ids in one block: the number of producers that can start before the broker asks again.
const BLOCK_IDS: u64 = 1000;

pub(super) fn decide(image: &Image, run: BrokerRun) -> Result<Decision, Failure> {
    image.require_run(run.broker_id, run.broker_epoch)?;
    let first = image.next_producer_id;
    let end = first + BLOCK_IDS;
    if end > PRODUCER_IDS_END {
        let message = "all producer ids of this cluster are allocated";
        return Err(Failure::new(ErrorCode::Internal, message));
    }
    let record = Record::ProducerIdsAllocated { next: end };
    Ok((vec![record], Answer::ProducerIdsAllocated { first, end }))
}
