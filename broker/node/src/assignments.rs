//! Decides from the committed metadata which logs this broker opens, assigns and deletes.
//!
//! [`Assignments`] is a state machine without tasks, timers, clocks or channels. It diffs the last
//! applied image against the newest, so a burst of changes costs one comparison. [`logs`] executes
//! its decisions; `task.rs` drives both.

mod logs;
mod moved_off;
pub(crate) mod roles;
mod task;

use std::sync::Arc;

use tidemark_controller::{
    Image, IncarnationId, Tiering, Topic,
    plan::{self, LocalPartition},
};
use tidemark_partitions::{
    loss_reports::is_only_source, registry::PartitionRegistry, shard::Assigned, view::PartitionView,
};
use tidemark_protocol::{BrokerId, LeaderEpoch, TopicPartition};
use tidemark_replication::Assignment;

pub use self::task::AssignmentsTask;

/// How often to try again to open the logs that could not be opened.
const RETRY_INTERVAL_MS: u64 = 5_000;

/// What this broker holds, as far as it has followed the metadata.
#[derive(Debug)]
pub(crate) struct Assignments {
    broker_id: BrokerId,
    /// Of this run of the broker.
    incarnation: IncarnationId,
    /// The partitions here are as this image says, except for those whose logs could not be opened.
    followed: Image,
    retry_at_ms: Option<u64>,
}

/// What new metadata asks for, to be done in this order: a topic may have come back under its old
/// name, so that its former partitions have to go first.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) deleted_topics: Vec<Arc<Topic>>,
    /// Partitions that were deleted.
    pub delete: Vec<LocalPartition>,
    /// Partitions that only other brokers hold from now on.
    pub release: Vec<LocalPartition>,
    /// Partitions that are open, with their new roles and settings.
    pub(crate) assign: Vec<(Arc<PartitionView>, Box<Assigned>)>,
    pub open: Vec<Opening>,
    /// Incomplete logs among `assign` that are about to be copied.
    pub(crate) report_loss: Vec<TopicPartition>,
}

/// A log to be opened.
#[derive(Debug)]
pub(crate) struct Opening {
    pub(crate) placed: LocalPartition,
    /// `None`: a log from before this process, which has no role until the restart is in the
    /// metadata.
    pub assignment: Option<Assignment>,
    /// With the index of its metadata.
    pub tiering: (u64, Tiering),
    pub(crate) loss_epoch: Option<LeaderEpoch>,
    pub(crate) is_mirrored: bool,
    pub(crate) skipped_epochs: LeaderEpoch,
}

impl Opening {
    fn new(image: &Image, placed: LocalPartition) -> Self {
        let assignment = Some(roles::assignment(image, &placed.partition));
        let tiering = (image.metadata_index(), image.tiering(placed.id));
        let loss_epoch = image.loss_epoch(placed.id);
        let is_mirrored = image.mirrored(placed.id.topic_id).is_some();
        let skipped_epochs = image.skipped_epochs(placed.id);
        Self { placed, assignment, tiering, loss_epoch, is_mirrored, skipped_epochs }
    }
}

impl Assignments {
    pub(crate) fn new(broker_id: BrokerId, incarnation: IncarnationId) -> Self {
        Self { broker_id, incarnation, followed: Image::default(), retry_at_ms: None }
    }

    /// The logs of everything that was assigned to this broker before it started. They have no role
    /// yet.
    pub(crate) fn existing(&mut self, image: &Image) -> Vec<Opening> {
        let held = plan::difference(&self.followed, image, self.broker_id).open;
        self.followed = image.clone();
        let without_role = |placed| Opening { assignment: None, ..Opening::new(image, placed) };
        held.into_iter().map(without_role).collect()
    }

