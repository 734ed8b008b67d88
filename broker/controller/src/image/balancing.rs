//! The part of an image that the continuous balancer keeps: its settings and its recent moves.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{TimestampMs, TopicPartition, shared_map::SharedMap};

use super::step::Step;

/// What an operator can set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub is_enabled: bool,
    /// Most replicas that are copied at a time.
    pub moves_max: u32,
    /// The time between two rounds. Most other periods are multiples of it.
    pub interval_ms: u64,
    /// Patterns for the topics that never move.
    pub exclude: Vec<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self { is_enabled: false, moves_max: 10, interval_ms: 30_000, exclude: Vec::new() }
    }
}

/// A step that the balancer has begun. Its `Display` is the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub step: Step,
    pub begun_ms: TimestampMs,
    pub cancelled: Option<(TimestampMs, Cancellation)>,
}

impl fmt::Display for Move {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.step.fmt(out)?;
        self.cancelled.map_or(Ok(()), |(_, cause)| write!(out, "; cancelled because {cause}"))
    }
}

/// Why the balancer has given up a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cancellation {
    BrokerDown,
    DestinationFull,
    Stalled,
}

impl fmt::Display for Cancellation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::BrokerDown => "a broker that it needs stayed down",
            Self::DestinationFull => "the destination's disk became nearly full",
            Self::Stalled => "the copy did not catch up",
        })
    }
}

/// The balancer's part of the metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Balancing {
    pub(crate) settings: Arc<Settings>,
    /// The time of the latest round. It only increases.
    pub(crate) round_ms: TimestampMs,
    /// The moves of the last day and those that they have reversed, the oldest first.
    pub(crate) moves: SharedMap<TopicPartition, Vec<Move>>,
    /// The partitions that an operator has reassigned. The controller has no wall clock, so the time is
    /// that of the next round.
    pub(crate) held: SharedMap<TopicPartition, Option<TimestampMs>>,
}
