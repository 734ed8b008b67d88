//! Decides, from the file names and the checkpoint, which segments recovery trusts and which it
//! scans.

use std::{collections::BTreeMap, ops::Range, path::Path};

use tidemark_protocol::Offset;

use crate::{
    checkpoint::{Checkpoint, RecoveryPoint, SealedSegment},
    compaction::CLEANED_EXTENSION,
    disk::{DirEntry, Disk},
    epochs::EpochStart,
    error::OpenError,
    file_names::{EPOCHS_FILE, LOG_START_FILE, QUARANTINE_FILE, REPLACED_FILE, TRUNCATIONS_FILE},
    index::{IndexEntry, IndexFile},
    log::{
        compact::{REPLACED_BYTES_MAX, ReplacedSegment},
        removals,
        retention::LOG_START_BYTES_MAX,
    },
    meta::PartitionMeta,
    segment::{INDEX_FILE_BYTES_MAX, base_of},
    state_file::{self, Kind},
    truncations::{TRUNCATIONS_BYTES_MAX, Truncations},
};

/// What a recovery has to do.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Nothing was written since the checkpoint.
    pub clean: bool,
    pub log_start: Offset,
    /// Everything below is known to have been durable.
    pub durable_end: Offset,
    /// A truncation to this offset was not completed.
    pub pending_truncation: Option<Offset>,
    /// Where the scan begins. `None`: at the start of the first segment in `scan`.
    pub recovery_point: Option<RecoveryPoint>,
    /// Segments to take over unread.
    pub sealed: Vec<SealedSegment>,
    /// Base offsets of the segments to scan.
    pub scan: Vec<Offset>,
    /// Segments below the log start that are not in the checkpoint, and segments that compaction
    /// has merged into others.
    pub obsolete: Vec<Offset>,
    /// Offsets that were durable according to the checkpoint, but whose files are missing or too
    /// short.
    pub missing: Vec<Range<Offset>>,
    pub epochs: Option<Vec<EpochStart>>,
    pub has_epochs: bool,
    pub has_quarantine: bool,
    /// Temporary files that a crash left.
    pub leftovers: Vec<String>,
    pub truncations: Truncations,
    /// Segment files that compaction replaced, or was about to replace.
    pub replaced: Vec<ReplacedSegment>,
    /// Tombstones below this offset may be missing.
    pub removals_end: Offset,
}

impl Plan {
    pub(super) fn make<D: Disk>(
        disk: &D,
        dir: &Path,
        meta: &PartitionMeta,
        names: &[DirEntry],
        checkpoint: Option<Checkpoint>,
    ) -> Result<Self, OpenError> {
        let has = |name: &str| names.iter().any(|entry| entry.name == name);
        let mut plan = Self {
            has_epochs: has(EPOCHS_FILE),
            has_quarantine: has(QUARANTINE_FILE),
            leftovers: leftovers(names),
            ..Self::default()
        };
        if has(TRUNCATIONS_FILE) {
            let path = dir.join(TRUNCATIONS_FILE);
            let stored = state_file::read(disk, &path, Kind::Truncations, TRUNCATIONS_BYTES_MAX)?;
            plan.truncations = stored.unwrap_or_default();
            plan.pending_truncation = plan.truncations.pending;
        }
        if let Some(restart) = plan.truncations.restart {
            return Ok(Self {
                log_start: restart.offset,
                obsolete: names.iter().filter_map(|entry| base_of(&entry.name, "log")).collect(),
                truncations: plan.truncations,
                leftovers: plan.leftovers,
                has_quarantine: plan.has_quarantine,
                replaced: stored_replacements(disk, dir, names)?,
                removals_end: removals::stored(disk, dir, names)?,
                ..Self::default()
            });
        }
        if has(LOG_START_FILE) {
            let path = dir.join(LOG_START_FILE);
            let stored = state_file::read(disk, &path, Kind::LogStart, LOG_START_BYTES_MAX)?;
            plan.log_start = stored.unwrap_or(0);
        }
        plan.replaced = stored_replacements(disk, dir, names)?;
        plan.removals_end = removals::stored(disk, dir, names)?;
        let files: Vec<(Offset, u64)> = names
            .iter()
            .filter_map(|entry| Some((base_of(&entry.name, "log")?, entry.bytes)))
            .collect();
        let compacted = Compacted::new(&plan.replaced, &files);
        let (merged, files): (Vec<_>, Vec<_>) =
            files.into_iter().partition(|&(base, _)| compacted.has_merged(base));
        match checkpoint.filter(|checkpoint| checkpoint.incarnation == meta.incarnation) {
            Some(checkpoint) => plan.apply_checkpoint(checkpoint, &files, &compacted),
            None => plan.apply_index_seals(disk, dir, meta, names, &files),
        }
        plan.obsolete.extend(merged.into_iter().map(|(base, _)| base));
        if plan.durable_end <= plan.log_start {
            // All of it was deleted.
            plan.durable_end = 0;
        }
        Ok(plan)
    }

