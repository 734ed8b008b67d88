//! Replaces the state files of a log that cannot be trusted, before it is opened.
//!
//! A state file is trusted if its checksum is valid and no other file contradicts it. Any other
//! state file is derived again where that is certain. Otherwise the log opens as damaged, or not at
//! all.
//!
//! | File | After a clean shutdown | After a crash |
//! |---|---|---|
//! | `partition.meta` | From the checkpoint | From the checkpoint, unless the log may have restarted since |
//! | `truncations`, `compacted` | Not needed | The whole log is scanned, and marked incomplete |
//! | `journal-entries` | Does not exist | The whole log is scanned, and marked incomplete |
//! | `log-start` | From the checkpoint | Offsets that may have been trimmed are quarantined |
//! | `removals` | Derived from the batches | Derived from the batches |
//! | `quarantine` | The whole log is verified | The whole log is verified |
//!
//! Recovery rebuilds `epochs`, the indexes and `summary` by itself. Each step may be interrupted: a
//! file is replaced only after the consequences of its loss are durable.

use std::path::Path;

use serde::de::DeserializeOwned;
use tidemark_protocol::{LeaderEpoch, Offset};

use super::{
    Log, Recovery,
    compact::{REPLACED_BYTES_MAX, ReplacedSegment},
    incomplete, quarantine,
    recover::EPOCHS_BYTES_MAX,
    removals,
    restore::restore_deferred,
    start,
};
use crate::{
    checkpoint::Checkpoint,
    config::{LogConfig, LogIdentity},
    disk::{DirEntry, Disk, DiskError},
    epochs::EpochStart,
    error::OpenError,
    file_names::{
        DEFERRED_FILE, EPOCHS_FILE, INCOMPLETE_FILE, LOG_START_FILE, META_FILE, REMOVALS_FILE,
        REPLACED_FILE, SUMMARY_FILE, TRUNCATIONS_FILE,
    },
    meta::{META_BYTES_MAX, PartitionMeta},
    segment::base_of,
    segment_files::SegmentFiles,
    state_file::{self, Kind},
    truncations::{TRUNCATIONS_BYTES_MAX, Truncations},
};

/// What [`Log::open_rebuilding`] may assume about a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RebuildPolicy {
    /// Other replicas have the acknowledged records.
    pub has_peers: bool,
    /// Whether the topic currently commits records only after their flush. The log itself records
    /// whether that held when it was written, unless an earlier release wrote the log.
    pub is_flushed_first: bool,
    /// Set if no other replica can be elected. The log then keeps batches whose leader epoch only
    /// this limit confirms.
    pub epoch_limit: Option<EpochLimit>,
    /// The partition's leader epoch, according to metadata that may be outdated.
    pub known_epoch: LeaderEpoch,
}

/// The partition's leader epoch according to the metadata. No batch can have a higher one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochLimit {
    Current(LeaderEpoch),
    /// The metadata may be older than the log.
    AtLeast(LeaderEpoch),
}

impl RebuildPolicy {
    pub fn new(has_peers: bool, is_flushed_first: bool) -> Self {
        Self { has_peers, is_flushed_first, ..Self::default() }
    }
}

/// The state of one file.
enum Probe<T> {
    Intact(T),
    Missing,
    Corrupt(String),
}

impl<T> Probe<T> {
    fn of(read: Result<Option<T>, OpenError>) -> Result<Self, OpenError> {
        match read {
            Ok(found) => Ok(found.map_or(Self::Missing, Self::Intact)),
            Err(error) if error.is_damage() => Ok(Self::Corrupt(error.to_string())),
            Err(error) => Err(error),
        }
    }

    /// Describes a file that is not intact.
    fn fault(&self, path: &Path) -> String {
        match self {
            Self::Corrupt(fault) => fault.clone(),
            Self::Intact(_) => format!("{} is outdated", path.display()),
            Self::Missing => format!("{} is missing", path.display()),
        }
    }
}

