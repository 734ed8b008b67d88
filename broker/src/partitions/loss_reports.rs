//! Reports of lost records that outlive the replica that has lost them.
//!
//! A replica stops being `incomplete` when it is in sync with others. That proves nothing if the others
//! are copies of it, as after a move of a partition's only replica. Such a move must not wait, because a
//! drain or the growth of an internal topic depends on it. So the report goes to an empty file in
//! `damaged/` first, and only an operator ends it, by deleting that file.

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

const SUFFIX: &str = ".incomplete";

/// The reports of one broker. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct LossReports(Arc<Mutex<BTreeMap<TopicPartition, Report>>>);

#[derive(Clone, Debug)]
struct Report {
    disk: Disk,
    path: PathBuf,
    is_stored: bool,
}

/// Whether all other replicas of a partition are new, and copy the one on `broker`.
pub(crate) fn is_only_source(partition: &Partition, broker: BrokerId) -> bool {
    let is_new = |id: &BrokerId| partition.adding.contains(id);
    !partition.adding.is_empty()
        && partition.isr == [broker]
        && partition.replicas.iter().all(|id| *id == broker || is_new(id))
}

/// The file of a report, below the data directory.
pub(crate) fn file_of(id: TopicPartition) -> String {
    format!("{DAMAGED_DIR}/{}-{}{SUFFIX}", id.topic_id, id.partition)
}

fn partition_of(name: &str) -> Option<TopicPartition> {
    let (topic_id, partition) = name.strip_suffix(SUFFIX)?.rsplit_once('-')?;
    let topic_id = TopicId(uuid::Uuid::try_parse(topic_id).ok()?.into_bytes());
    Some(TopicPartition { topic_id, partition: partition.parse().ok()? })
}

impl LossReports {
    /// Finds the reports of earlier processes.
    pub(crate) fn load(data_dir: &DataDir<Disk>) -> Result<Self, DiskError> {
        let entries = match data_dir.disk().list(&data_dir.root().join(DAMAGED_DIR)) {
            Err(error) if error.is_not_found() => Vec::new(),
            listed => listed?,
        };
        let ids = entries.iter().filter_map(|entry| partition_of(&entry.name));
        let stored = |id| (id, Report { is_stored: true, ..Report::new(data_dir, id) });
        Ok(Self(Arc::new(Mutex::new(ids.map(stored).collect()))))
    }

    pub(crate) fn partitions(&self) -> Vec<TopicPartition> {
        self.lock().keys().copied().collect()
    }

    /// Blocks on the disk. If that refuses the file, [`Self::refresh`] tries again.
    pub(crate) fn add(&self, data_dir: &DataDir<Disk>, id: TopicPartition) {
        let mut report = Report::new(data_dir, id);
        match report.store() {
            Ok(()) => report.is_stored = true,
            Err(error) => {
                tracing::error!(%error, "cannot store the report of an incomplete log yet");
            }
        }
        self.lock().insert(id, report);
    }

    /// Ends the reports whose files an operator has deleted. Blocks on the disk.
    pub(crate) fn refresh(&self) {
        let reports = self.lock().clone();
        for (id, report) in reports {
            if !report.is_stored {
                let is_stored = report.store().is_ok();
                self.lock().insert(id, Report { is_stored, ..report });
            } else if report.disk.exists(&report.path).is_ok_and(|exists| !exists) {
                self.lock().remove(&id);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, Report>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Report {
    fn new(data_dir: &DataDir<Disk>, id: TopicPartition) -> Self {
        let path = data_dir.root().join(file_of(id));
        Self { disk: data_dir.disk().clone(), path, is_stored: false }
    }

    fn store(&self) -> Result<(), DiskError> {
        let unless_exists = |created| match created {
            Err(DiskError::Exists { .. }) => Ok(()),
            other => other,
        };
        let dirs: Vec<&Path> = self.path.ancestors().skip(1).take(2).collect();
        unless_exists(self.disk.create_dir(dirs[0]))?;
        unless_exists(self.disk.create(&self.path, 0, 0).map(drop))?;
        dirs.into_iter().try_for_each(|dir| self.disk.sync_dir(dir))
    }
}
