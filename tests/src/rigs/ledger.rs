//! A replicated topic with a workload, whose history a test checks at its end.

use anyhow::Result;
use tidemark_client::NewTopic;

use crate::{
    cluster::{Cluster, TIMEOUT},
    workload::{Workload, WorkloadConfig},
};

pub const PARTITIONS: u32 = 3;

/// Creates a topic with three replicas, and starts a workload on it.
pub fn begin(cluster: &Cluster, topic: &str) -> Result<Workload> {
    cluster.create_topic(replicated(topic, 3))?;
    let workload = work(cluster, topic, PARTITIONS)?;
    cluster.await_in_sync(topic)?;
    Ok(workload)
}

pub fn replicated(topic: &str, replicas: u16) -> NewTopic {
    let topic = NewTopic::new(topic).partitions(PARTITIONS).replication_factor(replicas);
    // Segments are small so that some faults coincide with a segment roll.
    topic.setting("min_insync_replicas", "2").setting("segment_bytes", "1MiB")
}

pub fn work(cluster: &Cluster, topic: &str, partitions: u32) -> Result<Workload> {
    let config = WorkloadConfig::new(topic, partitions);
    let workload = Workload::start(cluster.client_config(), config)?;
    workload.await_progress(TIMEOUT)?;
    Ok(workload)
}
