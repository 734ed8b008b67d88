//! Tries `kill -9` on a copy of a node's disk. The copy keeps the page cache, but not the write cache.
//!
//! S42: a kill would leave every record that a leader has acknowledged, with any `acks` and durability.
//! S43: if the journal's newest frame is corrupt after a kill, recovery reports that or loses nothing.

use tidemark_protocol::{NodeId, Offset, TopicPartition};
use tidemark_storage::disk::{Faults, SimDisk};

use super::{
    crash_images::{open, recover},
    scripts::newest_frame,
    world::World,
};
use crate::oracle::{Verdict, require, rights::Granted, violation};

/// This many of a thousand acknowledgements that precede their flush are followed by a check.
const CHECKED_PER_MILLE: u64 = 30;

impl World {
    /// Sometimes checks S42 after a node has acknowledged the records below `end`.
    pub(super) fn try_kill(
        &mut self,
        id: NodeId,
        (partition, end, granted): (TopicPartition, Offset, Granted),
    ) -> Verdict {
        let Some(replica) = self.model.replicas.get(&(id, partition)) else { return Ok(()) };
        // A response may have waited behind others while the log was truncated.
        let is_current =
            replica.led.as_ref().is_some_and(|led| granted == Granted::InEpoch(led.epoch));
        if !is_current || end <= replica.flushed || !self.core.chance(CHECKED_PER_MILLE) {
            return Ok(());
        }
        let Some(disk) = self.killed_copy(id) else { return Ok(()) };
        self.check_kill_image("S42", id, &disk, &[(partition, end)])
    }

    /// Checks S43 for these replicas.
    pub(super) fn try_corrupt_frame(
        &mut self,
        id: NodeId,
        partitions: &[TopicPartition],
    ) -> Verdict {
        let Some(disk) = self.killed_copy(id) else { return Ok(()) };
        let Some((path, bytes)) = newest_frame(&disk) else { return Ok(()) };
        disk.bit_rot(&path, self.core.draw(bytes.start, bytes.end - 1), 0);
        let flushed =
            |it: &TopicPartition| Some((*it, self.model.replicas.get(&(id, *it))?.flushed));
        let owed: Vec<_> = partitions.iter().filter_map(flushed).collect();
        self.check_kill_image("S43", id, &disk, &owed)
    }

    /// `None` if the disk may have lost data before.
    fn killed_copy(&mut self, id: NodeId) -> Option<SimDisk> {
        if self.scripts.has_damaged(id) || self.model.unsynced.contains(&id) {
            return None;
        }
        let disk = self.nodes[&id].disk.fork(self.core.random.next_u64());
        disk.set_faults(Faults::default());
        disk.crash();
        Some(disk)
    }

    /// Unless recovery reports a damaged journal, each log must reach its offset in `owed`.
    fn check_kill_image(
        &mut self,
        property: &'static str,
        id: NodeId,
        disk: &SimDisk,
        owed: &[(TopicPartition, Offset)],
    ) -> Verdict {
        self.core.figures.check("kill images");
        let failed = |error| violation(property, format!("node {id} after a kill: {error:#}"));
        let mut checkpoints = open(disk, id).map_err(failed)?;
        if checkpoints.replayed().is_damaged() {
            return require(property == "S43", property, || {
                format!("node {id} has a corrupt journal")
            });
        }
        let mut checkpoints = checkpoints.take_logs();
        for &(partition, end) in owed.iter().filter(|it| self.expects_intact(id, it.0)) {
            let Some(dir) = self.log_dir(partition) else { continue };
            self.unmark_after_lost_checkpoint(id, disk, &dir);
            let log =
                recover(disk, &dir, partition, checkpoints.remove(&partition)).map_err(failed)?;
            require(log.offsets.end >= log.cut.map_or(end, |cut| cut.min(end)), property, || {
                format!(
                    "after a kill, node {id} would have {:?} of {partition}, but owes {end}",
                    log.offsets
                )
            })?;
        }
        Ok(())
    }
}
