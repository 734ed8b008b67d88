//! The state of one share group: the latest value of each of its keys. It contains no decision logic.

use std::collections::BTreeMap;

use tidemark_protocol::{
    Offset, TopicId, TopicPartition,
    messages::{OffsetSet, QueuePartition, RecordCounts, StoredRange},
    queue::SHARED_MEMBER_PREFIX,
};

use super::record::{Head, Member, Page, ShareChange};
use crate::groups::{
    footprint::{Footprint, MEMBER_BYTES, OFFSET_BYTES, names_bytes, replaced},
    maps::put,
};

/// The memory of a partition's progress, without its pages.
pub(super) const HEAD_BYTES: usize = 2 * OFFSET_BYTES;

/// Whether the member stands for workers without a session. They read all partitions, but may be absent.
pub(super) fn is_shared_member(id: &str) -> bool {
    id.starts_with(SHARED_MEMBER_PREFIX)
}

/// One share group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareGroup {
    /// `None` while only pages of a deleted group are left.
    pub(super) epoch: Option<i32>,
    pub(super) members: BTreeMap<String, Member>,
    pub(super) heads: BTreeMap<TopicPartition, Head>,
    pub(super) pages: BTreeMap<(TopicPartition, u32), Page>,
    pub(super) redriven: BTreeMap<TopicPartition, Offset>,
    pub(super) redriven_later: BTreeMap<TopicPartition, OffsetSet>,
}

impl ShareGroup {
    /// Grows with every change of members, subscriptions or partitions.
    pub fn epoch(&self) -> i32 {
        self.epoch.unwrap_or_default()
    }

    /// Shared members do not count, because Kafka's tools reset only a group that is empty.
    pub fn has_members(&self) -> bool {
        !self.members.keys().all(|id| is_shared_member(id))
    }

    /// The fence and the stored state of each partition in which the group has started. Acquired and
    /// blocked records count as available, and those beyond the frontier not at all.
    pub fn partitions(&self) -> impl Iterator<Item = (u64, QueuePartition)> {
        self.heads.iter().map(|(id, head)| {
            let pages = || self.pages_of(*id, 0).map(|(_, ranges)| ranges);
            let firsts = pages().filter_map(|ranges| ranges.iter().find(|range| !range.is_kept()));
            let start = firsts.map(|range| range.start).fold(head.frontier, Offset::min);
            let mut stored = QueuePartition::new(*id, start, head.frontier);
            stored.records = head.records;
            if head.records.parked > 0 {
                let kept = || pages().flatten().filter(|range| range.is_kept());
                stored.first_kept = kept().map(|range| range.start).min();
                stored.records.kept = count(kept()).parked;
                stored.records.parked -= stored.records.kept;
            }
            (head.fence, stored)
        })
    }

    /// The number of finished and kept records of a partition from an offset on.
    pub fn finished_from(&self, id: TopicPartition, from: Offset) -> u64 {
        let frontier = self.heads.get(&id).map_or(0, |head| head.frontier);
        let ranges = self.pages_of(id, 0).flat_map(|(_, ranges)| ranges);
        let outstanding = ranges.filter(|range| !range.is_kept());
        let counts = outstanding.map(|range| range.end().saturating_sub(range.start.max(from)));
        frontier.saturating_sub(from).saturating_sub(counts.sum())
    }

    /// Whether some records are archiving, parked or kept.
    pub fn has_failed_records(&self) -> bool {
        self.heads.values().any(|head| head.records.archiving + head.records.parked > 0)
    }

    /// For partitions of dead-letter topics: the offset below which all letters were redriven.
    pub fn redriven(&self) -> impl Iterator<Item = (TopicPartition, Offset)> {
        self.redriven.iter().map(|(id, offset)| (*id, *offset))
    }

    pub(in crate::groups) fn exists(&self) -> bool {
        self.epoch.is_some()
    }

    pub(in crate::groups) fn has_member(&self, member: &str) -> bool {
        self.members.contains_key(member)
    }

