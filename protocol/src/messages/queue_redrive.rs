//! Which dead letters of a share group were redriven.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{Offset, TopicPartition};

/// Most ranges of redriven letters that a group stores behind pending ones, in all partitions together.
pub const REDRIVEN_RANGES_MAX: usize = 4_096;

/// A set of offsets. On the wire it is a list of ranges, each with its start and its exclusive end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(Offset, Offset)>")]
pub struct OffsetSet(
    /// In ascending order. No range is empty or touches another.
    Vec<(Offset, Offset)>,
);

impl OffsetSet {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// In ascending order.
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = Range<Offset>> {
        self.0.iter().map(|(start, end)| *start..*end)
    }

    pub fn contains(&self, offset: Offset) -> bool {
        self.first_absent(offset) > offset
    }

    /// The first offset from `from` on that is not in the set.
    pub fn first_absent(&self, from: Offset) -> Offset {
        let range = self.0.get(self.0.partition_point(|(_, end)| *end <= from));
        range.filter(|(start, _)| *start <= from).map_or(from, |(_, end)| *end)
    }

    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        self.ranges().chain(other.ranges()).collect()
    }

    /// The offsets below `end`.
    #[must_use]
    pub fn below(&self, end: Offset) -> Self {
        self.ranges().map(|range| range.start..range.end.min(end)).collect()
    }

    /// The offsets above the first one that is absent.
    #[must_use]
    pub fn after_first_gap(&self) -> Self {
        self.ranges().filter(|range| range.start > 0).collect()
    }
}

impl From<Vec<(Offset, Offset)>> for OffsetSet {
    fn from(mut ranges: Vec<(Offset, Offset)>) -> Self {
        ranges.retain(|(start, end)| start < end);
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let touches = next.0 <= kept.1;
            if touches {
                kept.1 = kept.1.max(next.1);
            }
            touches
        });
        Self(ranges)
    }
}

impl From<Range<Offset>> for OffsetSet {
    fn from(range: Range<Offset>) -> Self {
        vec![(range.start, range.end)].into()
    }
}

impl FromIterator<Range<Offset>> for OffsetSet {
    fn from_iter<I: IntoIterator<Item = Range<Offset>>>(ranges: I) -> Self {
        ranges.into_iter().map(|range| (range.start, range.end)).collect::<Vec<_>>().into()
    }
}

/// Tells a share group's coordinator which offsets of its dead-letter topic need no redrive any more.
/// Without letters, it only reads what the coordinator has.
///
/// Like [`CommitRedriveRequest`](super::CommitRedriveRequest), it requires the ACL `read` on the
/// group, on all its topics, and on the dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MarkRedrivenRequest {
    pub group: String,
    /// A partition with ranges of offsets, each with its start and its exclusive end.
    pub letters: Option<(TopicPartition, OffsetSet)>,
}

impl MarkRedrivenRequest {
    pub fn new(group: String, letters: Option<(TopicPartition, OffsetSet)>) -> Self {
        Self { group, letters }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MarkRedrivenResponse {
    /// All that are marked, after the change.
    pub redriven: Vec<(TopicPartition, OffsetSet)>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::messagepack;

    proptest! {
        #[test]
        fn any_list_of_ranges_decodes_to_their_union(
            ranges in prop::collection::vec((0..40_u64, 0..40_u64), 0..8),
        ) {
            let mut bytes = Vec::new();
            messagepack::encode(&ranges, &mut bytes).unwrap();
            let set: OffsetSet = messagepack::decode(&bytes, 8).unwrap();
            let has = |offset| ranges.iter().any(|(start, end)| (*start..*end).contains(&offset));
            for offset in 0..41 {
                prop_assert_eq!(Some(set.first_absent(offset)), (offset..41).find(|it| !has(*it)));
                prop_assert_eq!(set.below(20).contains(offset), has(offset) && offset < 20);
            }
            prop_assert!(set.0.windows(2).all(|pair| pair[0].1 < pair[1].0));
            bytes.clear();
            messagepack::encode(&set, &mut bytes).unwrap();
            prop_assert_eq!(messagepack::decode::<OffsetSet>(&bytes, 8).unwrap(), set);
        }
    }
}
