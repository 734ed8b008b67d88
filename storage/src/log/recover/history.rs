//! The leader-epoch history while a log is recovered: which copy is trusted, and what a batch may add.
//!
//! No CRC covers the epoch in a batch header, and elections rank logs by their last epoch. Hence:
//! - A flush stores the history before its batches count as durable. So a trusted history has the
//!   epoch of every durable batch, and a header that differs is corrupt or was never flushed.
//! - The `epochs` file is trusted like every state file: if its checksum is valid, and neither the
//!   checkpoint nor the journal contradicts it. Otherwise the checkpoint's copy is used as far as that
//!   reaches, and all later batches are scanned.
//! - A header changes the history only if the checksum chain of an index confirms it, or where nothing
//!   else can tell. If it replaces a lost history unconfirmed, [`History::is_doubtful`] says so.
//! - Where the log is the only one that can lead, an unconfirmed epoch never exceeds the partition's.
//!   The same holds for a log that was never flushed, and so has no history.

use std::ops::Range;

use tidemark_protocol::{LeaderEpoch, Offset, batch::BatchHeader};

use crate::epochs::EpochHistory;

/// What the disk has of a history.
pub(super) struct Copies {
    /// The `epochs` file, if it is intact.
    pub file: Option<EpochHistory>,
    pub checkpoint: EpochHistory,
    /// The offsets from the log start up to which the checkpoint is valid.
    pub checkpointed: Range<Offset>,
    /// Whether anything shows that a flush has written the file.
    pub was_written: bool,
    /// From here on, batches that were never flushed are kept although the file lacks their epoch.
    pub keeps_unflushed_from: Offset,
    /// An epoch that the partition is known to have reached.
    pub known_epoch: LeaderEpoch,
}

/// What a history says about the epoch in a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Confirmed,
    Contradicted,
    /// It may be an epoch that the history does not have yet.
    Unknown,
    /// The same, but it is above the partition's epoch.
    Future,
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct History {
    pub epochs: EpochHistory,
    /// The first offset whose epoch was stored and is lost.
    pub lost_from: Option<Offset>,
    pub epoch_max: LeaderEpoch,
    /// Below this offset the history is complete.
    complete_end: Offset,
    /// If the log was never flushed: the highest epoch that a header may add at any offset.
    unflushed_epoch_max: Option<LeaderEpoch>,
    has_unconfirmed: bool,
}

impl History {
    /// Chooses the copy to trust.
    pub(super) fn of(copies: Copies) -> Self {
        let Copies { file, checkpoint: mut epochs, checkpointed, .. } = copies;
        if let Some(epochs) = file.filter(|file| agree(file, &epochs, checkpointed.clone())) {
            return Self::complete_below(epochs, copies.keeps_unflushed_from);
        }
        let end = checkpointed.end;
        // The first entry also stands for the deleted records.
        let first = epochs.entries().first().filter(|_| end > 0);
        epochs.truncate_from_end(end.max(first.map_or(0, |first| first.start + 1)));
        if copies.was_written {
            Self { lost_from: Some(end), ..Self::complete_below(epochs, end) }
        } else {
            let history = Self::complete_below(epochs, copies.keeps_unflushed_from.max(end));
            Self { unflushed_epoch_max: Some(copies.known_epoch), ..history }
        }
    }

    /// A history that has the epochs of all batches below `end`.
    pub(super) fn complete_below(epochs: EpochHistory, end: Offset) -> Self {
        let epoch_max = LeaderEpoch::MAX;
        Self {
            epochs,
            lost_from: None,
            epoch_max,
            complete_end: end,
            unflushed_epoch_max: None,
            has_unconfirmed: false,
        }
    }

    /// Judges the epoch of the batch whose first live record is at `offset`.
    pub(super) fn judge(&self, header: &BatchHeader, offset: Offset) -> Verdict {
        let entries = self.epochs.entries();
        let is_confirmed = match self.epochs.epoch_at(offset) {
            Some(epoch) => epoch == header.leader_epoch,
            // A trim has shortened the history, but the disk has not kept the new log start.
            None => entries.first().is_some_and(|first| header.leader_epoch <= first.epoch),
        };
        let is_newer = entries
            .last()
            .is_none_or(|last| last.epoch < header.leader_epoch && last.start <= offset);
        let may_add =
            offset >= self.complete_end || Some(header.leader_epoch) <= self.unflushed_epoch_max;
        match (is_confirmed, is_newer && may_add) {
            (true, _) => Verdict::Confirmed,
            (false, true) if header.leader_epoch > self.epoch_max => Verdict::Future,
            (false, true) => Verdict::Unknown,
            (false, false) => Verdict::Contradicted,
        }
    }

    /// Takes the epoch from a header that a checksum chain has confirmed.
    pub(super) fn correct(&mut self, header: &BatchHeader, offset: Offset) {
        if self.judge(header, offset) == Verdict::Contradicted {
            self.lost_from = Some(self.lost_from.map_or(offset, |from| from.min(offset)));
            self.complete_end = self.complete_end.min(offset);
        }
        self.epochs.observe(header.leader_epoch, offset);
    }

    /// Takes the epoch from a header that nothing confirms or contradicts.
    pub(super) fn extend(&mut self, header: &BatchHeader, offset: Offset) {
        assert_eq!(self.judge(header, offset), Verdict::Unknown, "{header:?} in {self:?}");
        self.epochs.assign(header.leader_epoch, offset);
        self.has_unconfirmed = true;
    }

    /// Whether the epochs of durable batches rest on their headers alone.
    pub(super) fn is_doubtful(&self) -> bool {
        self.lost_from.is_some() && self.has_unconfirmed
    }
}

/// Whether two histories have the same epochs below the end of `offsets`, as far back as both reach. An
/// empty one reaches back to the start of `offsets`.
fn agree(one: &EpochHistory, other: &EpochHistory, offsets: Range<Offset>) -> bool {
    let start =
        |history: &EpochHistory| history.entries().first().map_or(offsets.start, |it| it.start);
    let from = start(one).max(start(other));
    let within = |history: &EpochHistory| {
        let mut history = history.clone();
        history.truncate_from_start(from);
        history.truncate_from_end(offsets.end);
        history
    };
    within(one) == within(other)
}
