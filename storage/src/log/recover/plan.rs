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
    file_names::{
        EPOCHS_FILE, LOG_START_FILE, LOST_CHECKPOINT_FILE, QUARANTINE_FILE, REPLACED_FILE,
        TRUNCATIONS_FILE, UNFLUSHED_COMMITS_FILE,
    },
    index::{IndexEntry, IndexFile},
    log::{
        compact::{REPLACED_BYTES_MAX, ReplacedSegment},
        removals, start,
    },
    meta::PartitionMeta,
    segment::{INDEX_FILE_BYTES_MAX, base_of},
    state_file::{self, Kind},
    truncations::{TRUNCATIONS_BYTES_MAX, Truncations},
};

/// What a recovery has to do.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they say which files exist")]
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
    /// Segments to take over unread. Those whose files are missing leave gaps.
    pub sealed: Vec<SealedSegment>,
    /// Base offsets of those among them whose files are too short.
    pub short: Vec<Offset>,
    /// Base offsets of the segments to scan.
    pub scan: Vec<Offset>,
    /// Segments below the log start that are not in the checkpoint, and segments that compaction
    /// has merged into others.
    pub obsolete: Vec<Offset>,
    /// The name of the start marker, if it is newer than `log-start`.
    pub start_marker: Option<String>,
    /// The checkpoint's epoch history, and the offset up to which that is valid.
    pub epochs: Vec<EpochStart>,
    pub epochs_end: Offset,
    pub has_epochs: bool,
    pub has_unflushed_commits: bool,
    pub has_quarantine: bool,
    pub has_lost_checkpoint: bool,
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
            has_unflushed_commits: has(UNFLUSHED_COMMITS_FILE),
            has_quarantine: has(QUARANTINE_FILE),
            has_lost_checkpoint: has(LOST_CHECKPOINT_FILE),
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
                has_lost_checkpoint: plan.has_lost_checkpoint,
                replaced: stored_replacements(disk, dir, names)?,
                removals_end: removals::stored(disk, dir, names)?,
                ..Self::default()
            });
        }
        if has(LOG_START_FILE) {
            plan.log_start = start::stored(disk, dir)?.unwrap_or(0);
        }
        plan.apply_start_markers(names, meta);
        plan.replaced = stored_replacements(disk, dir, names)?;
        plan.removals_end = removals::stored(disk, dir, names)?;
        let files: Vec<(Offset, u64)> = names
            .iter()
            .filter_map(|entry| Some((base_of(&entry.name, "log")?, entry.bytes)))
            .collect();
        let compacted = Compacted::new(&plan.replaced, &files);
        let (merged, files): (Vec<_>, Vec<_>) =
            files.into_iter().partition(|&(base, _)| compacted.has_merged(base));
        let mut scanned_from = 0;
        match checkpoint.filter(|checkpoint| checkpoint.incarnation == meta.incarnation) {
            Some(checkpoint) => {
                scanned_from = plan.apply_checkpoint(checkpoint, &files, &compacted);
            }
            None => plan.scan = files.iter().map(|&(base, _)| base).collect(),
        }
        if !plan.clean {
            plan.apply_index_seals(disk, dir, meta, names, scanned_from);
        }
        plan.obsolete.extend(merged.into_iter().map(|(base, _)| base));
        if plan.durable_end <= plan.log_start {
            // All of it was deleted.
            plan.durable_end = 0;
        }
        Ok(plan)
    }

    /// A quarantined range may be all that still shows how far the log reached. That counts if it is at
    /// the log start, or if the log continued after it.
    pub(super) fn apply_quarantine(&mut self, ranges: &[Range<Offset>]) {
        let is_proof = |range: &&Range<Offset>| {
            range.contains(&self.log_start) || self.scan.binary_search(&range.end).is_ok()
        };
        let last = ranges.iter().rfind(is_proof).filter(|_| self.truncations.restart.is_none());
        if let Some(last) = last {
            let limit = self.pending_truncation.unwrap_or(Offset::MAX);
            self.durable_end = self.durable_end.max(last.end.min(limit));
        }
    }

    /// Scans the sealed segments that end after `offset`, instead of taking them over unread.
    pub(super) fn scan_from(&mut self, offset: Offset) {
        let kept = self.sealed.partition_point(|sealed| sealed.end.offset <= offset);
        let scanned = self.sealed.split_off(kept);
        let Some(last) = scanned.last() else { return };
        self.durable_end = self.durable_end.max(last.end.offset);
        self.scan.splice(..0, scanned.iter().map(|sealed| sealed.base));
        (self.recovery_point, self.clean) = (None, false);
    }

    fn apply_start_markers(&mut self, names: &[DirEntry], meta: &PartitionMeta) {
        let newest = start::marked(names, meta.incarnation);
        if let Some((offset, name)) = newest.filter(|(offset, _)| *offset > self.log_start) {
            (self.log_start, self.start_marker) = (offset, Some(name.to_owned()));
        }
        let outdated = names.iter().map(|entry| &entry.name).filter(|name| {
            start::parse_marker(name).is_some() && self.start_marker.as_ref() != Some(name)
        });
        self.leftovers.extend(outdated.cloned());
    }

    /// Returns the offset from which segments are scanned.
    fn apply_checkpoint(
        &mut self,
        checkpoint: Checkpoint,
        files: &[(Offset, u64)],
        compacted: &Compacted,
    ) -> Offset {
        let bytes_of =
            |base: Offset| files.iter().find(|&&(other, _)| other == base).map(|&(_, bytes)| bytes);
        self.log_start = self.log_start.max(checkpoint.log_start);
        // The checkpoint is not valid above the lowest offset to which the log was truncated since.
        let lowest = self.truncations.lowest_since(checkpoint.truncations);
        let limit =
            lowest.unwrap_or(Offset::MAX).min(self.pending_truncation.unwrap_or(Offset::MAX));
        self.durable_end = checkpoint.flushed_offset.min(limit);
        self.epochs_end = if checkpoint.epochs.is_empty() { 0 } else { self.durable_end };
        self.epochs = checkpoint.epochs;
        let point = checkpoint.recovery_point.filter(|point| point.at.offset <= limit);
        self.clean = checkpoint.clean && lowest.is_none() && self.pending_truncation.is_none();
        // Segments may have been compacted since the checkpoint, even that of the recovery point if
        // it was rolled.
        let sealed_before = point.map_or(0, |point| point.segment_base);
        let point = point.filter(|point| !compacted.has_merged(point.segment_base));
        let rolled = point.and_then(|point| compacted.segment(point.segment_base));
        let point = point.filter(|_| rolled.is_none());
        let mut kept: Vec<_> = checkpoint
            .sealed
            .into_iter()
            .filter(|sealed| !compacted.has_merged(sealed.base))
            .map(|sealed| compacted.segment(sealed.base).unwrap_or(sealed))
            .chain(rolled)
            .filter(|sealed| sealed.end.offset <= limit)
            .collect();
        // A repair may have filled a gap since the checkpoint. That also counts if a truncation has
        // voided the recovery point, because only the files after the last sealed one are scanned.
        let sealed_before = sealed_before.max(kept.last().map_or(0, |last| last.end.offset));
        for (&base, &end) in compacted.0.range(..sealed_before) {
            let index = kept.partition_point(|sealed| sealed.base <= base);
            let before = kept[..index].last().filter(|sealed| sealed.end.offset > base);
            let is_in_gap = before.is_none_or(|sealed| bytes_of(sealed.base).is_none());
            if is_in_gap && end.offset > self.log_start && end.offset <= limit {
                kept.insert(index, SealedSegment { base, end });
            }
        }
        let mut next = 0;
        for sealed in kept {
            if let Some(bytes) = bytes_of(sealed.base) {
                self.sealed.push(sealed);
                if bytes < sealed.end.position {
                    self.short.push(sealed.base);
                }
            }
            next = sealed.end.offset;
        }
        let point = point.filter(|point| {
            next = point.segment_base;
            let bytes = bytes_of(point.segment_base);
            // A scan finds out how much is left.
            self.clean &= bytes.is_some_and(|bytes| bytes >= point.at.position);
            bytes.is_some()
        });
        self.recovery_point = point;
        let (scan, known): (Vec<_>, Vec<_>) =
            files.iter().map(|&(base, _)| base).partition(|&base| base >= next);
        self.scan = scan;
        // These segments were deleted, but a power loss has brought them back.
        self.obsolete = known;
        self.obsolete.retain(|base| {
            *base < self.log_start && !self.sealed.iter().any(|sealed| sealed.base == *base)
        });
        next
    }

    /// The seals of the indexes show what became durable after the checkpoint, or without one. An
    /// index counts even if its segment is missing.
    fn apply_index_seals<D: Disk>(
        &mut self,
        disk: &D,
        dir: &Path,
        meta: &PartitionMeta,
        names: &[DirEntry],
        from: Offset,
    ) {
        let bases = names.iter().filter_map(|entry| base_of(&entry.name, "index"));
        for base in bases.filter(|base| *base >= from) {
            if let Some(index) = read_index(disk, dir, meta, base) {
                self.durable_end = self.durable_end.max(index.seal.offset);
            }
        }
        self.durable_end = self.durable_end.min(self.pending_truncation.unwrap_or(Offset::MAX));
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
    let mut log_start = start::stored(disk, dir)?;
    if let Ok(Some(meta)) = PartitionMeta::read_any(disk, dir) {
        let names = disk.list(dir)?;
        log_start = log_start.max(start::marked(&names, meta.incarnation).map(|it| it.0));
    }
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
