//! Reports of lost records that outlive the replica that has lost them.
//!
//! A replica stops being `incomplete` when it is in sync with others. That proves nothing if the others
//! are copies of it, as after a move of a partition's only replica. Such a move must not wait, because a
//! drain or the growth of an internal topic depends on it. So the report goes to an empty file in
//! `damaged/` first, and only an operator ends it, by deleting that file.
//!
//! [Unconfirmed transactions](super::unconfirmed) have such a file too, which also ends when they do.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemark_controller::Partition;
use tidemark_protocol::{BrokerId, TopicId, TopicPartition};
use tidemark_storage::{DataDir, Disk as _, DiskError};

use super::orphans::DAMAGED_DIR;
use crate::disk::Disk;

/// What a partition may have lost.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Loss {
    Records,
    Markers,
}

/// The reports of one broker about one kind of loss. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct LossReports {
    /// `None` in a registry without a data directory, which stores nothing.
    files: Option<Files>,
    /// Whether each is stored.
    reports: Arc<Mutex<BTreeMap<TopicPartition, bool>>>,
}

#[derive(Clone, Debug)]
struct Files {
    disk: Disk,
    root: PathBuf,
    loss: Loss,
}

/// Whether all other replicas of a partition are new, and copy the one on `broker`.
pub(crate) fn is_only_source(partition: &Partition, broker: BrokerId) -> bool {
    let is_new = |id: &BrokerId| partition.adding.contains(id);
    !partition.adding.is_empty()
        && partition.isr == [broker]
        && partition.replicas.iter().all(|id| *id == broker || is_new(id))
}

impl Loss {
    /// The file of a report, below the data directory.
    pub(crate) fn file_of(self, id: TopicPartition) -> String {
        format!("{DAMAGED_DIR}/{}-{}{}", id.topic_id, id.partition, self.suffix())
    }

    fn partition_of(self, name: &str) -> Option<TopicPartition> {
        let (topic_id, partition) = name.strip_suffix(self.suffix())?.rsplit_once('-')?;
        let topic_id = TopicId(uuid::Uuid::try_parse(topic_id).ok()?.into_bytes());
        Some(TopicPartition { topic_id, partition: partition.parse().ok()? })
    }

    fn suffix(self) -> &'static str {
        match self {
            Self::Records => ".incomplete",
            Self::Markers => ".transactions",
        }
    }
}

impl LossReports {
    /// Finds the reports of earlier processes.
    pub(crate) fn load(data_dir: &DataDir<Disk>, loss: Loss) -> Result<Self, DiskError> {
        let files = Files { disk: data_dir.disk().clone(), root: data_dir.root().to_owned(), loss };
        let entries = match files.disk.list(&files.root.join(DAMAGED_DIR)) {
            Err(error) if error.is_not_found() => Vec::new(),
            listed => listed?,
        };
        let stored = entries.iter().filter_map(|it| Some((loss.partition_of(&it.name)?, true)));
        Ok(Self { reports: Arc::new(Mutex::new(stored.collect())), files: Some(files) })
    }

    pub(crate) fn partitions(&self) -> Vec<TopicPartition> {
        self.lock().keys().copied().collect()
    }

    pub(crate) fn contains(&self, id: TopicPartition) -> bool {
        self.lock().contains_key(&id)
    }

    /// Blocks on the disk. If that refuses the file, [`Self::refresh`] tries again.
    pub(crate) fn add(&self, id: TopicPartition) {
        let stored = self.files.as_ref().map_or(Ok(()), |files| files.store(id));
        if let Err(error) = &stored {
            tracing::error!(%error, "cannot store the report of an incomplete log yet");
        }
        self.lock().insert(id, stored.is_ok());
    }

    /// Ends a report, unless the disk refuses that. Blocks on the disk.
    pub(crate) fn remove(&self, id: TopicPartition) {
        if self.contains(id) && self.files.as_ref().is_none_or(|files| files.delete(id).is_ok()) {
            self.lock().remove(&id);
        }
    }

    /// Ends the reports whose files an operator has deleted. Blocks on the disk.
    pub(crate) fn refresh(&self) {
        let Some(files) = &self.files else { return };
        let reports = self.lock().clone();
        for (id, is_stored) in reports {
            if !is_stored {
                let is_stored = files.store(id).is_ok();
                // Also if it has just ended, so that its file is deleted again.
                self.lock().insert(id, is_stored);
            } else if files.disk.exists(&files.path(id)).is_ok_and(|exists| !exists) {
                self.lock().remove(&id);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, bool>> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Files {
    fn path(&self, id: TopicPartition) -> PathBuf {
        self.root.join(self.loss.file_of(id))
    }

    fn delete(&self, id: TopicPartition) -> Result<(), DiskError> {
        match self.disk.unlink(&self.path(id)) {
            Err(error) if error.is_not_found() => Ok(()),
            unlinked => unlinked.and_then(|()| self.disk.sync_dir(&self.root.join(DAMAGED_DIR))),
        }
    }

    fn store(&self, id: TopicPartition) -> Result<(), DiskError> {
        let unless_exists = |created| match created {
            Err(DiskError::Exists { .. }) => Ok(()),
            other => other,
        };
        let path = self.path(id);
        let dirs: Vec<&Path> = path.ancestors().skip(1).take(2).collect();
        unless_exists(self.disk.create_dir(dirs[0]))?;
        unless_exists(self.disk.create(&path, 0, 0).map(drop))?;
        dirs.into_iter().try_for_each(|dir| self.disk.sync_dir(dir))
    }
}
