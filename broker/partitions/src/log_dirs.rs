//! The directories of logs: opens, creates and deletes them. Blocks on the disk. Decides neither
//! which logs exist nor when they are opened.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use tidemark_controller::{Topic, TopicDurability};
use tidemark_protocol::{BrokerId, TopicPartition};
use tidemark_runtime::{
    disk::{Disk, Log, SegmentFiles},
    memory::state::ProducerMemory,
};
use tidemark_storage::{
    Checkpoint, DataDir, Disk as _, DiskError, EpochLimit, LogIdentity, OpenError, RebuildPolicy,
    Recovery, StorageError, delete_log_dir, is_unowned_log_dir, log_dir_owner,
};

use crate::{
    case_guard::CaseGuard, orphans::OrphanedLogs, producers::Producers, shard::log_config,
};

/// Where all logs are.
#[derive(Clone, Debug)]
pub struct LogDirs {
    pub broker_id: BrokerId,
    pub files: SegmentFiles,
    pub producers: Arc<ProducerMemory>,
    pub topics_dir: PathBuf,
    pub orphans: OrphanedLogs,
    pub case_guard: Option<CaseGuard>,
    /// Whether this process has started without its `checkpoint` file.
    pub has_lost_checkpoint: bool,
}

/// What to do with another partition's directory in the place of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stray {
    /// Leave it: the metadata may be older than the directory.
    Keep,
    /// Move it aside: the metadata is at least as new as what the last process knew, so that
    /// partition no longer exists.
    MoveAside,
}

impl LogDirs {
    /// Opens or creates a log, with its last checkpoint and its topic's settings, and loads the
    /// state of its producers.
    pub fn open(
        &self,
        topic: &Topic,
        id: TopicPartition,
        checkpoint: Option<&Checkpoint>,
        stray: Stray,
        now_ms: u64,
    ) -> Result<(Log, Producers), OpenError> {
        self.claim(topic, id)?;
        let dir = self.dir(topic, id.partition);
        let identity = LogIdentity { partition: id };
        let config = log_config(&topic.config);
        let policy = self.rebuild_policy(topic, id, stray);
        // Without the checkpoint, a lost directory looks like a partition that never had a record.
        let may_be_lost = self.has_lost_checkpoint && stray == Stray::Keep;
        let open = || {
            self.clear_nobodys(&dir, checkpoint, now_ms)?;
            if checkpoint.is_none() && self.is_free(&dir)? {
                // This time distinguishes the new log from an earlier one of the same partition,
                // which may have left checkpoints behind.
                let mut log = Log::create(&self.files, &dir, identity, config.clone(), now_ms)?;
                if may_be_lost {
                    let cause =
                        "the `checkpoint` file was lost, so nothing confirms that it is empty";
                    log.mark_incomplete(cause.to_owned())?;
                }
                return Ok((log, Recovery::default()));
            }
            Log::open_rebuilding(&self.files, &dir, (identity, config.clone()), checkpoint, policy)
        };
        let (mut log, recovery) = match open() {
            Err(OpenError::Foreign { found, .. }) if stray == Stray::MoveAside => {
                // The metadata has no such partition any more, or it would have been opened here.
                // Its deletion was interrupted.
                tracing::warn!(dir = %dir.display(), %found, "another partition's directory occupies this path");
                self.orphans.move_aside(&dir, now_ms)?;
                open()?
            }
            // Without a checkpoint or current metadata, it may be the directory of another topic.
            Err(error)
                if error.is_damage()
                    && policy.has_peers
                    && (checkpoint.is_some() || stray == Stray::MoveAside) =>
            {
                let aside = self.orphans.keep_damaged(&dir, now_ms)?;
                let cause = format!("{error}; the log was moved to {}", aside.display());
                tracing::error!(
                    cause,
                    "a log cannot be opened, and is copied again from other replicas"
                );
                let (mut log, recovery) = open()?;
                log.mark_incomplete(cause)?;
                (log, recovery)
            }
            other => other?,
        };
        if recovery.torn_bytes > 0 || !recovery.corrupt.is_empty() {
            tracing::warn!(
                dir = %dir.display(),
                scanned_bytes = recovery.scanned_bytes,
                torn_bytes = recovery.torn_bytes,
                torn_batches = recovery.torn_batches,
                segments_removed = recovery.segments_removed,
                corrupt = ?recovery.corrupt,
                "log recovered"
            );
        } else {
            tracing::debug!(dir = %dir.display(), ?recovery, "log opened");
        }
        let quarantined = log.reader().quarantined();
        if !quarantined.is_empty() {
            tracing::warn!(dir = %dir.display(), ?quarantined, "offsets with corrupt data are not served");
        }
        flush_recovered(&mut log);
        let producers = Producers::load_within(&log, Arc::clone(&self.producers), now_ms)?;
        Ok((log, producers))
    }

