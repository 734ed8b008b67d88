//! Describes the replicas of partitions, as their leader sees them.

use tidemark_partitions::view::PartitionView;
use tidemark_protocol::{
    Failure, TopicPartition,
    messages::{
        DescribeReplicasRequest, DescribeReplicasResponse, Operation, PartitionReplicas,
        ReplicaProgress,
    },
};
use tidemark_replication::FollowerStatus;

use crate::Guarded;

pub async fn describe_replicas(
    broker: Guarded,
    request: DescribeReplicasRequest,
) -> Result<DescribeReplicasResponse, Failure> {
    let partitions = request.partitions.iter().map(|id| describe(&broker, *id));
    Ok(DescribeReplicasResponse { partitions: partitions.collect() })
}

fn describe(broker: &Guarded, id: TopicPartition) -> Result<PartitionReplicas, Failure> {
    let view = broker.find_partition(&broker.image(), Operation::Describe, id)?;
    let leader_epoch = view.leader_epoch(None)?;
    let reader = &view.reader;
    let (log_end_offset, flushed_offset) = (reader.log_end_offset(), reader.flushed_offset());
    let itself = ReplicaProgress {
        broker: broker.id,
        log_end_offset: Some(log_end_offset),
        flushed_offset: Some(flushed_offset),
        lag_bytes: 0,
        lag_ms: 0,
        in_sync: true,
    };
    let followers = view.follower_lags(broker.clock.monotonic_ms());
    let others = followers.iter().map(|(follower, lag)| progress(&view, follower, lag.ms));
    Ok(PartitionReplicas {
        leader_epoch,
        log_start_offset: view.log_start_offset(),
        high_watermark: view.high_watermark(),
        log_end_offset,
        size_bytes: reader.size_bytes(),
        replicas: std::iter::once(itself).chain(others).collect(),
    })
}

fn progress(view: &PartitionView, follower: &FollowerStatus, lag_ms: u64) -> ReplicaProgress {
    let known = |offset| follower.is_known.then_some(offset);
    ReplicaProgress {
        broker: follower.id,
        log_end_offset: known(follower.log_end_offset),
        flushed_offset: known(follower.flushed_offset),
        lag_bytes: view.lag_bytes(follower),
        lag_ms,
        in_sync: follower.is_in_sync,
    }
}
