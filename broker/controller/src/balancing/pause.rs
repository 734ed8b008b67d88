//! The reasons for which the balancer begins no moves.

use std::{collections::BTreeSet, fmt};

use tidemark_protocol::{BrokerId, TopicPartition};

use crate::image::Image;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// A broker with replicas is fenced, stopping or read-only.
    BrokerDown(BrokerId),
    Draining(BrokerId),
    /// So many partitions lack a leader or an in-sync replica.
    UnderReplicated(usize),
    /// So many reassignments are running that are not the balancer's.
    Reassigning(usize),
    Damage(BrokerId),
    NoReport(BrokerId),
    StaleReports,
    /// A broker or the controller has started recently, or balancing was just switched on.
    Settling {
        remaining_ms: u64,
    },
}

impl Pause {
    pub const NAMES: [&'static str; 8] = [
        "broker_down",
        "draining",
        "under_replicated",
        "reassigning",
        "damage",
        "no_report",
        "stale_reports",
        "settling",
    ];

    pub fn name(self) -> &'static str {
        Self::NAMES[match self {
            Self::BrokerDown(_) => 0,
            Self::Draining(_) => 1,
            Self::UnderReplicated(_) => 2,
            Self::Reassigning(_) => 3,
            Self::Damage(_) => 4,
            Self::NoReport(_) => 5,
            Self::StaleReports => 6,
            Self::Settling { .. } => 7,
        }]
    }
}

impl fmt::Display for Pause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BrokerDown(id) => write!(out, "broker {id} is down, stopping or read-only"),
            Self::Draining(id) => write!(out, "broker {id} is draining"),
            Self::UnderReplicated(count) => {
                write!(out, "replicas are out of sync in {count} of the partitions")
            }
            Self::Reassigning(count) => {
                write!(out, "other reassignments are running in {count} of the partitions")
            }
            Self::Damage(id) => write!(out, "broker {id} has a damaged replica"),
            Self::NoReport(id) => write!(out, "broker {id} has not reported its load"),
            Self::StaleReports => out.write_str("the brokers' load reports are out of date"),
            Self::Settling { remaining_ms } => write!(
                out,
                "it measures the load for another {} s, because it or a node has just started",
                remaining_ms.div_ceil(1000)
            ),
        }
    }
}

impl Image {
    /// What in the metadata keeps the balancer from beginning moves. Replicas on the `full` brokers may
    /// be out of sync, because only a move can help them.
    pub(super) fn balancing_pause(&self, full: &[BrokerId]) -> Option<Pause> {
        let unusable = self.brokers().filter(|broker| !broker.is_eligible() || broker.draining);
        let unusable: BTreeSet<_> = unusable.map(|broker| broker.id).collect();
        let (mut under_replicated, mut reassigning) = (0, 0);
        for (topic, partition, state) in self.partitions() {
            if let Some(id) = state.replicas.iter().copied().find(|id| unusable.contains(id)) {
                let is_up = self.is_eligible(id);
                return Some(if is_up { Pause::Draining(id) } else { Pause::BrokerDown(id) });
            }
            let is_behind = |id: &BrokerId| {
                !state.isr.contains(id) && !state.adding.contains(id) && !full.contains(id)
            };
            under_replicated +=
                usize::from(state.leader.is_none() || state.replicas.iter().any(is_behind));
            let id = TopicPartition { topic_id: topic.id, partition };
            reassigning += usize::from(state.is_reassigning() && self.running_move(id).is_none());
        }
        let under_replicated =
            (under_replicated > 0).then_some(Pause::UnderReplicated(under_replicated));
        under_replicated.or((reassigning > 0).then_some(Pause::Reassigning(reassigning)))
    }
}
