//! Derives a replica's role from a metadata image. These are pure functions; `assignments` sends
//! the results to the shards.

use tidemark_controller::{Image, Partition, Topic, plan};
use tidemark_partitions::shard::storage_durability;
use tidemark_protocol::BrokerId;
use tidemark_replication::{Assignment, Config, ReplicaBroker};

/// What `image` says about a partition.
pub(crate) fn assignment(image: &Image, partition: &Partition) -> Assignment {
    let member = |member: plan::ReplicaBroker| ReplicaBroker {
        id: member.id,
        broker_epoch: member.broker_epoch,
        eligible: member.eligible,
        is_stopped: member.is_stopped,
    };
    Assignment {
        leader: partition.leader,
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        replicas: plan::replica_brokers(image, partition).into_iter().map(member).collect(),
        isr: partition.isr.clone(),
        elr: partition.elr.clone(),
    }
}

/// What a replica on `broker_id` is configured to.
pub(crate) fn config(broker_id: BrokerId, topic: &Topic, replica_lag_ms: u64) -> Config {
    Config {
        broker_id,
        durability: storage_durability(topic.config.durability),
        min_insync_replicas: topic.config.min_insync_replicas,
        replica_lag_ms,
    }
}
