//! The data directory's part in the journal: the replay at the start, and the format version that
//! keeps older releases from opening a directory whose journal they would ignore.

use std::{
    path::Path,
    sync::{MutexGuard, PoisonError},
};

use super::{Checkpoints, DataDir};
use crate::{
    checkpoint::Checkpoint,
    disk::{Disk, DiskError},
    error::OpenError,
    journal,
    log::{incomplete, restore::Restored},
};

/// The lowest version of a directory in which this program creates a journal. A broker has it anyway
/// once its cluster has the minimum feature level, but may append before it has stored that.
const JOURNALED_VERSION: u16 = 5;

/// What this process has done with the journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum JournalPhase {
    #[default]
    Unread,
    Replayed,
    InUse,
}

impl<D: Disk> DataDir<D> {
    /// Replays the journal of the last process on up to `threads` threads, and loads the
    /// checkpoints. Called once at the start, before any log is opened. It durably deletes the
    /// marker of a clean shutdown, so that a later crash is not taken for one.
    ///
    /// A corrupt checkpoint file counts as missing: all logs are then scanned in full.
    pub fn recover(&self, threads: usize) -> Result<Checkpoints, OpenError> {
        self.recover_with(threads, false)
    }

    /// Like [`Self::recover`], but a journal with damaged files is replayed as far as it is intact.
    /// For a node whose logs can be completed from other nodes.
    pub fn recover_salvaging(&self, threads: usize) -> Result<Checkpoints, OpenError> {
        self.recover_with(threads, true)
    }

    fn recover_with(&self, threads: usize, may_salvage: bool) -> Result<Checkpoints, OpenError> {
        let mut phase = self.journal_phase();
        assert_ne!(*phase, JournalPhase::InUse, "a journal in use must not be replayed");
        let replayed = journal::replay(self, threads, may_salvage)?;
        let mut checkpoints = self.read_checkpoints()?;
        if checkpoints.is_lost {
            // The next checkpoint file would hide the loss from the logs that are opened after it.
            self.mark_logs(incomplete::mark_lost_checkpoint)?;
        }
        self.unmark_clean()?;
        let is_corrupt = replayed.is_damaged();
        // A lost frame or segment leaves a hole. With proof of how much was durable, the scan
        // quarantines the hole instead of taking it for the end of the log.
        let is_doubtful =
            |log: &&Restored| is_corrupt || replayed.is_unchecked || log.lacks_segment;
        let doubtful: Vec<_> = replayed.logs.iter().filter(is_doubtful).collect();
        if !doubtful.is_empty() {
            for log in doubtful {
                checkpoints.prove(log);
            }
            let logs: Vec<_> = checkpoints.by_log.clone().into_iter().collect();
            if let Err(error) = self.write_checkpoints(&logs) {
                tracing::warn!(%error, "cannot write the checkpoint file");
            }
        }
        if is_corrupt {
            // A lost frame may have held the last entry of any log.
            self.mark_logs(incomplete::mark)?;
        }
        journal::retire(self, is_corrupt)?;
        *phase = JournalPhase::Replayed;
        checkpoints.replayed = replayed;
        Ok(checkpoints)
    }

    fn mark_logs(&self, mark: fn(&D, &Path) -> Result<(), DiskError>) -> Result<(), DiskError> {
        let subdirs = |dir: &Path| match self.disk.list(dir) {
            // Its logs cannot be opened either.
            Err(error) if error.is_unreadable() => Ok(Vec::new()),
            listed => listed.map(|entries| {
                entries.into_iter().filter(|it| it.is_dir).map(|it| dir.join(it.name)).collect()
            }),
        };
        for topic in subdirs(&self.topics_dir())? {
            subdirs(&topic)?.iter().try_for_each(|log| mark(&self.disk, log))?;
        }
        Ok(())
    }

    pub(crate) fn claim_journal(&self) {
        let before = std::mem::replace(&mut *self.journal_phase(), JournalPhase::InUse);
        assert_eq!(before, JournalPhase::Replayed, "a directory has one journal, after recovery");
    }

    /// Must be called before the journal holds a record.
    pub(crate) fn mark_journaled(&self) -> Result<(), DiskError> {
        self.raise_version(JOURNALED_VERSION)
    }

    fn journal_phase(&self) -> MutexGuard<'_, JournalPhase> {
        self.journal_phase.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Checkpoints {
    /// Records that a log was durable as far as the journal restored it.
    fn prove(&mut self, restored: &Restored) {
        let Restored { log, truncations, end_offset, .. } = *restored;
        let is_current = |known: &&mut Checkpoint| {
            (known.incarnation, known.truncations) == (log.incarnation, truncations)
        };
        if let Some(known) = self.by_log.get_mut(&log.partition).filter(is_current) {
            if end_offset > known.flushed_offset {
                // Its epoch history may lack the epochs of the later records.
                (known.flushed_offset, known.epochs) = (end_offset, Vec::new());
            }
            return;
        }
        let older = self.by_log.get(&log.partition).filter(|it| it.incarnation == log.incarnation);
        let checkpoint = Checkpoint {
            incarnation: log.incarnation,
            log_start: older.map_or(0, |older| older.log_start),
            flushed_offset: end_offset,
            sealed: Vec::new(),
            recovery_point: None,
            truncations,
            epochs: Vec::new(),
            summary: None,
            committed: None,
            compaction: None,
            clean: false,
        };
        self.by_log.insert(log.partition, checkpoint);
    }
}