/// The directory of a log that is about to be opened.
struct Rebuild<'a, D: Disk> {
    disk: &'a D,
    dir: &'a Path,
    names: Vec<DirEntry>,
    checkpoint: Option<&'a Checkpoint>,
    policy: RebuildPolicy,
    /// The first fault that was found.
    cause: Option<String>,
    /// `removals` has to be derived from the segments up to this base offset.
    lost_removals: Option<Offset>,
    has_lost_quarantine: bool,
}

impl<D: Disk> Log<D> {
    /// Like [`Self::open`], but corrupt or missing state files are derived again. Where that is not
    /// certain, the log opens as damaged. Without peers it then fails instead if records would be
    /// discarded, and the error names the cure.
    pub fn open_rebuilding(
        files: &SegmentFiles<D>,
        dir: &Path,
        (identity, config): (LogIdentity, LogConfig),
        checkpoint: Option<&Checkpoint>,
        policy: RebuildPolicy,
    ) -> Result<(Self, Recovery), OpenError> {
        let disk = files.disk();
        let names = super::list_log_dir(disk, dir)?;
        if names.is_none() && checkpoint.is_some_and(|checkpoint| checkpoint.flushed_offset > 0) {
            files.directories.create(disk, dir)?;
        }
        let names = names.unwrap_or_default();
        let mut rebuild = Rebuild {
            disk,
            dir,
            names,
            checkpoint,
            policy,
            cause: None,
            lost_removals: None,
            has_lost_quarantine: false,
        };
        rebuild.run(identity, config.cleanup.compact)?;
        let (log, recovery) =
            Self::open_checking(files, dir, identity, config, checkpoint.cloned(), policy)?;
        if rebuild.has_lost_quarantine {
            log.reader().verify(0..Offset::MAX, drop)?;
            unless_full(quarantine::save(&log.shared))?;
        }
        if let Some(last_base) = rebuild.lost_removals {
            unless_full(log.derive_removals(last_base))?;
        }
        if let Some(cause) = rebuild.cause {
            log.shared.set_damage_cause(cause);
        }
        Ok((log, recovery))
    }
}

