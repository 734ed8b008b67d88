//! One step of a balancing plan, with its reason. The metadata stores those of the continuous balancer.

use std::fmt;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{BrokerId, TopicPartition};

/// What a step is for. A step never undoes what an earlier goal in this list has achieved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Goal {
    /// Relieves a nearly full disk.
    FullDisk,
    /// Puts a replica into a rack that has none, because `leader_racks` names it or because another
    /// rack has several. The metadata stores goals, so earlier releases could not read a separate one.
    LeaderRacks,
    /// Evens out the size of the logs, relative to the size of the disks.
    Disk,
    /// Evens out the bytes per second that brokers receive and send.
    Traffic,
    /// Evens out the number of replicas.
    Replicas,
    /// Evens out the number of preferred leaders, for each topic first.
    Leaders,
}

impl Goal {
    pub const ALL: [Self; 6] = [
        Self::FullDisk,
        Self::LeaderRacks,
        Self::Disk,
        Self::Traffic,
        Self::Replicas,
        Self::Leaders,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::FullDisk => "full_disk",
            Self::LeaderRacks => "leader_racks",
            Self::Disk => "disk",
            Self::Traffic => "traffic",
            Self::Replicas => "replicas",
            Self::Leaders => "leaders",
        }
    }
}

/// What a step takes from one broker to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A replica, which keeps its position in the list.
    Replica,
    /// The first position in the list. It copies no data.
    Leader,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Replica => "replica",
            Self::Leader => "leader",
        }
    }

    /// Changes a list of replicas. Returns `None` if the step does not fit that list.
    pub(crate) fn apply<T: PartialEq>(self, replicas: &mut [T], from: &T, to: T) -> Option<()> {
        let position = |id: &T| replicas.iter().position(|replica| replica == id);
        match (self, position(from)?, position(&to)) {
            (Self::Replica, at, None) => replicas[at] = to,
            (Self::Leader, 0, Some(at @ 1..)) => replicas[..=at].rotate_right(1),
            _ => return None,
        }
        Some(())
    }
}

/// Its `Display` is the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub partition: TopicPartition,
    pub kind: Kind,
    pub from: BrokerId,
    pub to: BrokerId,
    /// The bytes to copy.
    pub bytes: u64,
    pub goal: Goal,
    /// The goal's measure for the two brokers before the step: a percentage or a count.
    pub(crate) levels: (u32, u32),
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, to, levels: (gives, takes), .. } = self;
        match self.goal {
            Goal::FullDisk => {
                write!(out, "the disk of broker {from} is {gives}% full, that of {to} {takes}%")
            }
            Goal::LeaderRacks if *gives > 1 => {
                write!(out, "the rack of broker {from} has {gives} replicas, that of {to} has none")
            }
            Goal::LeaderRacks => {
                write!(out, "leader_racks names the rack of broker {to}, which has no replica")
            }
            Goal::Disk => {
                write!(out, "broker {from} has {gives}% of the mean disk use, {to} has {takes}%")
            }
            Goal::Traffic => {
                write!(out, "broker {from} has {gives}% of the mean traffic, {to} has {takes}%")
            }
            Goal::Replicas => write!(out, "broker {from} has {gives} replicas, {to} has {takes}"),
            Goal::Leaders if gives > takes => {
                write!(out, "broker {from} leads {gives} partitions, {to} leads {takes}")
            }
            Goal::Leaders => write!(out, "broker {from} leads more of the topic than {to}"),
        }
    }
}
