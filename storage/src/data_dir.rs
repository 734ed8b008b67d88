//! A data directory: its lock, its identity, and the checkpoints of its logs.
//!
//! ```text
//! LOCK          locked by the process that uses the directory
//! LOCK.holder   describes that process
//! format        format version, cluster, node, and the id of the directory
//! format.copy   a copy, from which `format` is restored
//! checkpoint    one entry for each log
//! clean         marks a clean shutdown; deleted at the next start, before anything is loaded
//! controller    the node has been a controller with this directory, so `metadata/` must exist
//! enforced      internode connections require TLS; maintained by the broker
//! journal-state, journal/   the write-ahead journal, while a process runs or after it has crashed
//! needs-replay  marks that the journal exists
//! metadata/     the controller's log
//! topics/<topic name>/<partition>/
//! ```
//!
//! A directory that is locked, has a newer format, or belongs to another node is rejected and left
//! unchanged. This module opens no logs.

mod identity;
mod journaling;
mod preview;
mod stopped;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{BrokerEpoch, BrokerId, TopicPartition};

use self::journaling::JournalPhase;
pub use self::preview::DataDirPreview;
pub use self::stopped::{StoppedDataDir, StoppedLog, StoredTopic};
pub use crate::state_file::DIRECTORY_VERSION_MAX;
use crate::{
    checkpoint::Checkpoint,
    disk::{Disk, DiskError, Space},
    error::OpenError,
    journal::Replayed,
    state_file::{self, Kind},
};

const LOCK_FILE: &str = "LOCK";
const HOLDER_FILE: &str = "LOCK.holder";
const FORMAT_FILE: &str = "format";
const CHECKPOINT_FILE: &str = "checkpoint";
const CLEAN_FILE: &str = "clean";
const CONTROLLER_FILE: &str = "controller";
const TOPICS_DIR: &str = "topics";
const METADATA_DIR: &str = "metadata";
/// The files that a new data directory may already have: those of an interrupted first start, and
/// what a file system has in its root.
const UNUSED_DIR_ENTRIES: &[&str] =
    &[LOCK_FILE, HOLDER_FILE, "LOCK.holder.tmp", FORMAT_FILE, "format.tmp", "lost+found"];

const SMALL_FILE_BYTES_MAX: usize = 64 << 10;
const CHECKPOINT_BYTES_MAX: usize = 1 << 30;

/// Refuses a directory with files of other programs: deleting topics there could delete them.
fn refuse_foreign<D: Disk>(disk: &D, root: &Path) -> Result<(), OpenError> {
    let entries = disk.list(root)?;
    let is_ours = |name: &str| [FORMAT_FILE, TOPICS_DIR].contains(&name);
    if entries.iter().any(|entry| is_ours(&entry.name)) {
        return Ok(());
    }
    match entries.into_iter().find(|entry| !UNUSED_DIR_ENTRIES.contains(&entry.name.as_str())) {
        Some(entry) => Err(OpenError::NotEmpty { path: root.to_owned(), found: entry.name }),
        None => Ok(()),
    }
}

/// Locks the directory, or says who holds the lock.
fn take_lock<D: Disk>(disk: &D, root: &Path) -> Result<D::Lock, OpenError> {
    match disk.lock(&root.join(LOCK_FILE)) {
        Err(DiskError::Locked { .. }) => {
            let holder = disk.read_file(&root.join(HOLDER_FILE), SMALL_FILE_BYTES_MAX);
            let holder = holder.ok().flatten().unwrap_or_default();
            let holder = String::from_utf8_lossy(&holder).trim().to_owned();
            Err(OpenError::Locked { path: root.to_owned(), holder })
        }
        other => Ok(other?),
    }
}

/// The cluster and node that a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_field_names, reason = "they are all ids, of different things")]
pub struct DataDirIdentity {
    pub cluster_id: String,
    pub node_id: BrokerId,
    /// Unique for each directory. A directory that replaces an earlier one at the same path has
    /// another id.
    pub directory_id: [u8; 16],
}

