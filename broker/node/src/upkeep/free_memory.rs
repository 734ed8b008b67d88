//! Returns memory to the operating system after many partitions or connections have gone. The allocator
//! does that by itself only at the end of a heap.
//!
//! It locks each heap meanwhile, so this does not happen while the numbers are steady.

use std::{sync::Arc, time::Duration};

use tidemark_runtime::{platform, tasks::Shutdown};
use tokio::time::sleep;

use crate::Node;

const INTERVAL: Duration = Duration::from_secs(5);
/// The loss of fewer partitions and connections frees too little.
const FALL_MIN: u64 = 100;

/// The number of partitions and connections.
#[derive(Debug, Default)]
struct Population {
    /// Since memory was last returned.
    peak: u64,
    last: u64,
}

impl Population {
    /// Takes a new count. Returns whether the count has fallen by a quarter of its peak, and falls no further.
    fn has_shrunk(&mut self, count: u64) -> bool {
        let is_falling = count < std::mem::replace(&mut self.last, count);
        self.peak = self.peak.max(count);
        let has_shrunk = !is_falling && self.peak - count >= FALL_MIN.max(self.peak / 4);
        if has_shrunk {
            self.peak = count;
        }
        has_shrunk
    }
}

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    let mut population = Population::default();
    while shutdown.or_stop(sleep(INTERVAL)).await.is_some() {
        let count = node.partitions.count() as u64 + node.metrics.connections().open_count();
        if population.has_shrunk(count) {
            node.tasks.blocking().run("release free memory", platform::release_free_memory).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn releases(counts: &[u64]) -> Vec<u64> {
        let mut population = Population::default();
        counts.iter().copied().filter(|count| population.has_shrunk(*count)).collect()
    }

    #[test]
    fn memory_is_released_once_after_a_large_fall_has_ended() {
        assert_eq!(releases(&[10_000, 6_000, 10, 11, 12, 12]), [11]);
        assert_eq!(releases(&[10_000, 9_000, 9_000, 10_000, 8_000, 8_000]), [0; 0]);
        assert_eq!(releases(&[90, 0, 0, 90, 0, 0]), [0; 0]);
    }
}