    fn apply_checkpoint(
        &mut self,
        checkpoint: Checkpoint,
        files: &[(Offset, u64)],
        compacted: &Compacted,
    ) {
        let bytes_of =
            |base: Offset| files.iter().find(|&&(other, _)| other == base).map(|&(_, bytes)| bytes);
        self.log_start = self.log_start.max(checkpoint.log_start);
        self.epochs = Some(checkpoint.epochs);
        // The checkpoint is not valid above the lowest offset to which the log was truncated since.
        let lowest = self.truncations.lowest_since(checkpoint.truncations);
        let limit =
            lowest.unwrap_or(Offset::MAX).min(self.pending_truncation.unwrap_or(Offset::MAX));
        self.durable_end = checkpoint.flushed_offset.min(limit);
        let point = checkpoint.recovery_point.filter(|point| point.at.offset <= limit);
        self.clean = checkpoint.clean && lowest.is_none() && self.pending_truncation.is_none();
        // Missing segments at the start are no damage: retention deleted them.
        let first = files.first().map_or(Offset::MAX, |&(base, _)| base);
        // Segments may have been compacted since the checkpoint, even that of the recovery point if
        // it was rolled.
        let point = point.filter(|point| !compacted.has_merged(point.segment_base));
        let rolled = point.and_then(|point| compacted.segment(point.segment_base));
        let point = point.filter(|_| rolled.is_none());
        let kept: Vec<_> = checkpoint
            .sealed
            .into_iter()
            .filter(|sealed| !compacted.has_merged(sealed.base))
            .map(|sealed| compacted.segment(sealed.base).unwrap_or(sealed))
            .chain(rolled)
            .filter(|sealed| sealed.end.offset <= limit)
            .collect();
        let mut next = 0;
        for sealed in kept.into_iter().skip_while(|sealed| sealed.base < first) {
            match bytes_of(sealed.base) {
                Some(bytes) if bytes >= sealed.end.position => self.sealed.push(sealed),
                _ => self.missing.push(sealed.base.max(self.log_start)..sealed.end.offset),
            }
            next = sealed.end.offset;
        }
        let point = point.filter(|point| {
            next = point.segment_base;
            if next < first && first < Offset::MAX {
                // Retention deleted this segment as well, on a disk that was too full to record the
                // log start.
                self.log_start = self.log_start.max(first);
                return false;
            }
            let bytes = bytes_of(point.segment_base);
            if bytes.is_none_or(|bytes| bytes < point.at.position) {
                // These offsets are lost, except for those below the log start.
                self.missing.push(point.segment_base.max(self.log_start)..point.at.offset);
            }
            bytes.is_some()
        });
        if let Some(first) = self.sealed.first().map(|sealed| sealed.base).or(point.map(|_| next)) {
            self.log_start = self.log_start.max(first);
        }
        self.recovery_point = point;
        let (scan, known): (Vec<_>, Vec<_>) =
            files.iter().map(|&(base, _)| base).partition(|&base| base >= next);
        self.scan = scan;
        // These segments were deleted, but a power loss has brought them back.
        self.obsolete = known;
        self.obsolete.retain(|base| {
            *base < self.log_start && !self.sealed.iter().any(|sealed| sealed.base == *base)
        });
    }