/// The marker of a clean shutdown: the process that wrote the checkpoint file had closed all its
/// logs.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CleanMarker {
    /// The CRC of the checkpoint file that belongs to this marker.
    checkpoint_crc: u32,
    /// The broker epoch with which the process was registered.
    #[serde(default)]
    broker_epoch: Option<BrokerEpoch>,
    /// Exclusive end of the metadata log that the process had applied. Metadata up to there has all
    /// its partitions.
    #[serde(default)]
    metadata_index: u64,
}

/// The checkpoints of all logs when a data directory is opened.
#[derive(Debug, Default)]
pub struct Checkpoints {
    by_log: BTreeMap<TopicPartition, Checkpoint>,
    clean: bool,
    clean_epoch: Option<BrokerEpoch>,
    metadata_index: u64,
    replayed: Replayed,
    is_lost: bool,
}

impl Checkpoints {
    /// Whether the checkpoint file was corrupt, outdated, or missing although there were logs.
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// What the replay of the journal did before the checkpoints were loaded.
    pub fn replayed(&self) -> &Replayed {
        &self.replayed
    }

    /// The checkpoint of each log, for [`crate::Log::open`].
    pub fn take_logs(&mut self) -> BTreeMap<TopicPartition, Checkpoint> {
        std::mem::take(&mut self.by_log)
    }

    /// Whether the last process shut down cleanly. If so, no log is scanned.
    pub fn is_clean(&self) -> bool {
        self.clean
    }

    /// The broker epoch of the last process, if it was registered and shut down cleanly.
    pub fn clean_epoch(&self) -> Option<BrokerEpoch> {
        self.clean_epoch
    }

    /// Exclusive end of the metadata log that the last process had applied, if it shut down
    /// cleanly; otherwise 0. Only metadata up to there is certain to have the partitions of all
    /// closed logs.
    pub fn metadata_index(&self) -> u64 {
        self.metadata_index
    }

    pub fn len(&self) -> usize {
        self.by_log.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_log.is_empty()
    }
}

/// A data directory in use by this process. It is unlocked when this is dropped.
#[derive(Debug)]
pub struct DataDir<D: Disk> {
    disk: D,
    root: PathBuf,
    identity: DataDirIdentity,
    checkpoint_file: Mutex<CheckpointFile>,
    /// Held while the format file is read and replaced.
    format_file: Mutex<()>,
    journal_phase: Mutex<JournalPhase>,
    _lock: D::Lock,
}

/// The state of the checkpoint file. It is locked during writes.
#[derive(Debug, Default)]
struct CheckpointFile {
    /// Logs that were forgotten since [`DataDir::begin_checkpoints`]. The checkpoints that are
    /// written next may still have them.
    forgotten: BTreeSet<TopicPartition>,
    /// Deleted logs that the file may still list, because the disk has refused to replace it.
    stale: BTreeSet<TopicPartition>,
    /// The content of the file is certain to survive a power loss. Not known at the start: the last
    /// process may have stopped during a write.
    is_durable: bool,
}

/// A data directory that this process has locked but not opened yet.
#[derive(Debug)]
pub struct LockedDataDir<D: Disk> {
    disk: D,
    root: PathBuf,
    lock: D::Lock,
}

