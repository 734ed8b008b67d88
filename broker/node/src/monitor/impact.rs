//! What the withdrawal of a broker would do to its partitions, whether its disk or its network is the cause.

use std::collections::BTreeSet;

use tidemark_controller::{Image, Partition};
use tidemark_protocol::BrokerId;

/// The pairs of brokers that cannot reach each other. The lower id of each comes first.
pub(crate) type CutPairs = BTreeSet<[BrokerId; 2]>;

#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each can hold for another partition")]
pub struct Impact {
    /// A partition of which the broker has a replica could commit without the broker.
    pub spares: bool,
    /// A partition that the broker leads could commit under another leader.
    pub hands_over: bool,
    /// A partition that the broker leads, and that a cut blocks, could commit again.
    pub unblocks: bool,
    /// A partition could no longer commit.
    pub blocks: bool,
}

impl Impact {
    /// `takes_part` says which other brokers are, or could be, in sync.
    pub(crate) fn of(
        id: BrokerId,
        image: &Image,
        cuts: &CutPairs,
        takes_part: impl Fn(BrokerId) -> bool,
    ) -> Self {
        let without = |it| it != id && takes_part(it);
        let with = |it| it == id || without(it);
        let mut impact = Self::default();
        for topic in image.topics_by_id() {
            for partition in topic.partitions.iter().filter(|it| it.replicas.contains(&id)) {
                let min = partition.min_insync_replicas(&topic.config);
                let candidates = partition.candidates();
                if candidates.iter().any(|it| reach(partition, *it, cuts, without) >= min) {
                    let is_leader = partition.leader == Some(id);
                    impact.spares = true;
                    impact.hands_over |= is_leader;
                    impact.unblocks |= is_leader && reach(partition, id, cuts, with) < min;
                } else {
                    impact.blocks |= candidates
                        .iter()
                        .any(|candidate| reach(partition, *candidate, cuts, with) >= min);
                }
            }
        }
        impact
    }
}

/// How many replicas could be in sync under this leader.
fn reach(
    partition: &Partition,
    leader: BrokerId,
    cuts: &CutPairs,
    takes_part: impl Fn(BrokerId) -> bool,
) -> usize {
    let is_linked = |it: BrokerId| !cuts.contains(&[it.min(leader), it.max(leader)]);
    let replicas = partition.replicas.iter().copied();
    replicas.filter(|it| takes_part(leader) && takes_part(*it) && is_linked(*it)).count()
}
