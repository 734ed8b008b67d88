//! The state of a group coordinator's log, as maps with the latest value of every key. It contains
//! no decision logic.
//!
//! Two indexes are derived from the values. They may be inconsistent while a compacted log is
//! loading, because its keys appear in a different order than they were written. They are therefore
//! checked and rebuilt at the end of the log.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{Offset, TimestampMs, TopicId, TopicPartition};

use super::record::{
    Change, ClassicGeneration, Current, Epochs, Member, OffsetValue, ProducerFence, Seek,
    SeekChange, SubscribedTopics, Target,
};
use super::{
    footprint::{
        ELEMENT_BYTES, Footprint, GROUP_BYTES, MEMBER_BYTES, MEMBER_MAPS_BYTES, OFFSET_BYTES,
        names_bytes, replaced,
    },
    maps::{put, take},
    share::state::ShareGroup,
    streams::state::StreamsGroup,
};
use crate::{ProducerId, record::LoadError};

/// A committed offset and its place in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub value: OffsetValue,
    /// Offset of the record that committed it. Of two commits, the one with the higher position
    /// counts.
    pub position: Offset,
}

/// One group of any type but share groups.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Group {
    pub epochs: Option<Epochs>,
    pub topics: Option<SubscribedTopics>,
    pub members: BTreeMap<String, Member>,
    pub targets: BTreeMap<String, Target>,
    pub currents: BTreeMap<String, Current>,
    pub classic: Option<ClassicGeneration>,
    /// Boxed, as groups are: the smallest map has room for eleven values, and most groups have one or
    /// two.
    pub offsets: BTreeMap<TopicPartition, Box<Committed>>,
    /// Offsets committed in transactions that have not ended.
    pub pending: BTreeMap<TopicPartition, BTreeMap<ProducerId, Committed>>,
    pub seeks: BTreeMap<u64, Seek>,
    /// The member that may be consuming each partition: an index over `currents`.
    holders: BTreeMap<TopicPartition, String>,
    /// The topology and the members of a Streams group. It shares the epochs and the offsets above.
    streams: Option<Box<StreamsGroup>>,
}

/// The state of all groups in this log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    groups: BTreeMap<String, Box<Group>>,
    shares: BTreeMap<String, ShareGroup>,
    producers: BTreeMap<ProducerId, ProducerFence>,
    /// The pending offsets of each producer: an index over `Group::pending`.
    pending: BTreeSet<(ProducerId, String, TopicPartition)>,
    /// The estimated memory of all this.
    bytes: usize,
}

impl Group {
    /// The member that may be consuming the partition.
    pub fn holder(&self, partition: &TopicPartition) -> Option<&str> {
        self.holders.get(partition).map(String::as_str)
    }

    /// `None` unless it is a Streams group.
    pub fn streams(&self) -> Option<&StreamsGroup> {
        self.streams.as_deref()
    }

    /// Whether the group has members of any protocol.
    pub fn has_members(&self) -> bool {
        !self.members.is_empty()
            || self.streams().is_some_and(|streams| !streams.members.is_empty())
            || self.classic.as_ref().is_some_and(|classic| !classic.members.is_empty())
    }

    /// Since when the group has had no members. The minimum if it never had any. `None` if the log
    /// does not say it yet.
    pub(super) fn empty_since_ms(&self) -> Option<TimestampMs> {
        match (&self.epochs, &self.classic) {
            (Some(epochs), _) => epochs.empty_since_ms,
            (None, Some(classic)) => classic.empty_since_ms,
            (None, None) => Some(TimestampMs::MIN),
        }
    }