impl<D: Disk> LockedDataDir<D> {
    /// Locks the directory, and creates it if necessary. `holder` describes this process, for
    /// example by its process id, in the error that another process gets.
    pub fn lock(disk: D, root: &Path, holder: &str) -> Result<Self, OpenError> {
        match disk.create_dir(root) {
            Ok(()) | Err(DiskError::Exists { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        refuse_foreign(&disk, root)?;
        let lock = take_lock(&disk, root)?;
        // This file is only informative: a full disk must not keep a broker from starting.
        if let Err(error) = disk.write_file(&root.join(HOLDER_FILE), holder.as_bytes()) {
            tracing::warn!(%error, "cannot write the holder of the lock");
        }
        let locked = Self { disk, root: root.to_owned(), lock };
        locked.restore_format()?;
        Ok(locked)
    }

    /// Where the controller's log is.
    pub fn metadata_dir(&self) -> PathBuf {
        self.root.join(METADATA_DIR)
    }

    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// The identity of the directory. `None` if it was never used.
    pub fn identity(&self) -> Result<Option<DataDirIdentity>, OpenError> {
        let path = self.root.join(FORMAT_FILE);
        let found = state_file::read(&self.disk, &path, Kind::Format, SMALL_FILE_BYTES_MAX)?;
        if found.is_none() && self.disk.exists(&self.root.join(TOPICS_DIR))? {
            let reason = "the file is missing, but the directory has data".to_owned();
            return Err(OpenError::Damaged { path, reason });
        }
        Ok(found)
    }

    /// The identity of the directory. An unused directory gets `unused`, whose cluster id may be
    /// empty if the cluster is not known yet: [`Self::open`] sets it later.
    pub fn claim(&self, unused: DataDirIdentity) -> Result<DataDirIdentity, OpenError> {
        match self.identity()? {
            None => {
                self.write_identity(&unused)?;
                Ok(unused)
            }
            Some(found) if found.node_id == unused.node_id => {
                if !self.disk.exists(&self.root.join(TOPICS_DIR))? {
                    // The first start may have ended before the identity was durable, and no other
                    // file may outlive it in a power loss.
                    self.disk.sync_dir(&self.root)?;
                }
                Ok(found)
            }
            Some(found) => Err(OpenError::Foreign {
                path: self.root.clone(),
                found: describe(&found),
                expected: format!("node {}", unused.node_id),
            }),
        }
    }

    /// Whether [`Self::mark_controller`] was called for this directory.
    pub fn was_controller(&self) -> Result<bool, DiskError> {
        self.disk.exists(&self.root.join(CONTROLLER_FILE))
    }

    /// Marks that this directory has a controller's log from now on. If the log is missing later,
    /// it was lost.
    pub fn mark_controller(&self, identity: &DataDirIdentity) -> Result<(), DiskError> {
        let path = self.root.join(CONTROLLER_FILE);
        if self.marked_directory_id() == Some(identity.directory_id) {
            return Ok(());
        }
        state_file::write(&self.disk, &path, Kind::Controller, &identity.directory_id)
    }

    fn write_identity(&self, identity: &DataDirIdentity) -> Result<(), OpenError> {
        let path = self.root.join(FORMAT_FILE);
        state_file::write(&self.disk, &path, Kind::Format, identity)?;
        Ok(self.sync_own_name()?)
    }

    fn sync_own_name(&self) -> Result<(), DiskError> {
        let above = self.root.parent().filter(|above| *above != Path::new(""));
        above.map_or(Ok(()), |above| self.disk.sync_dir(above))
    }

    /// Opens the directory, which must have this identity. An unused directory gets it.
    pub fn open(self, identity: DataDirIdentity) -> Result<DataDir<D>, OpenError> {
        match self.identity()? {
            None => self.write_identity(&identity)?,
            Some(found) if found == identity => {}
            Some(found)
                if found == (DataDirIdentity { cluster_id: String::new(), ..identity.clone() }) =>
            {
                self.write_identity(&identity)?;
            }
            Some(found) => {
                return Err(OpenError::Foreign {
                    path: self.root,
                    found: describe(&found),
                    expected: describe(&identity),
                });
            }
        }
        let topics = self.root.join(TOPICS_DIR);
        if !self.disk.exists(&topics)? {
            // The first start may have been killed after it wrote the identity.
            self.sync_own_name()?;
            self.disk.create_dir(&topics)?;
            self.disk.sync_dir(&self.root)?;
        }
        let Self { disk, root, lock } = self;
        Ok(DataDir {
            disk,
            root,
            identity,
            checkpoint_file: Mutex::default(),
            format_file: Mutex::default(),
            journal_phase: Mutex::default(),
            _lock: lock,
        })
    }
}

fn describe(identity: &DataDirIdentity) -> String {
    let directory = uuid::Uuid::from_bytes(identity.directory_id);
    let DataDirIdentity { cluster_id, node_id, .. } = identity;
    format!("node {node_id} of cluster {cluster_id} (directory {directory})")
}

impl<D: Disk> DataDir<D> {
    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn disk(&self) -> &D {
        &self.disk
    }

    pub fn identity(&self) -> &DataDirIdentity {
        &self.identity
    }

    /// Raises the format version of the directory, so that programs which read only lower versions
    /// refuse it. Durable when it returns `Ok`. It never lowers the version.
    pub fn raise_version(&self, version: u16) -> Result<(), DiskError> {
        assert!(version <= DIRECTORY_VERSION_MAX, "this program could not open version {version}");
        let _alone = self.format_file.lock().unwrap_or_else(PoisonError::into_inner);
        let path = self.root.join(FORMAT_FILE);
        let stored = self.disk.read_file(&path, SMALL_FILE_BYTES_MAX)?;
        if stored.as_deref().and_then(state_file::version_of) >= Some(version) {
            return Ok(());
        }
        self.disk.write_file(&path, &state_file::encode_as(Kind::Format, version, &self.identity))
    }

    /// The directory of a partition's log. `topic` must be a valid topic name, which is also a
    /// valid file name.
    pub fn log_dir(&self, topic: &str, partition: u32) -> PathBuf {
        self.root.join(TOPICS_DIR).join(topic).join(partition.to_string())
    }

    /// The directory that has one directory for each topic.
    pub fn topics_dir(&self) -> PathBuf {
        self.root.join(TOPICS_DIR)
    }

    /// The directory of the controller's log.
    pub fn metadata_dir(&self) -> PathBuf {
        self.root.join(METADATA_DIR)
    }

    /// Size and free space of the file system.
    pub fn space(&self) -> Result<Space, DiskError> {
        self.disk.space(&self.root)
    }

    /// Whether the marker of a clean shutdown exists, which it does only until the recovery.
    pub(crate) fn is_marked_clean(&self) -> Result<bool, DiskError> {
        self.disk.exists(&self.root.join(CLEAN_FILE))
    }

    fn unmark_clean(&self) -> Result<(), DiskError> {
        if self.is_marked_clean()? {
            self.disk.unlink(&self.root.join(CLEAN_FILE))?;
            self.disk.sync_dir(&self.root)?;
        }
        Ok(())
    }

    fn read_checkpoints(&self) -> Result<Checkpoints, OpenError> {
        let clean_path = self.root.join(CLEAN_FILE);
        let marker: Option<CleanMarker> = state_file::read_cache(
            &self.disk,
            &clean_path,
            Kind::CleanMarker,
            SMALL_FILE_BYTES_MAX,
        );
        let path = self.root.join(CHECKPOINT_FILE);
        let lost = |fault: &dyn std::fmt::Display| {
            tracing::error!(path = %path.display(), %fault, "the checkpoint is lost; reading all logs instead");
            Ok(Checkpoints { is_lost: true, ..Checkpoints::default() })
        };
        let bytes = match self.disk.read_file(&path, CHECKPOINT_BYTES_MAX) {
            Err(error) if error.is_unreadable() => return lost(&error),
            read => read?,
        };
        let Some(bytes) = bytes else {
            if marker.is_some()
                || self.disk.list(&self.topics_dir()).is_ok_and(|topics| !topics.is_empty())
            {
                return lost(&"it is missing");
            }
            // The file is older than every log, so that its absence shows a loss.
            return match self.write_checkpoints(&[]) {
                Err(error) if !error.is_full() => Err(error.into()),
                _ => Ok(Checkpoints::default()),
            };
        };
        let entries: Vec<(TopicPartition, Checkpoint)> =
            match state_file::decode(Kind::Checkpoint, &bytes) {
                Ok(entries) => entries,
                Err(error) => return lost(&error),
            };
        let crc = crc32fast::hash(&bytes);
        // Its entries still hold, but the logs may have been durable beyond them.
        let is_lost = marker.as_ref().is_some_and(|marker| marker.checkpoint_crc != crc);
        if is_lost {
            tracing::error!(path = %path.display(), "the checkpoint is not that of the last shutdown");
        }
        let marker = marker.filter(|_| !is_lost);
        let clean = marker.is_some();
        let by_log =
            entries.into_iter().map(|(log, checkpoint)| (log, Checkpoint { clean, ..checkpoint }));
        let clean_epoch = marker.as_ref().and_then(|marker| marker.broker_epoch);
        let metadata_index = marker.map_or(0, |marker| marker.metadata_index);
        let (by_log, replayed) = (by_log.collect(), Replayed::default());
        Ok(Checkpoints { by_log, clean, clean_epoch, metadata_index, replayed, is_lost })
    }

    /// Must be called before the first [`crate::Log::checkpoint`] of those that are passed to the
    /// next [`Self::write_checkpoints`].
    pub fn begin_checkpoints(&self) {
        self.checkpoint_file().forgotten.clear();
    }

    /// Replaces the checkpoint file by one with exactly these logs, except for those that were
    /// forgotten since [`Self::begin_checkpoints`]. A log without a checkpoint is read as a whole
    /// when it is opened next.
    pub fn write_checkpoints(
        &self,
        logs: &[(TopicPartition, Checkpoint)],
    ) -> Result<(), DiskError> {
        let mut file = self.checkpoint_file();
        let is_kept = |log: &&(TopicPartition, Checkpoint)| !file.forgotten.contains(&log.0);
        let kept: Vec<_> = logs.iter().filter(is_kept).collect();
        self.replace_checkpoints(&mut file, &state_file::encode(Kind::Checkpoint, &kept))?;
        file.stale.clear();
        Ok(())
    }

    /// Removes logs from the checkpoint file, durably. Must be called before their directories are
    /// deleted. Otherwise the checkpoint could be applied to a later log in the same directory,
    /// which would then count as damaged.
    pub fn forget_checkpoints(&self, logs: &[TopicPartition]) -> Result<(), DiskError> {
        let mut file = self.checkpoint_file();
        file.forgotten.extend(logs);
        file.stale.extend(logs);
        self.remove_forgotten(&mut file)?;
        for log in logs {
            file.stale.remove(log);
        }
        Ok(())
    }

    /// Repeats [`Self::forget_checkpoints`] if that has failed for this partition. It must succeed before the
    /// partition gets a new log.
    pub fn finish_forgetting(&self, log: TopicPartition) -> Result<(), DiskError> {
        let is_stale = self.checkpoint_file().stale.contains(&log);
        if is_stale { self.forget_checkpoints(&[log]) } else { Ok(()) }
    }

    fn remove_forgotten(&self, file: &mut CheckpointFile) -> Result<(), DiskError> {
        let path = self.root.join(CHECKPOINT_FILE);
        let stored: Option<Vec<(TopicPartition, Checkpoint)>> =
            state_file::read_cache(&self.disk, &path, Kind::Checkpoint, CHECKPOINT_BYTES_MAX);
        let Some(mut kept) = stored else {
            // An empty list would hide the loss, and an unreadable file may still have these logs.
            return match self.disk.unlink(&path) {
                Err(error) if !error.is_not_found() => Err(error),
                _ => self.disk.sync_dir(&self.root),
            };
        };
        let before = kept.len();
        kept.retain(|(log, _)| !file.forgotten.contains(log));
        if kept.len() == before && file.is_durable {
            return Ok(());
        }
        self.replace_checkpoints(file, &state_file::encode(Kind::Checkpoint, &kept))
    }

    fn replace_checkpoints(
        &self,
        file: &mut CheckpointFile,
        bytes: &[u8],
    ) -> Result<(), DiskError> {
        file.is_durable = false;
        self.disk.write_file(&self.root.join(CHECKPOINT_FILE), bytes)?;
        file.is_durable = true;
        Ok(())
    }

    fn checkpoint_file(&self) -> MutexGuard<'_, CheckpointFile> {
        // After a panic at most too many logs are in `forgotten`, which is safe.
        self.checkpoint_file.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the checkpoints and the marker of a clean shutdown. Must be the last step of a
    /// process, after it has closed all logs.
    ///
    /// `broker_epoch` is the epoch with which the process was registered, and `metadata_index` the
    /// exclusive end of the metadata log that it had applied.
    pub fn close(
        self,
        logs: &[(TopicPartition, Checkpoint)],
        broker_epoch: Option<BrokerEpoch>,
        metadata_index: u64,
    ) -> Result<(), DiskError> {
        let bytes = state_file::encode(Kind::Checkpoint, &logs);
        self.disk.write_file(&self.root.join(CHECKPOINT_FILE), &bytes)?;
        let checkpoint_crc = crc32fast::hash(&bytes);
        let marker = CleanMarker { checkpoint_crc, broker_epoch, metadata_index };
        let path = self.root.join(CLEAN_FILE);
        state_file::write(&self.disk, &path, Kind::CleanMarker, &marker)
    }
}

#[cfg(test)]
mod tests;
