//! Raises the local start of a log. Each rise is recorded with its reason first; see
//! [`tidemark_tiering::boundary`].

use std::ops::Range;

use tidemark_protocol::{ErrorCode, Failure, Offset};
use tidemark_replication::Event;
use tidemark_runtime::{disk::watch::DiskState, metrics::disk::Deletion};
use tidemark_tiering::{
    boundary::{Below, Boundary, Start},
    deletions,
};

use super::{ShardContext, partition::Partition, produce::storage_failed};
use crate::view::check_epoch;

/// A request to delete the oldest records.
#[derive(Clone, Copy, Debug)]
pub struct Trim {
    /// At most the high watermark, which is also the default.
    pub before: Option<Offset>,
    /// An operator says that later records below the local start are offloaded, if that is unclear.
    pub keeps_offloaded: bool,
}

impl Trim {
    pub const fn before(before: Option<Offset>) -> Self {
        Self { before, keeps_offloaded: false }
    }
}

impl Partition {
    pub(super) fn boundary(&self) -> Boundary {
        Boundary::new(self.log.offloaded())
    }

    /// Records why the log has this start, or is about to get it. Blocks on the disk if that is new.
    pub(super) fn record_start(&mut self, start: Start) {
        let boundary = self.boundary().before(start, self.log.log_start_offset());
        self.view.remote.set_boundary(boundary);
        // An error must not prevent a trim, which may be what frees a full disk. Maintenance tries again.
        if let Err(error) = self.log.record_offloaded(boundary.offloaded()) {
            tracing::debug!(partition = %self.view.name(), %error, "cannot record a log start yet");
        }
        if let Err(error) = self.log.record_deleted_markers(start.local) {
            tracing::debug!(partition = %self.view.name(), %error, "cannot record deleted markers");
        }
        self.view.set_deleted_markers(self.log.deleted_markers());
    }

    /// Whether the leader has deleted records that this replica takes for offloaded.
    pub(super) fn lacks_deletion(&self, leaders: Start) -> bool {
        let offloaded = self.log.offloaded();
        !offloaded.is_empty() && leaders.deleted_below > Some(offloaded.start)
    }

    /// Records what the leader knows about the offsets below this replica's log start.
    pub(super) fn learn_of_deletions(&mut self, leaders: Start, markers: Range<Offset>) {
        if self.lacks_deletion(leaders) {
            self.record_start(leaders.up_to(self.log.log_start_offset()));
        }
        if self.log.lacks_deleted_markers(&markers) {
            if let Err(error) = self.log.store_deleted_markers(markers) {
                tracing::debug!(partition = %self.view.name(), %error, "cannot record deleted markers");
            }
            self.view.set_deleted_markers(self.log.deleted_markers());
        }
    }

    /// Returns the new log start.
    pub(super) fn trim(
        &mut self,
        trim: Trim,
        context: &mut ShardContext,
    ) -> Result<Offset, Failure> {
        if context.disk_watch.state() == DiskState::Failed {
            return Err(storage_failed(context));
        }
        self.view.require_imported(self.replica.high_watermark())?;
        let before = trim.before.unwrap_or(self.replica.high_watermark());
        let (local_start, below) = self.view.below();
        let mut start = Start::deleted(before);
        if trim.keeps_offloaded && matches!(below, Below::Unclear { .. }) {
            start.local = before.max(local_start);
        }
        let raised = self.raise_local_start(start, context);
        // A trim that the disk has failed to record is in effect nevertheless.
        if raised.is_ok() || self.log.log_start_offset() > local_start {
            // The shard's time is that of its round, which may have begun before the request was sent.
            let at_ms = context.clock.event_ms() + 1;
            self.view.remote.note_deletion(deletions::Deletion {
                start: before,
                at_ms,
                is_trim: true,
            });
        }
        context.metrics.disk().deleted(Deletion::Trim, raised?);
        self.publish_replicated_log_start();
        Ok(self.view.log_start_offset())
    }

    /// Deletes a leader's local records below `start`, and returns how many bytes that has freed.
    pub(super) fn raise_local_start(
        &mut self,
        start: Start,
        context: &mut ShardContext,
    ) -> Result<u64, Failure> {
        let (name, before) = (self.view.name().to_string(), start.local);
        // The broker may have lost the leadership since the caller checked.
        check_epoch(&name, self.replica.leader_epoch(), None)?;
        let high_watermark = self.replica.high_watermark();
        if before > high_watermark {
            let message = format!(
                "records of {name} can be deleted up to the high watermark {high_watermark}, not to {before}"
            );
            return Err(Failure::new(ErrorCode::OffsetOutOfRange, message));
        }
        let size_before = self.log.size_bytes();
        self.record_start(start);
        self.keep_producers_below(before);
        let trimmed = self.log.trim(before);
        let offset =
            trimmed.map_err(|error| self.storage_failure("deleting records", &error, context))?;
        self.step(Event::LogStartMoved { offset }, context);
        Ok(size_before.saturating_sub(self.log.size_bytes()))
    }

    /// Deletes the local records below `offset`, as the replica with the start `theirs` has.
    pub(super) fn follow_log_start(
        &mut self,
        offset: Offset,
        theirs: Start,
        context: &mut ShardContext,
    ) -> Option<Event> {
        self.record_start(theirs.up_to(offset));
        self.keep_producers_below(offset);
        match self.log.trim(offset) {
            Ok(offset) => {
                self.view.wake_readers();
                Some(Event::LogStartMoved { offset })
            }
            Err(error) => self.cannot("deleting records", &error, context),
        }
    }
}
