//! Estimates the memory of the values in a group coordinator's state, with the map entries and the
//! soft state that belong to them.

use std::collections::BTreeSet;

use super::{
    record::{
        Change, ClassicGeneration, Current, Member, OffsetValue, ProducerFence, Seek, SeekChange,
        SubscribedTopics, Target,
    },
    state::{Group, State},
};

/// An offset, without its metadata.
pub(super) const OFFSET_BYTES: usize = 160;
/// A group with one node in its map of offsets, without its name.
pub(super) const GROUP_BYTES: usize = 1024;
/// The first nodes of the maps for members, which have room for eleven.
pub(super) const MEMBER_MAPS_BYTES: usize = 5 << 10;
/// A member's entries in these maps, and its timers.
pub(super) const MEMBER_BYTES: usize = 1024;
/// A partition or a topic in a set.
pub(super) const ELEMENT_BYTES: usize = 48;

pub(super) trait Footprint {
    fn bytes(&self) -> usize;
}

/// The bytes of the value that a change replaces, and of its new value.
pub(super) fn replaced<T: Footprint>(old: Option<&T>, new: Option<&T>) -> (usize, usize) {
    (old.map_or(0, T::bytes), new.map_or(0, T::bytes))
}

pub(super) fn names_bytes(names: &BTreeSet<String>) -> usize {
    names.iter().map(|name| ELEMENT_BYTES + name.len()).sum()
}

/// A group without the values in its maps.
pub(super) fn group_bytes(name: &str, group: &Group) -> usize {
    let has_had_members = group.epochs.is_some() || group.classic.is_some();
    (GROUP_BYTES + name.len())
        + usize::from(has_had_members) * (GROUP_BYTES + 2 * name.len())
        + usize::from(!group.members.is_empty()) * MEMBER_MAPS_BYTES
        + usize::from(group.streams().is_some()) * MEMBER_MAPS_BYTES
        + usize::from(!group.seeks.is_empty()) * GROUP_BYTES
}

/// See [`replaced`].
pub(super) fn of_change(state: &State, change: &Change) -> (usize, usize) {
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
        Change::Streams(name, change) => change.footprint(group(name).and_then(Group::streams)),
        Change::Share(name, change) => state.stored_share(name).map_or_else(
            || super::ShareGroup::default().footprint_of(change),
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
