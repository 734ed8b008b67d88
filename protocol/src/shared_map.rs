//! An ordered map whose clones share unchanged entries, for metadata, which is published after every
//! commit. It is a sorted list of sorted chunks, all behind `Arc`s. A change copies one chunk and
//! the list of pointers to the chunks, not one entry per topic.

use std::{borrow::Borrow, collections::BTreeSet, fmt, sync::Arc};

/// A chunk that grows beyond this is split.
const CHUNK_ENTRIES_MAX: usize = 128;

type Chunk<K, V> = Arc<Vec<(K, V)>>;

#[derive(Clone)]
pub struct SharedMap<K, V> {
    /// In order of their keys; no chunk is empty.
    chunks: Arc<Vec<Chunk<K, V>>>,
    len: usize,
}

/// The position of a key, or the one at which it would be inserted.
struct Position {
    chunk: usize,
    entry: Result<usize, usize>,
}

impl<K: Ord, V> SharedMap<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let Position { chunk, entry } = self.find(key);
        let entry = entry.ok()?;
        Some(&self.chunks[chunk][entry].1)
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Entries in order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|(key, value)| (key, value))
    }

    /// Entries from `key` on, in order of their keys.
    pub fn iter_from<Q: Ord + ?Sized>(
        &self,
        key: &Q,
    ) -> impl Iterator<Item = (&K, &V)> + use<'_, K, V, Q>
    where
        K: Borrow<Q>,
    {
        let Position { chunk, entry: Ok(entry) | Err(entry) } = self.find(key);
        let entries = self.chunks[chunk..].iter().flat_map(|chunk| chunk.iter());
        entries.skip(entry).map(|(key, value)| (key, value))
    }

    /// The entries from the first one for which `is_before` is false. It must be true for all keys up to some point.
    pub fn iter_after<F: Fn(&K) -> bool>(
        &self,
        is_before: F,
    ) -> impl Iterator<Item = (&K, &V)> + use<'_, K, V, F> {
        let (chunk, entry) = self.partition_point(is_before);
        let entries = self.chunks[chunk..].iter().flat_map(|chunk| chunk.iter());
        entries.skip(entry).map(|(key, value)| (key, value))
    }

    /// The entry in front of [`Self::iter_after`].
    pub fn last_before(&self, is_before: impl Fn(&K) -> bool) -> Option<(&K, &V)> {
        let (chunk, entry) = self.partition_point(is_before);
        let (key, value) = &self.chunks.get(chunk)?[entry.checked_sub(1)?];
        Some((key, value))
    }

    fn partition_point(&self, is_before: impl Fn(&K) -> bool) -> (usize, usize) {
        let chunk = self.chunks.partition_point(|chunk| is_before(&chunk[0].0)).saturating_sub(1);
        let entries = self.chunks.get(chunk).map_or(&[][..], |chunk| chunk);
        (chunk, entries.partition_point(|(key, _)| is_before(key)))
    }

    /// The entries that may differ from those of `other`, in order of their keys: all but those in shared chunks. What
    /// differs is a few chunks if one map is a changed clone of the other.
    pub fn unshared(&self, other: &Self) -> impl Iterator<Item = (&K, &V)> {
        let shared: BTreeSet<_> = other.chunks.iter().map(Arc::as_ptr).collect();
        let own = self.chunks.iter().filter(move |chunk| !shared.contains(&Arc::as_ptr(chunk)));
        own.flat_map(|chunk| chunk.iter()).map(|(key, value)| (key, value))
    }

    /// The entries that `other` lacks, or has with another value. It costs as much as [`Self::unshared`].
    pub fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a K, &'a V)>
    where
        V: PartialEq,
    {
        let is_clone = Arc::ptr_eq(&self.chunks, &other.chunks);
        let unshared = (!is_clone).then(|| self.unshared(other)).into_iter().flatten();
        unshared.filter(|(key, value)| other.get(key) != Some(value))
    }

    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Position
    where
        K: Borrow<Q>,
    {
        let starts_behind = self.chunks.partition_point(|chunk| chunk[0].0.borrow() <= key);
        let chunk = starts_behind.saturating_sub(1);
        let entry = self.chunks.get(chunk).map_or(Err(0), |chunk| {
            chunk.binary_search_by(|(present, _)| present.borrow().cmp(key))
        });
        Position { chunk, entry }
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let Position { chunk, entry } = self.find(key);
        let entry = entry.ok()?;
        let chunk = &mut Arc::make_mut(&mut self.chunks)[chunk];
        Some(&mut Arc::make_mut(chunk)[entry].1)
    }

    /// Adds or replaces an entry; returns the replaced value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let Position { chunk: position, entry } = self.find(&key);
        let chunks = Arc::make_mut(&mut self.chunks);
        if chunks.is_empty() {
            chunks.push(Arc::default());
        }
        let chunk = Arc::make_mut(&mut chunks[position]);
        match entry {
            Ok(entry) => return Some(std::mem::replace(&mut chunk[entry].1, value)),
            Err(entry) => chunk.insert(entry, (key, value)),
        }
        self.len += 1;
        if chunk.len() > CHUNK_ENTRIES_MAX {
            let second_half = chunk.split_off(chunk.len() / 2);
            chunks.insert(position + 1, Arc::new(second_half));
        }
        None
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let Position { chunk: position, entry } = self.find(key);
        let entry = entry.ok()?;
        let chunks = Arc::make_mut(&mut self.chunks);
        let chunk = Arc::make_mut(&mut chunks[position]);
        let (_, value) = chunk.remove(entry);
        self.len -= 1;
        // Merges neighbours that together fill at most half a chunk, so that removals do not leave
        // many small chunks.
        let next_entries = chunks.get(position + 1).map_or(0, |next| next.len());
        if chunks[position].is_empty() {
            chunks.remove(position);
        } else if next_entries > 0 && chunks[position].len() + next_entries <= CHUNK_ENTRIES_MAX / 2
        {
            let next = chunks.remove(position + 1);
            Arc::make_mut(&mut chunks[position]).extend(next.iter().cloned());
        }
        Some(value)
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { chunks: Arc::default(), len: 0 }
    }
}