    /// What has changed since the image that was followed last. `None`: this one is not to be
    /// followed.
    ///
    /// Until this run of the broker is registered, the metadata speaks of the one before: what that
    /// one led, this one must not lead in the same epoch, since it may lack records that others
    /// have of it. And a node that fetches the metadata from the beginning again has older images
    /// for a while.
    pub(crate) fn follow(
        &mut self,
        image: &Image,
        partitions: &PartitionRegistry,
    ) -> Option<Changes> {
        if image.metadata_index() <= self.followed.metadata_index() || !self.is_registered(image) {
            return None;
        }
        let before = std::mem::replace(&mut self.followed, image.clone());
        let difference = plan::difference(&before, image, self.broker_id);
        let mut changes = Changes {
            deleted_topics: difference.deleted_topics,
            delete: difference.delete,
            release: difference.release,
            ..Changes::default()
        };
        for placed in difference.assign {
            match partitions.get(placed.id) {
                Some(view) => {
                    view.remote.set_tiering(image.metadata_index(), image.tiering(placed.id));
                    view.remote.set_skipped_epochs(image.skipped_epochs(placed.id));
                    view.candidacy.set_loss_epoch(image.loss_epoch(placed.id));
                    let is_only_source = is_only_source(&placed.partition, self.broker_id);
                    let is_mirrored = image.mirrored(placed.id.topic_id).is_some();
                    view.unconfirmed.set_mirrored(is_mirrored);
                    if view.reader.is_incomplete() && is_only_source {
                        changes.report_loss.push(placed.id);
                    }
                    let assignment = roles::assignment(image, &placed.partition);
                    let assigned = Assigned { config: placed.topic.config, assignment };
                    changes.assign.push((view, Box::new(assigned)));
                }
                // It could not be opened before.
                None => changes.open.push(Opening::new(image, placed)),
            }
        }
        let opened = difference.open.into_iter().map(|placed| Opening::new(image, placed));
        changes.open.extend(opened);
        Some(changes)
    }

    /// When to call [`Self::retry`], if there are logs that could not be opened.
    pub(crate) fn retry_at_ms(
        &mut self,
        now_ms: u64,
        partitions: &PartitionRegistry,
    ) -> Option<u64> {
        // Before this run is registered, what is followed speaks of the one before.
        let may_retry = self.is_registered(&self.followed) && !partitions.unopened().is_empty();
        let due_ms = self.retry_at_ms.unwrap_or(now_ms + RETRY_INTERVAL_MS);
        self.retry_at_ms = may_retry.then_some(due_ms);
        self.retry_at_ms
    }

    /// The logs that could not be opened, if it is time to try again.
    pub(crate) fn retry(&mut self, now_ms: u64, partitions: &PartitionRegistry) -> Vec<Opening> {
        if self.retry_at_ms(now_ms, partitions).is_none_or(|due_ms| now_ms < due_ms) {
            return Vec::new();
        }
        self.retry_at_ms = None;
        let image = &self.followed;
        let unopened = partitions.unopened().into_iter();
        let openings = unopened.filter_map(|id| {
            let topic = Arc::clone(image.topic_by_id(id.topic_id)?);
            let partition = Arc::clone(topic.partition(id.partition)?);
            Some(Opening::new(image, LocalPartition { id, topic, partition }))
        });
        openings.collect()
    }

    fn is_registered(&self, image: &Image) -> bool {
        image.is_registered(self.broker_id, self.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_partitions::testing::metadata::{OLD, SECOND, history, image};

    use super::*;

    #[test]
    fn metadata_of_an_earlier_run_or_an_earlier_time_is_not_followed() {
        let partitions = PartitionRegistry::default();
        let mut assignments = Assignments::new(1, IncarnationId([SECOND; 16]));
        assert!(
            assignments.follow(&image(OLD + 1), &partitions).is_none(),
            "the first process leads"
        );
        let newest = image(history().len());
        let changes = assignments.follow(&newest, &partitions).unwrap();
        assert!(changes.open[0].assignment.is_some());
        assert!(assignments.follow(&newest, &partitions).is_none(), "nothing is new");
    }
}