    /// The static member with this instance name.
    pub fn member_of_instance(&self, instance: &str) -> Option<&str> {
        let is_it = |member: &Member| member.instance.as_deref() == Some(instance);
        self.members.iter().find(|(_, member)| is_it(member)).map(|(id, _)| id.as_str())
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn set_current(&mut self, member: String, current: Option<Current>) {
        if let Some(before) = take(&mut self.currents, &member) {
            for partition in before.held() {
                if self.holders.get(partition) == Some(&member) {
                    take(&mut self.holders, partition);
                }
            }
        }
        let Some(current) = current else { return };
        for partition in current.held() {
            self.holders.insert(*partition, member.clone());
        }
        self.currents.insert(member, current);
    }

    /// Rebuilds the index, and refuses what no coordinator writes.
    fn check(&mut self) -> Result<(), String> {
        if let Some(streams) = &self.streams {
            let is_of_two_types = self.classic.is_some() || !self.members.is_empty();
            let epochs = self.epochs.filter(|_| !is_of_two_types);
            streams.check(epochs.ok_or("its Streams records contradict its other records")?)?;
        }
        self.holders.clear();
        for (member, current) in &self.currents {
            if !self.members.contains_key(member) {
                return Err(format!("member {member:?} has an assignment but no member record"));
            }
            for partition in current.held() {
                if let Some(other) = self.holders.insert(*partition, member.clone()) {
                    return Err(format!("{partition} is held by {other:?} and by {member:?}"));
                }
            }
        }
        for member in self.members.keys() {
            if !self.currents.contains_key(member) || !self.targets.contains_key(member) {
                return Err(format!("member {member:?} has no assignment"));
            }
        }
        let mut classic =
            self.members.iter().filter_map(|(id, it)| Some((id, it.classic.as_ref()?)));
        if let Some((member, _)) = classic.find(|(_, classic)| classic.protocols.is_empty()) {
            return Err(format!("the classic member {member:?} has no protocol"));
        }
        if let Some(member) = self.targets.keys().find(|id| !self.members.contains_key(*id)) {
            return Err(format!("member {member:?} has a target but no member record"));
        }
        let Some(epochs) = self.epochs else {
            let complete = self.members.is_empty() && self.topics.is_none();
            return if complete { Ok(()) } else { Err("it has members but no epoch".to_owned()) };
        };
        let ahead = self.currents.iter().find(|(_, current)| current.epoch > epochs.assignment);
        match ahead {
            _ if epochs.assignment > epochs.epoch => Err(format!("{epochs:?}")),
            Some((member, _)) => Err(format!("member {member:?} is ahead of {epochs:?}")),
            None => Ok(()),
        }
    }
}

impl State {
    pub fn group(&self, group: &str) -> Option<&Group> {
        self.groups.get(group).map(AsRef::as_ref)
    }

    /// In the order of their names.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&str, &Group)> {
        self.groups.iter().map(|(name, group)| (name.as_str(), group.as_ref()))
    }

    pub fn share_group(&self, group: &str) -> Option<&ShareGroup> {
        self.shares.get(group).filter(|group| group.exists())
    }

