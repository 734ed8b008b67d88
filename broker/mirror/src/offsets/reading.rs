//! Decides which of the source's group offsets are copied, and as what.
//!
//! Invariants:
//!
//! 1. A reading has all offsets of a group in the copied partitions, or none.
//! 2. No stored offset makes a group skip records.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::names::quote;
use tidemark_coordinator::limits::{GROUP_NAME_BYTES_MAX, OFFSET_METADATA_BYTES_MAX};
use tidemark_mirror_core::{
    kafka::{GroupOffset, SourceGroup, code},
    verdict::{Finding, Kind},
};
use tidemark_protocol::{
    TopicPartition,
    messages::{CopyProgress, OffsetToCommit},
};

use super::OFFSET_BYTES;
use crate::{connection::error_name, some_of};

const CHOOSE_GROUPS: &str = "choose the mirror's groups with --groups or --exclude-groups";

/// The partitions that are read, by topic and index.
pub(super) type Keys<'a, K> = BTreeMap<&'a str, BTreeMap<u32, &'a K>>;

/// The offsets of the source's groups in some partitions.
pub(crate) struct Reading<K> {
    pub(super) number: u64,
    pub(crate) groups: BTreeMap<String, Vec<(K, GroupOffset)>>,
    /// The groups that have members at the source.
    pub(crate) active: BTreeSet<String>,
    /// What keeps offsets from being copied.
    pub(crate) problems: Vec<Finding>,
    /// Copied offsets that the source no longer has.
    pub(super) removed: Vec<(String, TopicPartition)>,
}

/// Why the offsets of a group are not copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unread {
    /// With Kafka's error code.
    Refused(i16),
    TooLong,
}

impl Unread {
    pub(super) fn finding(self, groups: BTreeSet<String>) -> Finding {
        let (kind, why) = match self {
            Self::Refused(code::GROUP_AUTHORIZATION_FAILED) => (
                Kind::GroupUncopyable,
                format!("grant the ACL `Describe` at the source, or {CHOOSE_GROUPS}"),
            ),
            Self::Refused(code::UNSTABLE_OFFSET_COMMIT) => {
                (Kind::Behind, "a transaction with offsets is open".to_owned())
            }
            Self::Refused(error) => {
                (Kind::Behind, format!("the source returned {}", error_name(error)))
            }
            Self::TooLong => (
                Kind::GroupUncopyable,
                format!(
                    "ids have 1 to {GROUP_NAME_BYTES_MAX} bytes here, and metadata at most \
                 {OFFSET_METADATA_BYTES_MAX}; {CHOOSE_GROUPS}"
                ),
            ),
        };
        kind.of_mirror(format!("the offsets of group {} are not copied: {why}", some_of(groups)))
    }
}

impl<K: Clone> Reading<K> {
    pub(super) fn new(number: u64) -> Self {
        let (groups, active, problems, removed) = Default::default();
        Self { number, groups, active, problems, removed }
    }

    pub(crate) fn members_warning(&self) -> Option<Finding> {
        (!self.active.is_empty()).then(|| {
            let groups = some_of(self.active.iter().map(|group| quote(group)));
            Kind::Caveat.of_mirror(format!(
                "group {groups} has members at the source; what they commit after the promotion \
                 is not copied"
            ))
        })
    }

    /// Returns the size of what it has added.
    pub(super) fn add(
        &mut self,
        group: &SourceGroup,
        topics: Result<Vec<(String, Vec<GroupOffset>)>, i16>,
        keys: &Keys<'_, K>,
    ) -> Result<usize, Unread> {
        let mut offsets = Vec::new();
        for (topic, partitions) in topics.map_err(Unread::Refused)? {
            let Some(keys) = keys.get(topic.as_str()) else { continue };
            for one in partitions {
                let Some(key) = keys.get(&one.partition) else { continue };
                if one.error != 0 {
                    return Err(Unread::Refused(one.error));
                }
                offsets.extend(one.offset.is_some().then(|| (K::clone(key), one)));
            }
        }
        if offsets.is_empty() {
            return Ok(0);
        }
        let has_long_metadata =
            offsets.iter().any(|(_, offset)| offset.metadata.len() > OFFSET_METADATA_BYTES_MAX);
        if !(1..=GROUP_NAME_BYTES_MAX).contains(&group.name.len()) || has_long_metadata {
            return Err(Unread::TooLong);
        }
        let bytes = offsets.iter().map(|(_, it)| 2 * OFFSET_BYTES + it.metadata.len()).sum();
        self.active.extend(group.has_members.then(|| group.name.clone()));
        self.groups.insert(group.name.clone(), offsets);
        Ok(bytes)
    }
}