/// Equal entries; how they are split into chunks does not matter.
impl<K: Ord, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.difference(other).next().is_none()
    }
}

impl<K: Ord, V: Eq> Eq for SharedMap<K, V> {}

impl<K: Ord + fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn check(map: &SharedMap<u16, u32>, model: &BTreeMap<u16, u32>) {
        assert!(map.iter().eq(model.iter()));
        assert_eq!(map.len(), model.len());
        assert!(map.chunks.iter().all(|chunk| (1..=CHUNK_ENTRIES_MAX).contains(&chunk.len())));
    }

    proptest! {
        #[test]
        fn it_behaves_like_an_ordered_map_and_clones_do_not_change(
            steps in prop::collection::vec((0..600_u16, any::<u32>(), 0..10_u8), 1..2_000),
            growing in any::<bool>(),
        ) {
            let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
            let mut kept = (map.clone(), model.clone());
            for (key, value, choice) in steps {
                match choice {
                    0 => {
                        check(&kept.0, &kept.1);
                        kept = (map.clone(), model.clone());
                    }
                    1 => {
                        if let Some(present) = map.get_mut(&key) {
                            *present = value;
                            model.insert(key, value);
                        }
                    }
                    2..6 if growing => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                    2..4 => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                    _ => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
                prop_assert_eq!(map.get(&key), model.get(&key));
                prop_assert!(map.iter_from(&key).take(2).eq(model.range(key..).take(2)));
                prop_assert!(map.iter_after(|it| *it < key).take(2).eq(model.range(key..).take(2)));
                prop_assert_eq!(map.last_before(|it| *it < key), model.range(..key).next_back());
            }
            check(&map, &model);
            check(&kept.0, &kept.1);
            let changed = model.iter().filter(|(key, value)| kept.1.get(key) != Some(value));
            prop_assert!(map.difference(&kept.0).eq(changed));
        }
    }

    #[test]
    fn a_change_copies_one_chunk_and_shares_the_rest() {
        let mut map = SharedMap::default();
        for key in 0..10_000_u16 {
            map.insert(key, u32::from(key));
        }
        let before = map.clone();
        *map.get_mut(&5_000).unwrap() = 1;
        map.remove(&9_000);
        let shared = map.chunks.iter().zip(before.chunks.iter()).filter(|(a, b)| Arc::ptr_eq(a, b));
        assert_eq!(shared.count(), before.chunks.len() - 2);
        let unshared: Vec<_> = map.unshared(&before).map(|(key, _)| *key).collect();
        assert!(unshared.contains(&5_000) && unshared.len() <= 2 * CHUNK_ENTRIES_MAX);
        assert!(before.unshared(&map).any(|(key, _)| *key == 9_000));
        for key in 0..10_000_u16 {
            map.remove(&key);
        }
        assert_eq!((map.len(), map.chunks.len()), (0, 0));
    }
}
