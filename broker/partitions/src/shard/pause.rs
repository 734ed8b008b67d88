//! Pauses appends for a consistent cut, and notes where the logs end.
//!
//! Invariant: `resume` succeeds only if the shard has appended nothing as a leader since the pause with that id.
//! The requests that arrive meanwhile are carried out afterwards, in their order.

use std::time::{Duration, Instant};

use tidemark_protocol::{LeaderEpoch, TopicPartition, messages::CutPosition};

use super::{Command, Shard, partition::Partition};
use crate::remote::CutPart;

/// The terms of a pause.
#[derive(Clone, Copy, Debug)]
pub struct Pause {
    pub id: u64,
    /// It ends by itself after this time.
    pub limit: Duration,
    /// How long compaction waits for the bucket to reach the cut.
    pub patience: Duration,
}

#[derive(Debug)]
pub(super) struct Paused {
    id: u64,
    pub(super) ends_at: Instant,
}

impl Command {
    /// Whether it may append at a leader, or waits for those that do. An import appends too, but its
    /// partition takes part in no cut.
    fn waits_in_pause(&self) -> bool {
        matches!(
            self,
            Self::Produce(_)
                | Self::Verified(_)
                | Self::WriteMarker(_)
                | Self::Mirror(_)
                | Self::Barrier { .. }
        )
    }
}

impl Shard {
    /// Returns the partitions that take part in the cut.
    pub(super) fn pause(&mut self, pause: Pause) -> Vec<(TopicPartition, LeaderEpoch)> {
        self.end_pause();
        let now = self.context.clock.now();
        self.paused = Some(Paused { id: pause.id, ends_at: now + pause.limit });
        let joined = self.partitions.values().filter_map(|it| it.join_cut(pause, now));
        joined.collect()
    }

    /// Whether the command has to wait for a pause, or for the handover of its partition.
    pub(super) fn must_hold(&self, command: &Command) -> bool {
        (self.paused.is_some() && command.waits_in_pause())
            || matches!(command, Command::Produce(it) if self.handovers.hold_writes(it.partition))
    }

    pub(super) fn hold(&mut self, command: Command) {
        self.held.push(command);
        // The shard's own thread, which runs the timers, may be waiting for the disk.
        self.end_pause_if_due();
    }

    /// Returns whether that pause has lasted until now.
    pub(super) fn resume(&mut self, id: u64) -> bool {
        let has_lasted = self.paused.as_ref().is_some_and(|it| it.id == id);
        if has_lasted {
            self.end_pause();
        }
        has_lasted
    }

    pub(super) fn end_pause_if_due(&mut self) {
        if self.paused.as_ref().is_some_and(|it| self.context.now >= it.ends_at) {
            self.end_pause();
        }
    }

    pub(super) fn end_pause(&mut self) {
        self.paused = None;
        self.run_held();
    }

    /// Executes the held commands that need not wait any longer.
    pub(super) fn run_held(&mut self) {
        let mut held = std::mem::take(&mut self.held).into_iter();
        while let Some(command) = held.next() {
            if self.must_hold(&command) {
                self.held.push(command);
            } else if self.must_defer(&command) {
                return self.defer(std::iter::once(command).chain(held));
            } else {
                self.handle(command);
            }
        }
    }
}

impl Partition {
    fn join_cut(&self, pause: Pause, now: Instant) -> Option<(TopicPartition, LeaderEpoch)> {
        let view = &self.view;
        let epoch = view.leader_epoch(None).ok()?;
        // After damage, a transaction may only seem to be open.
        let is_intact = self.producers.gaps().is_empty()
            && view.reader.damaged_from().is_none()
            && view.unconfirmed.end() == 0;
        if !is_intact {
            return None;
        }
        let mut position = CutPosition::default();
        (position.start, position.end) = (view.log_start_offset(), self.log.log_end_offset());
        position
            .open
            .extend(self.producers.started_transactions().map(|it| (it.producer, it.start)));
        let part =
            CutPart { id: pause.id, position, taken_at: now, expires_at: now + pause.patience };
        view.remote.lead(Some(epoch), |it| it.join_cut(part))?.then_some((view.id, epoch))
    }
}
