//! S33: a power loss at any moment would leave every flushed record, and none that the log has
//! removed. S26 checks the same after real restarts, which are too rare to hit short windows.

use std::ops::Range;

use bytes::Bytes;
use tidemark_protocol::Offset;

use super::{Model, ReplicaKey, Verdict, marks::Held, require};

/// A log as recovery finds it on a copy of a disk that has lost power.
#[derive(Debug, Default)]
pub struct Recovered {
    pub offsets: Range<Offset>,
    /// The readable batches.
    pub batches: Bytes,
    /// A truncation that was under way.
    pub cut: Option<Offset>,
}

impl Model {
    /// Whether anything is promised about a replica's log.
    pub fn expects_intact(&self, key: ReplicaKey) -> bool {
        self.is_required(key) && !self.damaged.contains(&key) && self.replicas[&key].damaged == 0
    }

    /// `is_interrupted`: the copy is from the middle of a step, whose effects no oracle has seen.
    pub fn check_crash_image(
        &self,
        key: ReplicaKey,
        Recovered { offsets, batches, cut }: Recovered,
        is_interrupted: bool,
    ) -> Verdict {
        let ((node, partition), replica) = (key, &self.replicas[&key]);
        let what =
            || format!("after a power loss, node {node} would have {offsets:?} of {partition}");
        let mut held = Held::read(batches, (offsets.start, offsets.end));
        self.trust(key, offsets.start, &mut held);
        require(held.fault.is_none(), "S33", || format!("{}: {:?}", what(), held.fault))?;
        if is_interrupted {
            return Ok(());
        }
        let owed = cut.map_or(replica.flushed, |cut| cut.min(replica.flushed));
        require(offsets.end >= owed, "S33", || format!("{}, but has flushed {owed}", what()))?;
        let mut kept = held.marks.iter().zip(offsets.clone()).filter(|it| it.1 >= replica.start);
        let foreign = kept.find(|(mark, offset)| **mark != replica.mark(*offset));
        require(foreign.is_none(), "S33", || {
            format!("{} with {foreign:?}, which its log of {} records lacks", what(), replica.end())
        })
    }
}
