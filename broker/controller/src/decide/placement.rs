//! Validates explicit replica assignments.

use std::ops::Range;

use tidemark_protocol::{BrokerId, ErrorCode, Failure, PartitionIndex};

use crate::{
    definitions::REPLICAS_MAX,
    image::{Broker, Image},
};

/// Checks the replicas of new partitions. Brokers that are not alive may get some, and catch up
/// later, but one of each partition has to be there to lead it.
pub(super) fn check_new(
    image: &Image,
    replicas: &[Vec<BrokerId>],
    partitions: Range<PartitionIndex>,
    replication_factor: usize,
) -> Result<(), Failure> {
    let refuse = |message| Err(Failure::new(ErrorCode::InvalidPartitions, message));
    if replicas.len() != partitions.len() {
        let (count, lists) = (partitions.len(), replicas.len());
        return refuse(format!(
            "{count} new partitions need one replica list each, but the request has {lists}"
        ));
    }
    for (partition, replicas) in partitions.zip(replicas) {
        check_brokers(image, replicas)?;
        if replicas.len() != replication_factor {
            let count = replicas.len();
            return refuse(format!(
                "partition {partition} has {count} replicas, but the topic's other partitions \
                 have {replication_factor}; use the same replication factor for all"
            ));
        }
        for id in replicas {
            check_not_draining(image, *id)?;
        }
        let is_alive = |id: &BrokerId| image.broker(*id).is_some_and(Broker::is_eligible);
        if !replicas.iter().any(is_alive) {
            return refuse(format!(
                "none of the brokers {replicas:?} for partition {partition} is alive; start one, \
                 or choose others"
            ));
        }
    }
    Ok(())
}

/// Checks that a list of replicas names registered brokers, each once.
pub(super) fn check_brokers(image: &Image, replicas: &[BrokerId]) -> Result<(), Failure> {
    if !(1..=usize::from(REPLICAS_MAX)).contains(&replicas.len()) {
        let count = replicas.len();
        let message = format!("a partition must have 1 to {REPLICAS_MAX} replicas, not {count}");
        return Err(Failure::new(ErrorCode::InvalidPartitions, message));
    }
    for (place, id) in replicas.iter().enumerate() {
        if replicas[..place].contains(id) {
            let message =
                format!("broker {id} is in the list of replicas twice; name each broker once");
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        image.require_broker(*id)?;
    }
    Ok(())
}

pub(super) fn check_not_draining(image: &Image, id: BrokerId) -> Result<(), Failure> {
    if !image.require_broker(id)?.draining {
        return Ok(());
    }
    let message = format!("broker {id} is draining and gets no new replicas; choose another");
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}