    /// In the order of their names.
    pub fn share_groups(&self) -> impl Iterator<Item = (&str, &ShareGroup)> {
        let existing = self.shares.iter().filter(|(_, group)| group.exists());
        existing.map(|(name, group)| (name.as_str(), group))
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Includes deleted groups whose pages are left.
    pub(super) fn stored_share(&self, group: &str) -> Option<&ShareGroup> {
        self.shares.get(group)
    }

    /// Includes deleted groups whose pages are left.
    pub(super) fn share_count(&self) -> usize {
        self.shares.len()
    }

    /// Includes deleted groups whose pages are left.
    pub(super) fn share_names(&self) -> Vec<String> {
        self.shares.keys().cloned().collect()
    }

    /// A share group's pages that belong to a past generation, or to no partition.
    pub(super) fn stale_pages(&self, group: &str) -> Vec<(TopicPartition, u32)> {
        self.shares.get(group).map_or_default(ShareGroup::stale_pages)
    }

    pub fn producer(&self, producer_id: ProducerId) -> Option<&ProducerFence> {
        self.producers.get(&producer_id)
    }

    /// In the order of their ids.
    pub fn producers(&self) -> impl Iterator<Item = (ProducerId, &ProducerFence)> {
        self.producers.iter().map(|(id, fence)| (*id, fence))
    }

    /// The pending offsets of the producer, by group and partition.
    pub(super) fn pending_of(&self, producer_id: ProducerId) -> Vec<(String, TopicPartition)> {
        let least = TopicPartition { topic_id: TopicId::ZERO, partition: 0 };
        self.pending
            .range((producer_id, String::new(), least)..)
            .take_while(|(id, _, _)| *id == producer_id)
            .map(|(_, group, partition)| (group.clone(), *partition))
            .collect()
    }

    /// The offset of the oldest record among the producer's pending offsets.
    pub fn first_pending_position(&self, producer_id: ProducerId) -> Option<Offset> {
        let pending = self.pending_of(producer_id).into_iter().map(|(group, partition)| {
            let group = self.group(&group).expect("the index says so");
            group.pending[&partition][&producer_id].position
        });
        pending.min()
    }

    /// Replaces the key's last value. Nothing else changes the state.
    pub(super) fn apply(&mut self, offset: Offset, change: Change) {
        let (old_bytes, new_bytes) = footprint_of(self, &change);
        self.bytes = self.bytes + new_bytes - old_bytes;
        let name = match change {
            Change::Share(name, change) => {
                let share_bytes = 3 * GROUP_BYTES + name.len();
                self.bytes += usize::from(!self.shares.contains_key(&name)) * share_bytes;
                let group = self.shares.entry(name.clone()).or_default();
                group.apply(change);
                if *group == ShareGroup::default() {
                    self.shares.remove(&name);
                    self.bytes -= share_bytes;
                }
                return;
            }
            Change::Producer(producer_id, fence) => {
                put(&mut self.producers, producer_id, fence);
                return;
            }
            Change::Pending(name, producer_id, partition, value) => {
                self.apply_pending(
                    &name,
                    producer_id,
                    partition,
                    value.map(|v| committed(offset, v)),
                );
                name
            }
            Change::Streams(name, change) => self.edit(name, |group| {
                group.streams.get_or_insert_default().apply(change);
                group.streams.take_if(|streams| streams.is_erased());
            }),
            Change::Epochs(name, value) => self.edit(name, |group| group.epochs = value),
            Change::Topics(name, value) => self.edit(name, |group| group.topics = value),
            Change::Member(name, id, value) => {
                self.edit(name, |group| put(&mut group.members, id, value))
            }
            Change::Target(name, id, value) => {
                self.edit(name, |group| put(&mut group.targets, id, value))
            }
            Change::Current(name, id, value) => {
                self.edit(name, |group| group.set_current(id, value))
            }
            Change::Classic(name, value) => self.edit(name, |group| group.classic = value),
            Change::Offset(name, partition, value) => {
                let value = value.map(|value| Box::new(committed(offset, value)));
                self.edit(name, |group| put(&mut group.offsets, partition, value))
            }
            Change::Seek(name, id, value) => {
                self.edit(name, |group| put(&mut group.seeks, id, value))
            }
        };
        if let Some(group) = self.groups.get(&name).filter(|group| group.is_empty()) {
            self.bytes -= group_bytes(&name, group);
            self.groups.remove(&name);
        }
    }

    /// Checks the state after the last record of the log.
    pub(super) fn check(&mut self) -> Result<(), LoadError> {
        for (name, group) in &mut self.groups {
            group.check().map_err(|problem| {
                LoadError::Contradiction(format!("group {name:?}: {problem}"))
            })?;
        }
        for (name, group) in &self.shares {
            group.check().map_err(|problem| {
                LoadError::Contradiction(format!("share group {name:?}: {problem}"))
            })?;
        }
        let is_open = |id| self.producers.get(id).is_some_and(|fence| fence.is_open);
        match self.pending.iter().find(|(id, _, _)| !is_open(id)) {
            Some((id, group, _)) => Err(LoadError::Contradiction(format!(
                "group {group:?}: producer {id} has pending offsets but no open transaction"
            ))),
            None => Ok(()),
        }
    }

    fn edit(&mut self, name: String, edit: impl FnOnce(&mut Group)) -> String {
        if !self.groups.contains_key(&name) {
            self.groups.insert(name.clone(), Box::default());
            self.bytes += group_bytes(&name, &Group::default());
        }
        let group = self.groups.get_mut(&name).expect("inserted above");
        self.bytes -= group_bytes(&name, group);
        edit(group);
        self.bytes += group_bytes(&name, group);
        name
    }

    fn apply_pending(
        &mut self,
        name: &str,
        producer_id: ProducerId,
        partition: TopicPartition,
        value: Option<Committed>,
    ) {
        let entry = (producer_id, name.to_owned(), partition);
        if value.is_some() {
            self.pending.insert(entry)
        } else {
            self.pending.remove(&entry)
        };
        self.edit(name.to_owned(), |group| {
            let of_partition = group.pending.entry(partition).or_default();
            put(of_partition, producer_id, value);
            if of_partition.is_empty() {
                take(&mut group.pending, &partition);
            }
        });
    }
}

fn committed(offset: Offset, value: OffsetValue) -> Committed {
    Committed { position: value.position.unwrap_or(offset), value }
}

/// The memory of a group without the values in its maps.
fn group_bytes(name: &str, group: &Group) -> usize {
    let has_had_members = group.epochs.is_some() || group.classic.is_some();
    (GROUP_BYTES + name.len())
        + usize::from(has_had_members) * (GROUP_BYTES + 2 * name.len())
        + usize::from(!group.members.is_empty()) * MEMBER_MAPS_BYTES
        + usize::from(group.streams().is_some()) * MEMBER_MAPS_BYTES
        + usize::from(!group.seeks.is_empty()) * GROUP_BYTES
}

/// See [`replaced`].
fn footprint_of(state: &State, change: &Change) -> (usize, usize) {
    let group = |name: &str| state.group(name);
    match change {
        Change::Epochs(..) => (0, 0),
        Change::Topics(name, new) => {
            replaced(group(name).and_then(|it| it.topics.as_ref()), new.as_ref())
        }
        Change::Member(name, id, new) => {
            replaced(group(name).and_then(|it| it.members.get(id)), new.as_ref())
        }
        Change::Target(name, id, new) => {
            replaced(group(name).and_then(|it| it.targets.get(id)), new.as_ref())
        }
        Change::Current(name, id, new) => {
            replaced(group(name).and_then(|it| it.currents.get(id)), new.as_ref())
        }
        Change::Classic(name, new) => {
            replaced(group(name).and_then(|it| it.classic.as_ref()), new.as_ref())
        }
        Change::Offset(name, partition, new) => {
            let old = group(name).and_then(|it| it.offsets.get(partition));
            replaced(old.map(|it| &it.value), new.as_ref())
        }
        Change::Pending(name, producer_id, partition, new) => {
            let old = group(name).and_then(|it| it.pending.get(partition)?.get(producer_id));
            // Each partition has a map of its own.
            let bytes = |value: &OffsetValue| GROUP_BYTES + name.len() + value.bytes();
            (old.map_or(0, |it| bytes(&it.value)), new.as_ref().map_or(0, bytes))
        }
        Change::Seek(name, id, new) => {
            replaced(group(name).and_then(|it| it.seeks.get(id)), new.as_ref())
        }
        Change::Producer(producer_id, new) => replaced(state.producer(*producer_id), new.as_ref()),
        Change::Streams(name, change) => group(name).and_then(Group::streams).map_or_else(
            || StreamsGroup::default().footprint_of(change),
            |group| group.footprint_of(change),
        ),
        Change::Share(name, change) => state.stored_share(name).map_or_else(
            || ShareGroup::default().footprint_of(change),
            |group| group.footprint_of(change),
        ),
    }
}

impl Footprint for SubscribedTopics {
    fn bytes(&self) -> usize {
        ELEMENT_BYTES * self.partitions.len()
    }
}

impl Footprint for Member {
    fn bytes(&self) -> usize {
        let texts = [&self.instance, &self.rack, &self.regex, &self.user];
        let protocols = self.classic.iter().flat_map(|classic| &classic.protocols);
        (MEMBER_BYTES + self.client_id.len() + names_bytes(&self.topics))
            + texts.into_iter().flatten().map(String::len).sum::<usize>()
            + protocols.map(|it| it.name.len() + it.metadata.len()).sum::<usize>()
    }
}

impl Footprint for Target {
    fn bytes(&self) -> usize {
        ELEMENT_BYTES * self.partitions.len()
    }
}

impl Footprint for Current {
    /// The index of holders has the member's id for each partition.
    fn bytes(&self) -> usize {
        4 * ELEMENT_BYTES * (self.assigned.len() + self.revoking.len())
    }
}

impl Footprint for ClassicGeneration {
    /// The soft state has a copy of each member.
    fn bytes(&self) -> usize {
        let members = self.members.values();
        let bytes = members.map(|it| MEMBER_BYTES + 2 * (it.metadata.len() + it.assignment.len()));
        usize::from(!self.members.is_empty()) * MEMBER_MAPS_BYTES + bytes.sum::<usize>()
    }
}

impl Footprint for OffsetValue {
    fn bytes(&self) -> usize {
        OFFSET_BYTES + self.metadata.len()
    }
}

impl Footprint for Seek {
    fn bytes(&self) -> usize {
        let changes = self.changes.iter();
        let bytes = changes.map(|it| size_of::<SeekChange>() + it.before_metadata.len());
        self.by.len() + bytes.sum::<usize>()
    }
}

impl Footprint for ProducerFence {
    fn bytes(&self) -> usize {
        2 * ELEMENT_BYTES
    }
}