    /// Plans a recovery without a checkpoint: all segments are scanned, and only the seals of the
    /// indexes show what was durable.
    fn apply_index_seals<D: Disk>(
        &mut self,
        disk: &D,
        dir: &Path,
        meta: &PartitionMeta,
        names: &[DirEntry],
        files: &[(Offset, u64)],
    ) {
        for base in names.iter().filter_map(|entry| base_of(&entry.name, "index")) {
            if let Some(index) = read_index(disk, dir, meta, base)
                && files.iter().any(|&(other, _)| other == base)
            {
                self.durable_end = self.durable_end.max(index.seal.offset);
            }
        }
        self.durable_end = self.durable_end.min(self.pending_truncation.unwrap_or(Offset::MAX));
        self.scan = files.iter().map(|&(base, _)| base).collect();
    }
}

/// The segments whose files are the ones that compaction has written, by their base offsets.
struct Compacted(BTreeMap<Offset, IndexEntry>);

impl Compacted {
    fn new(replaced: &[ReplacedSegment], files: &[(Offset, u64)]) -> Self {
        let is_there = |entry: &&ReplacedSegment| {
            let found = files.binary_search_by_key(&entry.base, |&(base, _)| base);
            found.is_ok_and(|index| files[index].1 == entry.file_bytes)
        };
        let found = replaced.iter().filter(is_there).map(|entry| (entry.base, entry.end));
        let mut segments: BTreeMap<_, _> = found.collect();
        let mut end = 0;
        segments.retain(|&base, entry| {
            // Otherwise it was merged into the one before it later.
            let is_current = base >= end;
            if is_current {
                end = entry.offset;
            }
            is_current
        });
        Self(segments)
    }

    fn segment(&self, base: Offset) -> Option<SealedSegment> {
        Some(SealedSegment { base, end: *self.0.get(&base)? })
    }

    /// Whether the batches of the segment with this base are in another one. Its own file may still
    /// be there.
    fn has_merged(&self, base: Offset) -> bool {
        self.0.range(..base).next_back().is_some_and(|(_, end)| end.offset > base)
    }
}

/// See [`super::Extent::read`].
pub(super) fn read_extent<D: Disk>(disk: &D, dir: &Path) -> Result<super::Extent, OpenError> {
    let log_start = dir.join(LOG_START_FILE);
    let log_start = state_file::read(disk, &log_start, Kind::LogStart, LOG_START_BYTES_MAX)?;
    let truncations = dir.join(TRUNCATIONS_FILE);
    let truncations: Option<Truncations> =
        state_file::read(disk, &truncations, Kind::Truncations, TRUNCATIONS_BYTES_MAX)?;
    let cut = truncations.and_then(|truncations| match truncations.restart {
        Some(_) => Some(0),
        None => truncations.pending,
    });
    Ok(super::Extent { log_start: log_start.unwrap_or(0), cut })
}

/// The index file of a segment, if there is a valid one.
pub(super) fn read_index<D: Disk>(
    disk: &D,
    dir: &Path,
    meta: &PartitionMeta,
    base: Offset,
) -> Option<IndexFile> {
    let path = dir.join(format!("{base:020}.index"));
    state_file::read_cache(disk, &path, Kind::Index, INDEX_FILE_BYTES_MAX)
        .filter(|index: &IndexFile| index.is_consistent(base, meta.salt(base)))
}

fn stored_replacements<D: Disk>(
    disk: &D,
    dir: &Path,
    names: &[DirEntry],
) -> Result<Vec<ReplacedSegment>, OpenError> {
    if !names.iter().any(|entry| entry.name == REPLACED_FILE) {
        return Ok(Vec::new());
    }
    let path = dir.join(REPLACED_FILE);
    let stored = state_file::read(disk, &path, Kind::Compacted, REPLACED_BYTES_MAX)?;
    Ok(stored.unwrap_or_default())
}

/// The temporary files of interrupted writes and compactions.
fn leftovers(names: &[DirEntry]) -> Vec<String> {
    let unfinished = |entry: &&DirEntry| {
        !entry.is_dir && (has_extension(entry, "tmp") || has_extension(entry, CLEANED_EXTENSION))
    };
    names.iter().filter(unfinished).map(|entry| entry.name.clone()).collect()
}

fn has_extension(entry: &DirEntry, extension: &str) -> bool {
    Path::new(&entry.name).extension().is_some_and(|found| found == extension)
}
