//! Finds work that makes no progress, from samples of its position.

use std::collections::BTreeMap;

/// Since when each piece of unfinished work has been seen. A key includes the work's position, so
/// progress makes a new one.
#[derive(Debug)]
pub struct Stalls<K>(BTreeMap<K, u64>);

impl<K> Default for Stalls<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Stalls<K> {
    /// Takes all work that is unfinished now. Returns how much has been so for `limit_ms`.
    pub fn count(&mut self, now_ms: u64, limit_ms: u64, unfinished: Vec<K>) -> u64 {
        let dated = unfinished.into_iter().map(|key| {
            let since_ms = self.0.get(&key).copied().unwrap_or(now_ms);
            (key, since_ms)
        });
        self.0 = dated.collect();
        self.0.values().filter(|ms| now_ms.saturating_sub(**ms) >= limit_ms).count() as u64
    }
}
