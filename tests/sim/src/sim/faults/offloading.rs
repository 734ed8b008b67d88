//! Faults of a disk that is about to drop offloaded records.

use super::{FaultClass, TopicPartition, Verdict, World};

impl World {
    /// Sometimes fails an fsync of a replica, or kills it, just after the partition's floor has risen.
    pub(in crate::sim) fn disturb_offload(&mut self, partition: TopicPartition) -> Verdict {
        let class = *self.core.random.pick(&[FaultClass::FsyncError, FaultClass::CrashMidway]);
        let is_allowed = self.has_random_faults() && self.shape.faults.contains(&class);
        let Some(state) = self.model.metadata.partition(partition).filter(|_| is_allowed) else {
            return Ok(());
        };
        let any = *self.core.random.pick(&state.replicas);
        let node = state.leader.filter(|_| self.core.chance(700)).unwrap_or(any);
        if self.core.chance(200) { self.inject(class, node) } else { Ok(()) }
    }
}