impl<D: Disk> Rebuild<'_, D> {
    fn run(&mut self, identity: LogIdentity, is_compacted: bool) -> Result<(), OpenError> {
        let truncations = self.probe(TRUNCATIONS_FILE, Kind::Truncations, TRUNCATIONS_BYTES_MAX)?;
        let Some(meta) = self.rebuild_meta(identity, &truncations)? else { return Ok(()) };
        self.checkpoint = self.checkpoint.filter(|it| it.incarnation == meta.incarnation);
        let is_restarting = matches!(&truncations, Probe::Intact(it) if it.restart.is_some());
        if let Probe::Corrupt(fault) = Probe::of(quarantine::stored(self.disk, self.dir))? {
            self.note(fault);
            self.has_lost_quarantine = true;
        }
        let replaced = self.probe(REPLACED_FILE, Kind::Compacted, REPLACED_BYTES_MAX)?;
        self.rebuild_history(truncations, &replaced)?;
        if !is_restarting {
            self.rebuild_log_start(meta)?;
        }
        match Probe::of(removals::stored(self.disk, self.dir, &self.names).map(Some))? {
            Probe::Corrupt(fault) => {
                self.note(fault);
                // The maximum offset is safe until the exact value is known: recovery lowers it to
                // the log end.
                let path = self.dir.join(REMOVALS_FILE);
                state_file::write(self.disk, &path, Kind::Removals, &Offset::MAX)?;
                self.lost_removals = Some(Offset::MAX);
            }
            // Not reported: earlier releases wrote the file only once a tombstone was dropped.
            _ if is_compacted && !self.has(REMOVALS_FILE) => {
                if let Probe::Intact(replaced) = replaced {
                    self.lost_removals = replaced.iter().map(|segment| segment.base).max();
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// `None`: the directory has nothing durable of this partition, and is left as it is.
    fn rebuild_meta(
        &mut self,
        identity: LogIdentity,
        truncations: &Probe<Truncations>,
    ) -> Result<Option<PartitionMeta>, OpenError> {
        let path = self.dir.join(META_FILE);
        let found = self.probe::<PartitionMeta>(META_FILE, Kind::PartitionMeta, META_BYTES_MAX)?;
        if let Probe::Intact(meta) = found {
            return Ok(Some(meta).filter(|meta| meta.partition == identity.partition));
        }
        if !self.has(EPOCHS_FILE) && self.checkpoint.is_none_or(|it| it.flushed_offset == 0) {
            return Ok(None);
        }
        // A restart changes the incarnation, and counts as a truncation to 0.
        let is_current = |checkpoint: &&Checkpoint| match truncations {
            Probe::Intact(it) => it.lowest_since(checkpoint.truncations) != Some(0),
            Probe::Missing => true,
            Probe::Corrupt(_) => checkpoint.clean,
        };
        let fault = if self.names.is_empty() {
            format!("the directory {} is missing or empty", self.dir.display())
        } else {
            found.fault(&path)
        };
        if let Some(checkpoint) = self.checkpoint.filter(is_current) {
            self.note(fault);
            if !checkpoint.clean && !self.has_segments() {
                incomplete::mark(self.disk, self.dir)?;
            }
            let meta = PartitionMeta::new(identity, checkpoint.incarnation);
            state_file::write(self.disk, &path, Kind::PartitionMeta, &meta)?;
            return Ok(Some(meta));
        }
        let is_half_deleted = matches!(found, Probe::Missing) && self.checkpoint.is_none();
        if is_half_deleted && !self.has(DEFERRED_FILE) {
            return Ok(None);
        }
        self.require_consent(&fault)?;
        self.note(fault);
        self.remove(META_FILE)?;
        Ok(None)
    }

    /// Handles the files without which neither the checkpoint nor the journal can be trusted.
    fn rebuild_history(
        &mut self,
        truncations: Probe<Truncations>,
        replaced: &Probe<Vec<ReplacedSegment>>,
    ) -> Result<(), OpenError> {
        let path = self.dir.join(TRUNCATIONS_FILE);
        let known = self.checkpoint.map_or(0, |it| it.truncations);
        let is_lost = match &truncations {
            Probe::Intact(it) => it.count() < known,
            Probe::Missing => known > 0,
            Probe::Corrupt(_) => true,
        };
        let mut fault = is_lost.then(|| truncations.fault(&path));
        if let Probe::Corrupt(corrupt) = replaced {
            fault = fault.or_else(|| Some(corrupt.clone()));
        }
        if fault.is_none() && self.has(DEFERRED_FILE) {
            let restored = restore_deferred(self.disk, self.dir).map(Some);
            if let Probe::Corrupt(corrupt) = Probe::of(restored)? {
                fault = Some(corrupt);
            }
        }
        let Some(fault) = fault else { return Ok(()) };
        let mut truncations =
            if let Probe::Intact(intact) = truncations { intact } else { Truncations::default() };
        let mut count = truncations.count().max(known);
        if !self.is_clean() {
            if self.has_segments() {
                if !self.policy.has_peers {
                    self.require_consent(&fault)?;
                }
                // Counting another truncation invalidates the checkpoint too.
                count += 1;
            }
            incomplete::mark(self.disk, self.dir)?;
        }
        self.note(fault);
        if self.has(DEFERRED_FILE) {
            let entries = self.dir.join(DEFERRED_FILE);
            self.disk.rename(&entries, &entries.with_added_extension("damaged"))?;
        }
        self.remove(SUMMARY_FILE)?;
        truncations.invalidate_before(count);
        state_file::write(self.disk, &path, Kind::Truncations, &truncations)?;
        if let Probe::Corrupt(_) = replaced {
            self.remove(REPLACED_FILE)?;
        }
        Ok(())
    }

    /// A trim also moves the first entry of `epochs` to the new start. That bounds a lost start from
    /// above, and the checkpoint bounds it from below. Offsets in between must not be served, but
    /// must not count as deleted either: other replicas would delete them too.
    fn rebuild_log_start(&mut self, meta: PartitionMeta) -> Result<(), OpenError> {
        let path = self.dir.join(LOG_START_FILE);
        let found = Probe::of(start::stored(self.disk, self.dir))?;
        let stored = if let Probe::Intact(stored) = found { Some(stored) } else { None };
        let marked = start::marked(&self.names, meta.incarnation).map_or(0, |it| it.0);
        let lowest = self
            .checkpoint
            .map_or(0, |checkpoint| checkpoint.log_start)
            .max(marked)
            .max(stored.unwrap_or(0));
        let mut highest = lowest;
        let mut is_bounded = self.is_clean();
        if !is_bounded
            && let Probe::Intact(epochs) =
                self.probe::<Vec<EpochStart>>(EPOCHS_FILE, Kind::Epochs, EPOCHS_BYTES_MAX)?
        {
            highest = epochs.first().map_or(0, |first| first.start).max(lowest);
            is_bounded = true;
        }
        // If `epochs` already began at that offset at the checkpoint, it shows no later trim.
        let checkpointed = self.checkpoint.and_then(|it| it.epochs.first());
        if stored.is_some() && highest <= checkpointed.map_or(0, |it| it.start).max(lowest) {
            return Ok(());
        }
        if matches!(found, Probe::Missing) && highest == marked {
            // The log was never trimmed, or only on a full disk.
            return Ok(());
        }
        let fault = found.fault(&path);
        if !is_bounded && self.has_segments() {
            self.require_consent(&fault)?;
        }
        if !self.is_clean() {
            let first = self.names.iter().find_map(|entry| base_of(&entry.name, "log"));
            highest = highest.max(first.unwrap_or(0));
            if first.is_none() && highest == lowest {
                incomplete::mark(self.disk, self.dir)?;
            }
        }
        if highest > lowest {
            self.note(format!("{fault}, so offsets below {highest} may have been trimmed"));
            quarantine::add_stored(self.disk, self.dir, lowest..highest)?;
        } else {
            self.note(fault);
        }
        let written = state_file::write(self.disk, &path, Kind::LogStart, &lowest);
        Ok(if matches!(found, Probe::Corrupt(_)) { written } else { unless_full(written) }?)
    }

    /// Fails unless an operator has accepted a loss. With peers, the caller replaces the whole log.
    fn require_consent(&self, fault: &str) -> Result<(), OpenError> {
        if !self.policy.has_peers && self.has(INCOMPLETE_FILE) {
            return Ok(());
        }
        let reason = if self.policy.has_peers {
            fault.to_owned()
        } else {
            format!(
                "{fault}, and there is no other replica. Restore the topic from a backup. Or copy \
                 the directory, and create the empty file `{INCOMPLETE_FILE}` in it to open the \
                 log as it is; it may then lack its newest records, or contain trimmed ones"
            )
        };
        Err(OpenError::Damaged { path: self.dir.to_owned(), reason })
    }

    fn probe<T: DeserializeOwned>(
        &self,
        name: &str,
        kind: Kind,
        max_bytes: usize,
    ) -> Result<Probe<T>, OpenError> {
        if !self.has(name) {
            return Ok(Probe::Missing);
        }
        Probe::of(state_file::read(self.disk, &self.dir.join(name), kind, max_bytes))
    }

    fn note(&mut self, fault: String) {
        tracing::error!(fault, "a state file of a log is damaged, and is replaced; check the disk");
        self.cause.get_or_insert(fault);
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        match self.disk.unlink(&self.dir.join(name)) {
            Err(error) if error.is_not_found() => Ok(()),
            removed => removed.and_then(|()| self.disk.sync_dir(self.dir)),
        }
    }

    fn has(&self, name: &str) -> bool {
        self.names.iter().any(|entry| entry.name == name)
    }

    fn has_segments(&self) -> bool {
        self.names.iter().any(|entry| base_of(&entry.name, "log").is_some())
    }

    fn is_clean(&self) -> bool {
        self.checkpoint.is_some_and(|checkpoint| checkpoint.clean)
    }
}

/// Ignores the error of a full disk, for files that the next open can derive again.
fn unless_full(written: Result<(), DiskError>) -> Result<(), DiskError> {
    written.or_else(|error| if error.is_full() { Ok(()) } else { Err(error) })
}
