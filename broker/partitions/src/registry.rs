//! The registry of this broker's partitions, and of logs that are not open.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock},
};

use foldhash::HashMap;
use tidemark_protocol::TopicPartition;
use tidemark_runtime::disk::Disk;
use tidemark_storage::{Checkpoint, DataDir, DiskError};

use crate::{
    loss_reports::{Loss, LossReports},
    view::PartitionView,
};

/// All partitions of this broker. A lookup takes a read lock for a few nanoseconds.
#[derive(Debug, Default)]
pub struct PartitionRegistry {
    views: RwLock<HashMap<TopicPartition, Arc<PartitionView>>>,
    /// Logs that are not open, with their checkpoints. A log that cannot be opened must not lose
    /// its checkpoint.
    not_open: Mutex<BTreeMap<TopicPartition, NotOpen>>,
    pub loss_reports: LossReports,
    pub transaction_reports: LossReports,
}

/// A log of the last process that the metadata does not name yet, or a log that could not be
/// opened.
#[derive(Debug, Default)]
struct NotOpen {
    known: Option<Checkpoint>,
    /// Why it could not be opened.
    failure: Option<String>,
}

impl PartitionRegistry {
    /// An empty registry with the loss reports and the checkpoints of the last process. The metadata at
    /// hand may be too old to name those logs.
    pub fn load(
        data_dir: &DataDir<Disk>,
        known: BTreeMap<TopicPartition, Checkpoint>,
    ) -> Result<Self, DiskError> {
        let log = |known| NotOpen { known: Some(known), failure: None };
        let not_open = known.into_iter().map(|(id, known)| (id, log(known))).collect();
        Ok(Self {
            views: RwLock::default(),
            not_open: Mutex::new(not_open),
            loss_reports: LossReports::load(data_dir, Loss::Records)?,
            transaction_reports: LossReports::load(data_dir, Loss::Markers)?,
        })
    }

    pub fn get(&self, id: TopicPartition) -> Option<Arc<PartitionView>> {
        self.views.read().unwrap_or_else(PoisonError::into_inner).get(&id).cloned()
    }

    /// The partition, if this broker leads it.
    pub fn led(&self, id: TopicPartition) -> Option<Arc<PartitionView>> {
        self.get(id).filter(|view| view.leader_epoch(None).is_ok())
    }

    pub fn insert(&self, view: Arc<PartitionView>) {
        self.views.write().unwrap_or_else(PoisonError::into_inner).insert(view.id, view);
    }

    pub fn remove(&self, id: TopicPartition) -> Option<Arc<PartitionView>> {
        self.views.write().unwrap_or_else(PoisonError::into_inner).remove(&id)
    }

    /// The logs with read errors that have yet to be examined, in order.
    pub fn with_failed_reads(&self) -> Vec<Arc<PartitionView>> {
        let views = self.views.read().unwrap_or_else(PoisonError::into_inner);
        let mut found: Vec<_> =
            views.values().filter(|it| it.reader.has_failed_reads()).cloned().collect();
        found.sort_unstable_by_key(|view| view.id);
        found
    }

    pub fn count(&self) -> usize {
        self.views.read().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Forgets the checkpoints of logs that were not found. Call it when the metadata is newer than
    /// all that the last process knew, and every log that it names was looked for.
    pub fn end_expecting(&self) {
        lock(&self.not_open).retain(|_, log| log.failure.is_some());
    }

    /// The checkpoint of a log that is about to be opened.
    pub fn checkpoint_of(&self, id: TopicPartition) -> Option<Checkpoint> {
        lock(&self.not_open).get(&id).and_then(|log| log.known.clone())
    }

    /// Records that a log could not be opened. Returns whether that is new.
    pub fn add_unopened(&self, id: TopicPartition, failure: String) -> bool {
        lock(&self.not_open).entry(id).or_default().failure.replace(failure).is_none()
    }

    /// Removes a log that is open now or was deleted. Returns whether it could not be opened
    /// before.
    pub fn remove_unopened(&self, id: TopicPartition) -> bool {
        lock(&self.not_open).remove(&id).is_some_and(|log| log.failure.is_some())
    }

    pub fn is_unopened(&self, id: TopicPartition) -> bool {
        lock(&self.not_open).get(&id).is_some_and(|log| log.failure.is_some())
    }

    /// Partitions whose logs could not be opened.
    pub fn unopened(&self) -> Vec<TopicPartition> {
        let not_open = lock(&self.not_open);
        not_open.iter().filter(|(_, log)| log.failure.is_some()).map(|(id, _)| *id).collect()
    }

    /// The same, with the reasons.
    pub fn open_failures(&self) -> Vec<(TopicPartition, String)> {
        let not_open = lock(&self.not_open);
        not_open.iter().filter_map(|(id, log)| Some((*id, log.failure.clone()?))).collect()
    }

    /// Whether this process has found any damage, even if it is repaired, or could not open a log.
    pub fn has_found_damage(&self) -> bool {
        let was_damaged = |view: &Arc<PartitionView>| view.reader.damage_cause().is_some();
        self.are_damaged() || self.all().iter().any(was_damaged) || !self.unopened().is_empty()
    }

    /// Number of logs that are not open, or may exist.
    pub fn not_open(&self) -> usize {
        lock(&self.not_open).len()
    }

    /// The checkpoints of logs that are not open. Take them before those of open logs: a log may be
    /// opened in between, and then its newer checkpoint counts.
    pub fn not_open_checkpoints(&self) -> BTreeMap<TopicPartition, Checkpoint> {
        let not_open = lock(&self.not_open);
        not_open.iter().filter_map(|(id, log)| Some((*id, log.known.clone()?))).collect()
    }

    /// Whether an open log is known to be damaged.
    pub fn are_damaged(&self) -> bool {
        let views = self.views.read().unwrap_or_else(PoisonError::into_inner);
        views.values().any(|view| view.reader.damaged_from().is_some())
    }

    /// All partitions at this moment, in no order.
    pub fn all(&self) -> Vec<Arc<PartitionView>> {
        self.views.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
