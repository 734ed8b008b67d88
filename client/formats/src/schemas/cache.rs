//! A map that is bounded in bytes, and evicts its least recently used entries.

use std::collections::BTreeMap;

/// The memory of an entry besides what its owner counts.
const ENTRY_BYTES: usize = 256;

#[derive(Debug)]
pub struct Cache<K, V> {
    entries: BTreeMap<K, Entry<V>>,
    by_use: BTreeMap<u64, K>,
    uses: u64,
    bytes: usize,
    bytes_max: usize,
}

#[derive(Debug)]
struct Entry<V> {
    value: V,
    bytes: usize,
    used: u64,
}

impl<K: Clone + Ord, V> Cache<K, V> {
    pub fn new(bytes_max: usize) -> Self {
        Self { entries: BTreeMap::new(), by_use: BTreeMap::new(), uses: 0, bytes: 0, bytes_max }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn get(&mut self, key: &K) -> Option<&mut V> {
        let entry = self.entries.get_mut(key)?;
        if entry.used != self.uses {
            self.uses += 1;
            let key = self.by_use.remove(&entry.used).expect("every entry has a last use");
            self.by_use.insert(self.uses, key);
            entry.used = self.uses;
        }
        Some(&mut entry.value)
    }

    /// An entry that exceeds the whole cache is kept alone, or it would be made again for each use.
    pub fn insert(&mut self, key: K, value: V, bytes: usize) {
        self.remove(&key);
        let bytes = bytes + ENTRY_BYTES;
        while self.bytes + bytes > self.bytes_max
            && let Some(oldest) = self.by_use.values().next().cloned()
        {
            self.remove(&oldest);
        }
        self.uses += 1;
        self.bytes += bytes;
        self.by_use.insert(self.uses, key.clone());
        self.entries.insert(key, Entry { value, bytes, used: self.uses });
    }

    pub fn remove(&mut self, key: &K) {
        if let Some(entry) = self.entries.remove(key) {
            self.by_use.remove(&entry.used);
            self.bytes -= entry.bytes;
        }
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_entry_makes_room() {
        let mut cache = Cache::new(3 * (ENTRY_BYTES + 10));
        for key in 1..=3 {
            cache.insert(key, (), 10);
        }
        cache.get(&1);
        cache.insert(4, (), 10);
        assert_eq!([1, 2, 3, 4].map(|key| cache.get(&key).is_some()), [true, false, true, true]);
        cache.insert(5, (), 10_000);
        assert_eq!((cache.entries.len(), cache.bytes()), (1, ENTRY_BYTES + 10_000));
    }
}
