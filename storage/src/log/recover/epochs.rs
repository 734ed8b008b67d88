//! Reads the copies of a log's epoch history before the scan, and gives the log the result afterwards.

use std::ops::Range;

use tidemark_protocol::Offset;

use super::{
    EPOCHS_BYTES_MAX, Opening,
    history::{Copies, History},
    plan::Plan,
};
use crate::{
    disk::Disk,
    epochs::EpochHistory,
    error::OpenError,
    file_names::EPOCHS_FILE,
    log::{EpochLimit, Log, RebuildPolicy, incomplete},
    state_file::{self, Kind},
};

impl<D: Disk> Log<D> {
    /// Reads the copies of the epoch history. The log's own is then the one that the file has.
    pub(super) fn load_history(&mut self, plan: &mut Plan, policy: RebuildPolicy) -> History {
        let checkpoint = EpochHistory::from_entries(std::mem::take(&mut plan.epochs));
        if let Some(epochs) = checkpoint.clone().filter(|_| plan.clean && plan.has_epochs) {
            self.epochs = epochs.clone();
            return History::complete_below(epochs, Offset::MAX);
        }
        let (disk, path) = (self.shared.disk(), self.shared.path(EPOCHS_FILE));
        let read = || state_file::read_cache(disk, &path, Kind::Epochs, EPOCHS_BYTES_MAX);
        let file = plan.has_epochs.then(read).flatten().and_then(EpochHistory::from_entries);
        self.epochs = file.clone().unwrap_or_default();
        let was_flushed_first = policy.is_flushed_first && !plan.has_unflushed_commits;
        // No commit has relied on such batches, and a wrong epoch in one of them could win an election.
        let drops_unflushed = policy.has_peers && was_flushed_first && policy.epoch_limit.is_none();
        let mut history = History::of(Copies {
            file,
            checkpoint: checkpoint.unwrap_or_default(),
            checkpointed: plan.log_start..plan.epochs_end,
            known_epoch: policy.known_epoch,
            was_written: plan.has_epochs || plan.durable_end > 0,
            keeps_unflushed_from: if drops_unflushed { Offset::MAX } else { plan.durable_end },
        });
        if let Some(EpochLimit::Current(epoch) | EpochLimit::AtLeast(epoch)) = policy.epoch_limit {
            history.epoch_max = epoch;
        }
        if let Some(lost_from) = history.lost_from {
            // A compaction or a repair since the checkpoint may have sealed later batches.
            plan.scan_from(lost_from.max(plan.log_start));
        }
        history
    }
}

impl<D: Disk> Opening<D> {
    /// Whether the log must not be compared with others, because its last epoch may be wrong.
    pub(super) fn is_doubtful(&self) -> bool {
        self.policy.has_peers && self.history.is_doubtful()
    }

    /// Fails unless the metadata is current. Only then is a batch with a higher epoch corrupt.
    pub(super) fn require_current_epoch(&self) -> Result<(), OpenError> {
        let Some(EpochLimit::AtLeast(_)) = self.policy.epoch_limit else { return Ok(()) };
        Err(OpenError::Foreign {
            path: self.log.shared.dir.clone(),
            found: "an unconfirmed leader epoch".to_owned(),
            expected: "a known one; it is opened when the broker has current metadata".to_owned(),
        })
    }

    /// Gives the log the history that the scan has left. The next flush stores it, if it differs.
    pub(super) fn adopt_history(&mut self) -> Result<(), OpenError> {
        let (shared, epochs) = (&self.log.shared, &self.history.epochs);
        if let Some(lost_from) = self.history.lost_from {
            let fault = format!("{} is damaged or outdated", shared.path(EPOCHS_FILE).display());
            let mut gap_ends = self.report.corrupt.iter().map(|range| range.end);
            let has_gap = gap_ends.any(|end| end > lost_from)
                || self.plan.durable_end > self.expected.max(lost_from);
            // A log claims no offset without its epoch. That would make intact replicas truncate, and
            // no repair could check their batches.
            if has_gap && self.policy.has_peers {
                if self.log.segment_count() > 0 {
                    let reason = format!("{fault}, and so are batches whose epochs only it had");
                    return Err(OpenError::Damaged { path: shared.dir.clone(), reason });
                }
                (self.plan.durable_end, self.is_incomplete) = (lost_from, true);
            }
            if self.is_doubtful() || self.is_incomplete {
                incomplete::mark(shared.disk(), &shared.dir)?;
            }
            tracing::error!(
                fault,
                "a state file of a log is damaged, and is replaced; check the disk"
            );
            if shared.damage_cause.load().is_none() {
                shared.set_damage_cause(fault);
            }
        }
        if self.history.lost_from.is_some() || *epochs != self.log.epochs {
            self.log.epochs = epochs.clone();
            self.log.epochs_version += 1;
        }
        Ok(())
    }

    /// Removes the epochs outside the offsets of the recovered log.
    pub(super) fn clip_epochs(&mut self, offsets: Range<Offset>) -> Result<(), OpenError> {
        let log = &mut self.log;
        if !self.plan.clean && log.epochs.truncate_from_end(offsets.end) {
            log.epochs_version += 1;
            // Save this before anything is appended: another leader may write at the offsets where
            // the removed epochs began.
            match log.save_own_epochs() {
                Err(error) if error.is_full() => tracing::warn!(%error, "cannot save the epochs"),
                other => other?,
            }
        }
        if log.epochs.truncate_from_start(offsets.start) {
            log.epochs_version += 1;
        }
        Ok(())
    }
}
