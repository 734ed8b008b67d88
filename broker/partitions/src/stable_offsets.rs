//! Measures for how long a transaction has held back a last stable offset.
//!
//! Unlike the age that coordinators report, this also shows a transaction that no coordinator knows.

use std::collections::BTreeMap;

use tidemark_protocol::{Offset, TopicPartition};

use crate::view::PartitionView;

/// A last stable offset that is below the high watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldOffset {
    partition: TopicPartition,
    offset: Offset,
}

impl HeldOffset {
    /// `None` unless the partition is led here.
    pub fn of(view: &PartitionView) -> Option<Self> {
        let offset = view.last_stable_offset();
        let is_held = offset < view.high_watermark() && view.leader_epoch(None).is_ok();
        is_held.then_some(Self { partition: view.id, offset })
    }
}

/// When each offset that is held was first seen.
#[derive(Debug, Default)]
pub struct HeldOffsets(BTreeMap<HeldOffset, u64>);

impl HeldOffsets {
    /// Takes all offsets that are held now, and returns the longest time for which one has been.
    pub fn longest_ms(&mut self, now_ms: u64, held: impl Iterator<Item = HeldOffset>) -> u64 {
        self.0 = held.map(|it| (it, self.0.get(&it).copied().unwrap_or(now_ms))).collect();
        self.0.values().min().map_or(0, |since_ms| now_ms - since_ms)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::TopicId;

    use super::*;

    #[test]
    fn only_an_offset_that_does_not_advance_grows_old() {
        let mut held = HeldOffsets::default();
        let mut sample = |now_ms, offsets: &[Offset]| {
            let of =
                |(index, &offset)| HeldOffset { partition: (TopicId::ZERO, index).into(), offset };
            held.longest_ms(now_ms, (0..).zip(offsets).map(of))
        };
        assert_eq!(sample(10, &[1, 7]), 0);
        assert_eq!(sample(20, &[2, 7]), 10);
        assert_eq!(sample(30, &[3, 7]), 20);
        assert_eq!(sample(40, &[4]), 0);
    }
}
