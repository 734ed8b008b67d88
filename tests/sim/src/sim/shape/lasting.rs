//! The shape of a run with a lasting fault. It has no other faults, and all of it survives one node.

use tidemark_protocol::{is_internal_topic, limits::BATCH_BYTES_MAX};

use super::{Shape, TopicShape};
use crate::{
    random::Random,
    sim::{client::prober::PROBED, core::MS},
};

impl Shape {
    pub fn draw_lasting(random: &mut Random, retention_ms: u64) -> Self {
        let mut shapes = std::iter::repeat_with(|| Self::draw(random));
        let mut shape = shapes.find(|it| it.controllers.len() >= 3).expect("there is no last one");
        let replicated = TopicShape {
            replication_factor: 3,
            min_insync_replicas: 2,
            durable: true,
            ..shape.topics[0].clone()
        };
        shape.kept = vec![TopicShape {
            name: PROBED.to_owned(),
            segment_ms: 1_000,
            retention_ms: Some(retention_ms),
            ..replicated.clone()
        }];
        // Other partitions can reveal a fault by their ISR, so some runs have none. A partition with one
        // replica needs its broker, even if that is cut off from others.
        let single =
            TopicShape { replication_factor: 1, min_insync_replicas: 1, ..replicated.clone() };
        shape.topics.clone_from(random.pick(&[vec![], vec![replicated], vec![single]]));
        // The cluster must be healthy without the fault, so its internal topics have the settings that
        // brokers require.
        for topic in shape.coordinated.iter_mut().filter(|it| is_internal_topic(&it.name)) {
            topic.max_bytes = BATCH_BYTES_MAX;
            topic.delete_retention_ms.get_or_insert(20_000);
        }
        let clients = u32::from(!shape.topics.is_empty());
        shape.delays.spike_us = shape.delays.spike_us.min(50 * MS);
        Self {
            producers: clients,
            consumers: clients,
            keepers: 0,
            transactors: shape.transactors.min(1),
            members: shape.members.min(1),
            classics: 0,
            copiers: 0,
            think_us: 400 * MS,
            faults: Vec::new(),
            stalls_per_mille: 0,
            skews_ms: Vec::new(),
            dead_broker_ms: 0,
            levels: super::levels::LevelShape::default(),
            push_bytes: 64 << 10,
            flush_step_bytes: None,
            session_timeout_ms: 900,
            stall_timeout_ms: 5_000,
            // With the shorter time, followers are only in the ELR when their leader withdraws.
            replica_lag_ms: *random.pick(&[2_000, 10_000, 10_000]),
            ..shape
        }
    }
}
