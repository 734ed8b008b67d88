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

use tidemark_controller::Image;
use tidemark_protocol::BrokerId;

use super::impact::{CutPairs, Impact};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cuts {
    pub pairs: CutPairs,
    pub excluded: BTreeSet<BrokerId>,
}

impl Cuts {
    pub fn decide(mut pairs: CutPairs, image: &Image, controller: BrokerId) -> Self {
        pairs.retain(|pair| pair.iter().all(|id| image.broker(*id).is_some()));
        let mut open = pairs.clone();
        let mut cuts = Self { pairs, excluded: BTreeSet::new() };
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
        Impact::of(id, image, &self.pairs, |it| is_usable(it) && !self.excluded.contains(&it))
    }
}
