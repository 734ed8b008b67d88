//! The shape of a run without faults, in which leaders change by plan and producers send bursts.

use super::{FaultClass, Shape, TopicShape};
use crate::{random::Random, sim::core::MS};

impl Shape {
    pub fn draw_planned(random: &mut Random) -> Self {
        let shape = Self::draw_lasting(random, 0);
        let replicated = TopicShape {
            name: "topic-0".to_owned(),
            retention_ms: None,
            segment_ms: 20_000,
            partitions: if random.one_in(2) { 1 } else { shape.kept[0].partitions },
            durable: !random.one_in(4),
            ..shape.kept[0].clone()
        };
        Self {
            // Only beside three idle brokers are the replicas of a busy partition a minority.
            nodes: (1..=6).collect(),
            topics: vec![replicated],
            kept: Vec::new(),
            producers: 3,
            consumers: 1,
            think_us: 60 * MS,
            // No random fault is injected, but this class gives the nodes their racks.
            faults: vec![FaultClass::Placement],
            flush_step_bytes: Some(4 << 10),
            replica_lag_ms: 10_000,
            ..shape
        }
    }
}