    pub(super) fn heads_in(
        &self,
        topic_id: TopicId,
    ) -> impl Iterator<Item = (&TopicPartition, &Head)> {
        let at = |partition| TopicPartition { topic_id, partition };
        self.heads.range(at(0)..=at(u32::MAX))
    }

    /// The pages of a partition's current generation, from a number on.
    pub(super) fn pages_of(
        &self,
        id: TopicPartition,
        from: u32,
    ) -> impl Iterator<Item = (u32, &[StoredRange])> {
        let generation = self.heads.get(&id).map(|head| head.generation);
        let pages = self.pages.range((id, from)..=(id, u32::MAX));
        let current = pages.filter(move |(_, page)| Some(page.generation) == generation);
        current.map(|((_, number), page)| (*number, &page.ranges[..]))
    }

    pub(in crate::groups) fn stale_pages(&self) -> Vec<(TopicPartition, u32)> {
        let stale = self.pages.iter().filter(|((id, _), page)| {
            self.heads.get(id).is_none_or(|head| head.generation != page.generation)
        });
        stale.map(|(key, _)| *key).collect()
    }

    pub(in crate::groups) fn apply(&mut self, change: ShareChange) {
        match change {
            ShareChange::Epoch(value) => self.epoch = value,
            ShareChange::Member(id, value) => put(&mut self.members, id, value),
            ShareChange::Head(id, value) => put(&mut self.heads, id, value),
            ShareChange::Page(id, number, value) => put(&mut self.pages, (id, number), value),
            ShareChange::Redrive(id, value) => put(&mut self.redriven, id, value),
            ShareChange::RedrivenLater(id, value) => put(&mut self.redriven_later, id, value),
        }
    }

    /// See [`replaced`].
    pub(in crate::groups) fn footprint_of(&self, change: &ShareChange) -> (usize, usize) {
        let fixed =
            |old: bool, new: bool, bytes| (usize::from(old) * bytes, usize::from(new) * bytes);
        match change {
            ShareChange::Epoch(_) => (0, 0),
            ShareChange::Member(id, new) => replaced(self.members.get(id), new.as_ref()),
            ShareChange::Head(id, new) => {
                fixed(self.heads.contains_key(id), new.is_some(), HEAD_BYTES)
            }
            ShareChange::Page(id, number, new) => {
                replaced(self.pages.get(&(*id, *number)), new.as_ref())
            }
            ShareChange::Redrive(id, new) => {
                fixed(self.redriven.contains_key(id), new.is_some(), OFFSET_BYTES)
            }
            ShareChange::RedrivenLater(id, new) => {
                replaced(self.redriven_later.get(id), new.as_ref())
            }
        }
    }

    /// Refuses what no coordinator writes.
    pub(in crate::groups) fn check(&self) -> Result<(), String> {
        let is_bare = self.members.is_empty() && self.heads.is_empty();
        if !self.exists() && !is_bare {
            return Err("it has members or progress but no epoch".to_owned());
        }
        for (id, head) in &self.heads {
            let found = count(self.pages_of(*id, 0).flat_map(|(_, ranges)| ranges));
            if found != head.records {
                return Err(format!("the pages of {id} have {found:?}, not {:?}", head.records));
            }
        }
        Ok(())
    }
}

impl Footprint for Member {
    fn bytes(&self) -> usize {
        MEMBER_BYTES + self.client_id.len() + names_bytes(&self.topics)
    }
}

impl Footprint for Page {
    fn bytes(&self) -> usize {
        OFFSET_BYTES + size_of_val(&self.ranges[..])
    }
}

impl Footprint for OffsetSet {
    fn bytes(&self) -> usize {
        OFFSET_BYTES + self.ranges().len() * 2 * size_of::<Offset>()
    }
}

pub(super) fn count<'a>(ranges: impl IntoIterator<Item = &'a StoredRange>) -> RecordCounts {
    let mut counts = RecordCounts::default();
    for range in ranges {
        *counts.get_mut(range.state.into()) += u64::from(range.count);
    }
    counts
}
