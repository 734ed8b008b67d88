//! Estimates the memory of the values in a group coordinator's state, with the map entries and the
//! soft state that belong to them.

use std::collections::BTreeSet;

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
