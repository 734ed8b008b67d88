//! Tries power losses without disturbing the run: cuts the power of a copy of a node's disk, and
//! runs the production journal replay and log recovery on it.

use std::path::Path;

use anyhow::{Result, ensure};
use bytes::BytesMut;
use tidemark_protocol::{NodeId, TopicPartition};
use tidemark_storage::{
    Checkpoint, Checkpoints, DataDirIdentity, Extent, LockedDataDir, Log, LogConfig, LogIdentity,
    ReadOutcome, Residency, SegmentFiles,
    disk::{Faults, SimDisk},
    log_dir_owner,
};

use super::{node::root, world::World};
use crate::oracle::{Recovered, Verdict, violation};

/// This many of a thousand steps that change a replica are followed by a check.
const CHECKED_PER_MILLE: u64 = 3;
/// This many such steps are always checked after a truncation or a failed fsync.
const STEPS_AFTER_RISK: u32 = 6;
/// How many power losses are tried on an interrupted write. Each tears the write differently.
const TEARS: usize = 4;
const INCOMPLETE: &str = "incomplete";
const READ_BYTES: usize = 1 << 20;

impl World {
    /// Makes the node's next few steps be checked.
    pub(super) fn suspect(&mut self, id: NodeId) {
        self.suspects.insert(id, STEPS_AFTER_RISK);
    }

    /// Sometimes checks a crash image after a step that has changed these replicas.
    pub(super) fn try_power_loss(
        &mut self,
        id: NodeId,
        changed: &[TopicPartition],
        is_due: bool,
    ) -> Verdict {
        if changed.is_empty() {
            return Ok(());
        }
        let due = self.suspects.get_mut(&id).filter(|steps| **steps > 0).map(|steps| *steps -= 1);
        if !is_due && due.is_none() && !self.core.chance(CHECKED_PER_MILLE) {
            return Ok(());
        }
        if self.core.chance(250) {
            self.try_corrupt_frame(id, changed)?;
        }
        self.check_crash_image(id, changed, false)
    }

    /// Checks several crash images after the node's disk has stopped in the middle of a step.
    pub(super) fn check_interrupted(&mut self, id: NodeId) -> Verdict {
        let held = self.model.held_by(id);
        (0..TEARS).try_for_each(|_| self.check_crash_image(id, &held, true))
    }

    /// Whether a replica's log must open without damage. A damaged journal also marks the directories of
    /// former replicas as incomplete, and a move may bring such a one back into use.
    pub(super) fn expects_intact(&self, id: NodeId, partition: TopicPartition) -> bool {
        let is_excused = self.scripts.former_replicas.contains(&(id, partition))
            && self.log_dir(partition).is_some_and(|dir| self.is_marked(id, &dir));
        self.model.expects_intact((id, partition)) && !is_excused
    }

    fn is_marked(&self, id: NodeId, dir: &Path) -> bool {
        self.nodes[&id].disk.files().iter().any(|it| it.0 == dir.join(INCOMPLETE))
    }

    /// A lost checkpoint marks a log as incomplete until it has caught up. This removes that marker from
    /// an image of the node's disk, so that all its records are still checked.
    pub(super) fn unmark_after_lost_checkpoint(&self, id: NodeId, image: &SimDisk, dir: &Path) {
        let marker = dir.join(INCOMPLETE);
        if self.scripts.lost_checkpoints.contains(&id)
            && self.is_marked(id, dir)
            && image.files().iter().any(|it| it.0 == marker)
        {
            image.delete(&marker);
        }
    }

    fn check_crash_image(
        &mut self,
        id: NodeId,
        partitions: &[TopicPartition],
        is_interrupted: bool,
    ) -> Verdict {
        if self.scripts.has_damaged(id) {
            return Ok(());
        }
        self.core.figures.check("crash images");
        let failed = |error| violation("S33", format!("node {id} after a power loss: {error:#}"));
        let disk = self.nodes[&id].disk.fork(self.core.random.next_u64());
        disk.set_faults(Faults::default());
        let mut checkpoints = replay_after_power_loss(&disk, id).map_err(failed)?;
        if self.core.chance(300) {
            checkpoints = replay_after_power_loss(&disk, id).map_err(failed)?;
        }
        let mut checkpoints = checkpoints.take_logs();
        for partition in partitions.iter().filter(|it| self.expects_intact(id, **it)) {
            let Some(dir) = self.log_dir(*partition) else { continue };
            self.unmark_after_lost_checkpoint(id, &disk, &dir);
            let recovered = recover(&disk, &dir, *partition, checkpoints.remove(partition));
            let recovered = recovered.map_err(failed)?;
            self.model.check_crash_image((id, *partition), recovered, is_interrupted)?;
        }
        Ok(())
    }
}

fn replay_after_power_loss(disk: &SimDisk, node_id: NodeId) -> Result<Checkpoints> {
    disk.power_loss();
    let checkpoints = open(disk, node_id)?;
    ensure!(checkpoints.replayed().corrupt_frames == 0, "a torn journal frame counts as corrupt");
    Ok(checkpoints)
}

/// Opens a data directory, and replays its journal.
pub(super) fn open(disk: &SimDisk, node_id: NodeId) -> Result<Checkpoints> {
    let locked = LockedDataDir::lock(disk.clone(), root(), "an oracle")?;
    let unused = DataDirIdentity { cluster_id: String::new(), node_id, directory_id: [0; 16] };
    let identity = locked.claim(unused)?;
    Ok(locked.open(identity)?.recover(1)?)
}

pub(super) fn recover(
    disk: &SimDisk,
    dir: &Path,
    partition: TopicPartition,
    checkpoint: Option<Checkpoint>,
) -> Result<Recovered> {
    // A log has no directory before its first record.
    if !matches!(log_dir_owner(disk, dir), Ok(Some(owner)) if owner == partition) {
        return Ok(Recovered::default());
    }
    let cut = Extent::read(disk, dir).ok().and_then(|extent| extent.cut);
    let (files, identity) = (SegmentFiles::new(disk.clone(), 64), LogIdentity { partition });
    let (log, _) = Log::open(&files, dir, identity, LogConfig::default(), checkpoint)?;
    ensure!(log.damaged_from().is_none(), "{} is damaged", dir.display());
    let (reader, offsets) = (log.reader(), log.log_start_offset()..log.log_end_offset());
    let (mut batches, mut offset) = (BytesMut::new(), offsets.start);
    while offset < offsets.end {
        match reader.read(offset, offsets.end, READ_BYTES, Residency::Any)? {
            ReadOutcome::Batches { bytes, next_offset } if next_offset > offset => {
                batches.extend_from_slice(&bytes);
                offset = next_offset;
            }
            _ => break,
        }
    }
    Ok(Recovered { offsets, batches: batches.freeze(), cut })
}