    fn rebuild_policy(&self, topic: &Topic, id: TopicPartition, stray: Stray) -> RebuildPolicy {
        let Some(partition) = topic.partition(id.partition) else {
            return RebuildPolicy::default();
        };
        let (has_peers, candidates) = (partition.replicas.len() > 1, partition.candidates());
        let mut policy =
            RebuildPolicy::new(has_peers, topic.config.durability == TopicDurability::Disk);
        // The metadata may be outdated, and with a minimum of 1 the ISR may have shrunk since.
        let may_be_only_copy = topic.config.min_insync_replicas < 2 || candidates.len() < 2;
        let epoch = partition.leader_epoch;
        policy.known_epoch = epoch;
        policy.epoch_limit = match stray {
            Stray::MoveAside => {
                (!has_peers || candidates == [self.broker_id]).then_some(EpochLimit::Current(epoch))
            }
            Stray::Keep if !has_peers => Some(EpochLimit::AtLeast(epoch)),
            // Only current metadata shows whether a peer has the batches of an unconfirmed epoch.
            Stray::Keep => {
                (may_be_only_copy && policy.is_flushed_first).then_some(EpochLimit::AtLeast(0))
            }
        };
        policy
    }

    /// Removes logs from the checkpoint file before they are deleted. A crash may follow at any
    /// point, and a new log in the same place must not be judged by an old checkpoint. Returns
    /// whether it succeeded. On a full disk it may fail; then call it again after the deletions
    /// have made room.
    pub fn forget(data_dir: &DataDir<Disk>, logs: &[TopicPartition]) -> bool {
        if logs.is_empty() {
            return true;
        }
        let forgotten = data_dir.forget_checkpoints(logs);
        if let Err(error) = &forgotten {
            // A new log in that place waits for `DataDir::finish_forgetting`.
            tracing::warn!(%error, "the checkpoint file lists deleted logs");
        }
        forgotten.is_ok()
    }

    /// Deletes an open log that was removed from the checkpoint file.
    pub fn delete(&self, log: Log) -> Result<(), StorageError> {
        let (dir, id) = (log.dir().to_owned(), log.identity().partition);
        let deleted = log.delete().map(|()| self.remove_topic_dir(&dir));
        self.release(id);
        deleted
    }

    /// Deletes a log that could not be opened and was removed from the checkpoint file. A directory
    /// of another partition stays: a new topic may have its name already.
    pub fn delete_unopened(&self, topic: &Topic, id: TopicPartition) -> Result<(), StorageError> {
        // Without the claim, the path leads to the directory of another topic.
        let is_ours = self.claim(topic, id).is_ok();
        let dir = self.dir(topic, id.partition);
        let deleted = if is_ours { self.delete_dir(&dir, id) } else { Ok(()) };
        self.release(id);
        deleted
    }

    fn delete_dir(&self, dir: &Path, id: TopicPartition) -> Result<(), StorageError> {
        match log_dir_owner(self.disk(), dir) {
            Ok(owner) if owner.is_none_or(|owner| owner == id) => {
                delete_log_dir(self.disk(), dir)?;
                self.remove_topic_dir(dir);
            }
            Ok(_another) => {}
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "kept a directory that does not identify its partition");
            }
        }
        Ok(())
    }

    /// Moves away a directory that does not say which partition it belongs to, because a power loss
    /// interrupted its creation. It may be from an older topic of the same name. Nothing in it was
    /// acknowledged.
    fn clear_nobodys(
        &self,
        dir: &Path,
        checkpoint: Option<&Checkpoint>,
        now_ms: u64,
    ) -> Result<(), OpenError> {
        let was_flushed = checkpoint.is_some_and(|checkpoint| checkpoint.flushed_offset > 0);
        let is_unowned = || match is_unowned_log_dir(self.disk(), dir) {
            // Opening the log handles that.
            Err(error) if error.is_damage() => Ok(false),
            other => other,
        };
        if was_flushed || self.is_free(dir)? || !is_unowned()? {
            return Ok(());
        }
        tracing::warn!(dir = %dir.display(), "a directory does not identify its partition, and was never flushed");
        Ok(self.orphans.move_aside(dir, now_ms)?)
    }

    /// Whether there is no directory.
    fn is_free(&self, dir: &Path) -> Result<bool, DiskError> {
        match self.disk().list(dir) {
            Err(error) if error.is_not_found() => Ok(true),
            listed => Ok(listed?.is_empty()),
        }
    }

    fn claim(&self, topic: &Topic, id: TopicPartition) -> Result<(), DiskError> {
        self.case_guard.as_ref().map_or(Ok(()), |guard| guard.claim(&topic.name, id))
    }

    fn release(&self, id: TopicPartition) {
        if let Some(guard) = &self.case_guard {
            guard.release(id);
        }
    }

    fn disk(&self) -> &Disk {
        self.files.disk()
    }

    fn dir(&self, topic: &Topic, partition: u32) -> PathBuf {
        self.topics_dir.join(&*topic.name).join(partition.to_string())
    }

    /// Removes the topic's directory with its last partition. Before that it is not empty.
    fn remove_topic_dir(&self, partition_dir: &Path) {
        if let Some(topic_dir) = partition_dir.parent()
            && self.disk().remove_dir(topic_dir).is_ok()
        {
            tracing::debug!(dir = %topic_dir.display(), "removed");
        }
    }
}

/// Flushes recovered records that were not durable before a crash. Consumers may have read them, so
/// the high watermark must cover them when the log is served again; otherwise such a consumer would
/// be told that its offset is out of range.
fn flush_recovered(log: &mut Log) {
    while let Some(job) = log.flush_job() {
        match job.run() {
            Ok(done) => log.finish_flush(done),
            Err(error) => {
                // The log opens anyway. Its shard flushes again, and handles the failure.
                tracing::warn!(dir = %log.dir().display(), %error, "cannot flush a recovered log");
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests;
