//! Delivery to groups: each group receives every committed record from some owner of its partition
//! (L10); a member receives a record only once while it keeps the partition; and no member receives
//! an uncommitted record (S9).

use std::{collections::BTreeMap, ops::Range};

use tidemark_protocol::Offset;

use super::{Verdict, group_fencing::OfGroup, require};

/// The records of a partition that a group received.
#[derive(Debug, Default)]
struct Read {
    /// The ends of the received ranges, by their start. Adjacent ranges are merged.
    ranges: BTreeMap<Offset, Offset>,
    /// The position of each member since it started to read.
    members: BTreeMap<String, Offset>,
}

/// The records that all groups received.
#[derive(Debug, Default)]
pub struct GroupDeliveries {
    groups: BTreeMap<OfGroup, Read>,
}

impl GroupDeliveries {
    /// Resets a member's position, because it starts to read a newly assigned partition.
    pub fn located(&mut self, of: &OfGroup, member: &str) {
        if let Some(read) = self.groups.get_mut(of) {
            read.members.remove(member);
        }
    }

    /// Checks the records that a member received against its position and the committed end offset.
    pub fn record_delivery(
        &mut self,
        of: OfGroup,
        member: &str,
        records: Range<Offset>,
        committed_end: Offset,
    ) -> Verdict {
        require(records.end <= committed_end, "S9", || {
            format!("{member} receives {records:?} of {of:?}; {committed_end} are committed")
        })?;
        let read = self.groups.entry(of).or_default();
        let before = read.members.insert(member.to_owned(), records.end).unwrap_or(0);
        require(records.start >= before, "S9", || {
            format!("{member} receives {records:?} when it was at {before}")
        })?;
        let Range { mut start, mut end } = records;
        while let Some((from, to)) =
            read.ranges.range(..=end).next_back().map(|(from, to)| (*from, *to))
            && to >= start
        {
            read.ranges.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        read.ranges.insert(start, end);
        Ok(())
    }

    /// The first records below `end` that no member received.
    pub fn missing(&self, of: &OfGroup, end: Offset) -> Option<Range<Offset>> {
        let ranges = self.groups.get(of).map(|read| &read.ranges);
        let (first, read_to) = ranges
            .and_then(BTreeMap::first_key_value)
            .map_or((end, end), |(from, to)| (*from, *to));
        if first > 0 && end > 0 {
            return Some(0..first.min(end));
        }
        let next = ranges.into_iter().flat_map(|all| all.range(read_to..)).next();
        (read_to < end).then(|| read_to..next.map_or(end, |(from, _)| *from).min(end))
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{TopicId, TopicPartition};

    use super::*;

    fn of() -> OfGroup {
        ("group".to_owned(), TopicPartition { topic_id: TopicId([1; 16]), partition: 0 })
    }

    #[test]
    fn missing_returns_the_first_undelivered_range() {
        let mut deliveries = GroupDeliveries::default();
        assert_eq!(deliveries.missing(&of(), 0), None);
        assert_eq!(deliveries.missing(&of(), 4), Some(0..4));
        for (member, records) in [("a", 2..4), ("b", 6..9), ("c", 3..5)] {
            deliveries.record_delivery(of(), member, records, 9).unwrap();
        }
        assert_eq!(deliveries.missing(&of(), 9), Some(0..2));
        deliveries.record_delivery(of(), "d", 0..2, 9).unwrap();
        assert_eq!(deliveries.missing(&of(), 9), Some(5..6));
        assert_eq!(deliveries.missing(&of(), 5), None);
        deliveries.record_delivery(of(), "e", 5..6, 9).unwrap();
        assert_eq!(deliveries.missing(&of(), 9), None);
        assert_eq!(deliveries.missing(&of(), 10), Some(9..10));
    }

    #[test]
    fn repeated_and_uncommitted_deliveries_are_violations() {
        let mut deliveries = GroupDeliveries::default();
        deliveries.record_delivery(of(), "a", 0..4, 4).unwrap();
        deliveries.record_delivery(of(), "a", 3..4, 4).unwrap_err();
        deliveries.record_delivery(of(), "b", 3..5, 4).unwrap_err();
        deliveries.located(&of(), "a");
        deliveries.record_delivery(of(), "a", 2..4, 4).unwrap();
    }
}
