//! Stores the values and tombstones of records in maps.

use std::collections::BTreeMap;

pub(super) fn put<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => drop(map.insert(key, value)),
        None => drop(take(map, &key)),
    }
}

/// Removes the key. An emptied map keeps room for eleven entries, which is kilobytes for each group
/// that came and went; so this gives it back.
pub(super) fn take<K: Ord, V>(map: &mut BTreeMap<K, V>, key: &K) -> Option<V> {
    let value = map.remove(key);
    if map.is_empty() {
        *map = BTreeMap::new();
    }
    value
}
