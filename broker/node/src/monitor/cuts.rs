//! Decides which brokers withdraw when some cannot reach each other, although all reach the active
//! controller. Replication, transactions and queues need connections between all brokers, so one end of
//! each cut is treated as failed.
//!
//! # Invariants
//!
//! 1. Only an end of a cut is excluded. The order in which the cuts appeared only breaks ties: a fenced
//!    end counts as able to return, and is preferred among equals, so that the choice is stable.
//! 2. A broker that some partition needs is excluded only while it leads another that could do without
//!    it. So it gives up those leaderships, with their coordinators, and then returns.

use std::collections::BTreeSet;

use tidemark_controller::{Image, Partition};
use tidemark_protocol::BrokerId;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cuts {
    /// The lower id of each pair comes first.
    pub pairs: BTreeSet<[BrokerId; 2]>,
    pub excluded: BTreeSet<BrokerId>,
}

/// What the exclusion of a broker would do.
#[derive(Clone, Copy, Debug, Default)]
struct Impact {
    /// A partition that it leads could commit again.
    unblocks: bool,
    /// A partition that it leads could commit under another leader.
    hands_over: bool,
    /// A partition could no longer commit.
    blocks: bool,
}

impl Cuts {
    pub fn decide(mut pairs: BTreeSet<[BrokerId; 2]>, image: &Image, controller: BrokerId) -> Self {
        pairs.retain(|pair| pair.iter().all(|id| image.broker(*id).is_some()));
        let (mut open, mut cuts) = (pairs.clone(), Self { pairs, excluded: BTreeSet::new() });
        loop {
            let ends: BTreeSet<_> = open.iter().flatten().copied().collect();
            let weighed = ends.into_iter().map(|id| (id, cuts.impact(image, id)));
            let worst = weighed.max_by_key(|(id, impact)| {
                let count = open.iter().filter(|pair| pair.contains(id)).count();
                (impact.unblocks, count, !image.is_eligible(*id), !impact.blocks, *id != controller)
            });
            let Some((id, impact)) = worst else { return cuts };
            assert!(cuts.involves(id), "broker {id} is at no cut");
            if impact.hands_over || !impact.blocks {
                cuts.excluded.insert(id);
            }
            open.retain(|pair| !pair.contains(&id));
        }
    }

    pub fn involves(&self, id: BrokerId) -> bool {
        self.pairs.iter().any(|pair| pair.contains(&id))
    }

    fn impact(&self, image: &Image, id: BrokerId) -> Impact {
        let is_usable = |it| image.is_eligible(it) || (self.involves(it) && !image.is_readable(it));
        let without = |it| it != id && is_usable(it) && !self.excluded.contains(&it);
        let with = |it| it == id || without(it);
        let mut impact = Impact::default();
        for topic in image.topics() {
            for partition in topic.partitions.iter().filter(|it| it.replicas.contains(&id)) {
                let (min, candidates) =
                    (partition.min_insync_replicas(&topic.config), partition.candidates());
                if candidates.iter().any(|it| self.reach(partition, *it, without) >= min) {
                    let is_leader = partition.leader == Some(id);
                    impact.hands_over |= is_leader;
                    impact.unblocks |= is_leader && self.reach(partition, id, with) < min;
                } else {
                    impact.blocks |=
                        candidates.iter().any(|it| self.reach(partition, *it, with) >= min);
                }
            }
        }
        impact
    }

    /// How many replicas could be in sync under this leader.
    fn reach(
        &self,
        partition: &Partition,
        leader: BrokerId,
        takes_part: impl Fn(BrokerId) -> bool,
    ) -> usize {
        let is_linked = |it: BrokerId| !self.pairs.contains(&[it.min(leader), it.max(leader)]);
        let replicas = partition.replicas.iter().copied();
        replicas.filter(|it| takes_part(leader) && takes_part(*it) && is_linked(*it)).count()
    }
}