/// Offsets by group.
pub(super) type Commits = BTreeMap<String, Vec<OffsetToCommit>>;

/// The offsets to store. None makes a group skip records: each is at most at the high watermark of a copy
/// that is known to continue the source.
pub(super) fn capped(
    groups: BTreeMap<String, Vec<(TopicPartition, GroupOffset)>>,
    progress: &BTreeMap<TopicPartition, CopyProgress>,
) -> Commits {
    let cap = |(partition, one): (TopicPartition, GroupOffset)| {
        let progress = progress.get(&partition).filter(|progress| progress.is_following)?;
        let offset = one.offset?.min(progress.high_watermark);
        Some(OffsetToCommit { partition, offset, leader_epoch: None, metadata: one.metadata })
    };
    groups
        .into_iter()
        .map(|(group, all)| (group, all.into_iter().filter_map(cap).collect()))
        .collect()
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{Offset, TopicId};

    use super::*;

    #[test]
    fn no_offset_is_stored_beyond_the_copy_or_in_one_that_may_have_diverged() {
        let id = |partition| TopicPartition { topic_id: TopicId([1; 16]), partition };
        let read = |partition, offset| {
            (id(partition), GroupOffset { partition, offset, metadata: String::new(), error: 0 })
        };
        let copy = |partition, is_following| {
            let mut progress = CopyProgress::default();
            (progress.high_watermark, progress.is_following) = (10, is_following);
            (id(partition), progress)
        };
        let progress = [copy(0, true), copy(1, true), copy(2, false), copy(3, true)].into();
        let offsets = vec![
            read(0, Some(7)),
            read(1, Some(12)),
            read(2, Some(7)),
            read(3, None),
            read(4, Some(7)),
        ];
        let stored = capped([("billing".to_owned(), offsets)].into(), &progress);
        let stored: Vec<_> = stored["billing"].iter().map(|it| (it.partition, it.offset)).collect();
        assert_eq!(stored, [(id(0), 7), (id(1), 10)]);
    }

    fn add(name: &str, offsets: Result<Vec<GroupOffset>, i16>) -> Result<Vec<Offset>, Unread> {
        let group =
            SourceGroup { name: name.to_owned(), protocol_type: String::new(), has_members: true };
        let keys = [("orders", [(0, &()), (1, &())].into())].into();
        let topics =
            offsets.map(|it| vec![("orders".to_owned(), it.clone()), ("other".to_owned(), it)]);
        let mut reading = Reading::new(0);
        let added = reading.add(&group, topics, &keys);
        assert_eq!(reading.active.len(), reading.groups.len());
        assert!(added.is_ok() || reading.groups.is_empty(), "invariant 1");
        added.map(|_| reading.groups.values().flatten().filter_map(|((), it)| it.offset).collect())
    }

    #[test]
    fn a_group_is_read_in_all_copied_partitions_or_not_at_all() {
        let at = |partition, offset, error| GroupOffset {
            partition,
            offset,
            metadata: String::new(),
            error,
        };
        let (first, unstable) = (at(0, Some(7), 0), code::UNSTABLE_OFFSET_COMMIT);
        let not_copied = at(2, None, unstable);
        assert_eq!(add("g", Ok(vec![first.clone(), at(1, None, 0), not_copied])), Ok(vec![7]));
        let partial = vec![first.clone(), at(1, None, unstable)];
        assert_eq!(add("g", Ok(partial)), Err(Unread::Refused(unstable)));
        assert_eq!(add("g", Err(unstable)), Err(Unread::Refused(unstable)));
        assert_eq!(add("", Ok(vec![first])), Err(Unread::TooLong));
        assert_eq!(add("", Ok(vec![at(2, Some(7), 0)])), Ok(Vec::new()));
    }
}
