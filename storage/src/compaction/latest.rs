//! The newest offset of every key, in bounded memory.

use std::hash::{BuildHasher, RandomState};

use tidemark_protocol::Offset;

use super::OFFSETS_MAX;

/// A key's hash of 96 bits, and its offset relative to [`LatestOffsets::base`] plus 1. All zero: unused.
type Slot = [u32; 4];
const OFFSET: usize = 3;

/// Maps each key to the offset of its newest record. It stores a hash instead of the key. The hash has
/// random keys, so that a producer cannot choose keys that collide.
///
/// It probes linearly in a table of fixed size. A `HashMap` needs four times the memory while it grows.
#[derive(Debug)]
pub(crate) struct LatestOffsets {
    hashers: [RandomState; 2],
    /// At least one is unused.
    slots: Vec<Slot>,
    /// One batch's worth of offsets before the first that was added.
    base: Offset,
    keys: usize,
    keys_max: usize,
}

impl LatestOffsets {
    /// Has room for `keys_max` keys, which take 19 bytes each.
    pub(crate) fn new(keys_max: usize) -> Self {
        let (hashers, keys_max) = ([RandomState::new(), RandomState::new()], keys_max.max(1));
        Self {
            hashers,
            slots: vec![[0; 4]; keys_max + keys_max / 6 + 1],
            base: 0,
            keys: 0,
            keys_max,
        }
    }

    /// Raises the bound to `keys`, unless keys were added already.
    pub(crate) fn make_room_if_empty(&mut self, keys: usize) {
        if self.keys == 0 && keys > self.keys_max {
            *self = Self::new(keys);
        }
    }

    /// Adds a record. Offsets must be added in increasing order. Returns `false` if there is no
    /// room for another key, or for so distant an offset. The offsets of one batch are never too distant.
    pub(crate) fn note(&mut self, key: &[u8], offset: Offset) -> bool {
        if self.keys == 0 {
            self.base = offset.saturating_sub(OFFSETS_MAX);
        }
        let stored = offset.checked_sub(self.base).and_then(|it| u32::try_from(it + 1).ok());
        let Some(stored) = stored else { return false };
        let (index, [a, b, c]) = self.find(key);
        let is_new = self.slots[index][OFFSET] == 0;
        if is_new && self.keys >= self.keys_max {
            return false;
        }
        self.keys += usize::from(is_new);
        self.slots[index] = [a, b, c, stored];
        true
    }

    /// Whether a record with the same key was added with a higher offset.
    pub(crate) fn supersede(&self, key: &[u8], offset: Offset) -> bool {
        let stored = self.slots[self.find(key).0][OFFSET];
        stored.checked_sub(1).is_some_and(|relative| self.base + Offset::from(relative) > offset)
    }

    /// The key's slot, or the unused one that it would get, and its hash.
    #[expect(clippy::cast_possible_truncation, reason = "parts of hashes")]
    fn find(&self, key: &[u8]) -> (usize, [u32; 3]) {
        let (first, second) = (self.hashers[0].hash_one(key), self.hashers[1].hash_one(key));
        let hash = [first as u32, (first >> 32) as u32, second as u32];
        // From bits that are not stored, so that keys in neighbouring slots still differ in all 96.
        let start = (second >> 32) as usize % self.slots.len();
        let is_its = |index: &usize| {
            let slot = &self.slots[*index];
            slot[OFFSET] == 0 || slot[..OFFSET] == hash
        };
        ((start..self.slots.len()).chain(0..start).find(is_its).expect("a slot is unused"), hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_record_of_the_same_key_supersedes() {
        let mut latest = LatestOffsets::new(10);
        assert!(latest.note(b"a", 1) && latest.note(b"b", 2) && latest.note(b"a", 3));
        assert!(latest.supersede(b"a", 1));
        assert!(!latest.supersede(b"a", 3));
        assert!(!latest.supersede(b"b", 2));
        assert!(!latest.supersede(b"unknown", 0));
    }

    #[test]
    fn a_table_at_its_limit_knows_the_newest_offset_of_every_key() {
        let (mut latest, base) = (LatestOffsets::new(1_000), 7 << 40);
        let key = |offset: Offset| (offset % 1_000).to_be_bytes();
        assert!((base..base + 3_000).all(|offset| latest.note(&key(offset), offset)));
        for offset in base - 1_000..base + 3_000 {
            assert_eq!(latest.supersede(&key(offset), offset), offset < base + 2_000);
        }
        assert!(!latest.supersede(b"unknown", 0));
        assert!(!latest.note(&key(base), base + Offset::from(u32::MAX)), "too distant");
    }

    #[test]
    fn a_full_map_still_updates_its_keys() {
        let mut latest = LatestOffsets::new(2);
        assert!(latest.note(b"a", 1) && latest.note(b"b", 2));
        assert!(!latest.note(b"c", 3), "no room");
        assert!(latest.note(b"a", 4));
        assert!(latest.supersede(b"a", 1));
    }
}
