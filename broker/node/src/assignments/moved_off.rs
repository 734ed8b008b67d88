//! Clears away the replicas that were moved off this broker while it was down.
//!
//! Invariant: such a directory goes only while its partition has a leader and a full ISR, according to
//! metadata of this run. Until then it may be the copy that an operator needs.

use tidemark_controller::{Image, Partition};
use tidemark_partitions::orphans::{Found, OrphanedLogs};
use tidemark_protocol::BrokerId;

use crate::Node;

/// The directories that wait for that. `None`: they have not been listed yet.
#[derive(Debug, Default)]
pub(super) struct MovedOff(Option<Vec<Found>>);

impl MovedOff {
    /// Call it when the logs match `image`, and before the next is opened.
    pub(super) async fn clear(&mut self, node: &Node, image: &Image, orphans: &OrphanedLogs) {
        if self.0.as_ref().is_some_and(Vec::is_empty) {
            return;
        }
        let known = self.0.take();
        let image = image.clone();
        let orphans = orphans.clone();
        let me = node.id;
        let now_ms = u64::try_from(node.clock.wall_ms()).unwrap_or(0);
        let clear = move || {
            let mut waiting = known.map_or_else(|| orphans.partitions(), Ok)?;
            waiting.retain(|entry| {
                entry.partition(&image).is_some_and(|partition| is_elsewhere(partition, me))
            });
            for found in
                waiting.extract_if(.., |entry| entry.partition(&image).is_some_and(is_whole))
            {
                orphans.clear(&found, now_ms)?;
            }
            Ok::<_, tidemark_storage::DiskError>(waiting)
        };
        self.0 = node.tasks.blocking().run("moved-off replicas", clear).await.map(|waiting| {
            waiting.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot clear replicas that were moved off this broker; the next start tries again");
                Vec::new()
            })
        });
    }
}

fn is_elsewhere(partition: &Partition, me: BrokerId) -> bool {
    !partition.replicas.contains(&me)
}

fn is_whole(partition: &Partition) -> bool {
    partition.leader.is_some() && partition.isr.len() == partition.replicas.len()
}
