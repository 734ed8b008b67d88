//! Writes the new segment of a repair, and decides which batches of another replica may go into it.
//!
//! Two records with the same offset and leader epoch are the same record. A batch is therefore
//! accepted if its CRC is valid and the log's own epoch history has its epoch at its offsets.
//!
//! Replicas compact independently. They differ in which records a batch still has and in how empty
//! batches are merged, which does no harm. But a record must never be combined with a log that has
//! dropped the tombstone or abort marker that removed it; see [`RepairJob::check_compaction`].

use std::{fmt, ops::Range, sync::Arc};

use bytes::Bytes;
use tidemark_protocol::{
    LeaderEpoch, Offset,
    batch::{Batch, BatchHeader, batches},
    ids::NO_TIMESTAMP,
};

use super::{
    CompactionState, NEW_INDEX_FILE, NEW_SEGMENT_FILE, RepairError, Target, discard, file_bytes,
    transactions,
};
use crate::{
    ReadOutcome, Residency,
    compaction::{CleanedSegment, OFFSETS_MAX, Output, empty},
    config::{APPEND_BYTES_MAX, SEGMENT_BYTES_MAX},
    disk::{Disk, DiskError},
    epochs::EpochHistory,
    error::{ReadError, StorageError},
    index::IndexFile,
    log::{Log, LogReader, Shared, compact::ReplacedSegment, quarantine},
    meta::PartitionMeta,
    segment::{INDEX_FILE_BYTES_MAX, Segment, SegmentStart, first_entry},
    state_file::{self, Kind},
};

/// Bytes of the log's own batches that one step copies.
const STEP_BYTES: usize = 1 << 20;
/// The largest file that a repair writes.
const FILE_BYTES_MAX: u64 = SEGMENT_BYTES_MAX + APPEND_BYTES_MAX;

/// Writes a replacement for one segment, or a segment for a gap. May be run on any thread.
pub struct RepairJob<D: Disk> {
    shared: Arc<Shared<D>>,
    target: Target<D>,
    meta: PartitionMeta,
    truncations: u64,
    epochs: EpochHistory,
    index_interval_bytes: u64,
    segment_bytes: u64,
    own: CompactionState,
    /// Compaction may have removed aborted records below this offset, and the broker has then
    /// forgotten that they were aborted.
    compacted_end: Offset,
    /// Offsets below this one come from another replica even if they are intact.
    replaced_end: Offset,
    /// The new file and its base offset, from the first batch on.
    output: Option<(Offset, Output<D::File>)>,
    next_offset: Offset,
    /// No record before `next_offset` is superseded by one below this offset.
    cleaned_end: Offset,
    /// Tombstones below this offset may be missing in the batches of other replicas.
    removals_end: Offset,
    has_foreign_batches: bool,
}

/// What a [`RepairJob`] has done or needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairStep {
    /// It has copied this many bytes of the log's own batches.
    Copied(usize),
    /// It needs [`RepairJob::add`] with batches for these offsets, or for the first of them.
    Needs(Range<Offset>),
    Complete,
}

/// The new segment of a [`RepairJob`], to be passed to [`Log::install_repair`].
pub struct RepairOutcome<D: Disk> {
    pub(super) shared: Arc<Shared<D>>,
    pub(super) target: Target<D>,
    pub(super) truncations: u64,
    pub(super) own_removals_end: Offset,
    pub(super) removals_end: Offset,
    pub(super) new: Arc<Segment<D>>,
    pub(super) mark: ReplacedSegment,
    /// Whether the old index describes the new file too, as it does unless the log is compacted.
    pub(super) is_index_valid: bool,
}

impl<D: Disk> fmt::Debug for RepairJob<D> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("RepairJob").field("offsets", &self.target.offsets).finish_non_exhaustive()
    }
}

impl<D: Disk> fmt::Debug for RepairOutcome<D> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("RepairOutcome").field("new", &self.new).finish_non_exhaustive()
    }
}

impl<D: Disk> RepairJob<D> {
    pub(super) fn new(log: &Log<D>, target: Target<D>) -> Self {
        let (own, start) = (log.compaction_state(), target.offsets.start);
        let compacted = log.replaced.iter().filter(|_| log.config.cleanup.compact);
        // What is copied must be verified against the index, however recently it was read.
        log.reader().verify_again(start);
        Self {
            shared: Arc::clone(&log.shared),
            target,
            meta: log.meta,
            truncations: log.truncations.count(),
            epochs: log.epochs.clone(),
            index_interval_bytes: log.config.index_interval_bytes,
            segment_bytes: log.config.segment_limit(),
            own,
            compacted_end: compacted.map(|segment| segment.end.offset).max().unwrap_or(0),
            replaced_end: 0,
            output: None,
            next_offset: start,
            cleaned_end: if start == log.log_start_offset() {
                Offset::MAX
            } else {
                own.cleaned_end
            },
            removals_end: 0,
            has_foreign_batches: false,
        }
    }

    /// Takes all offsets below `end` from another replica, intact or not: the answer to
    /// [`RepairError::CompactedFurther`]. The caller must do so for each segment from the log start
    /// on, and pass the [`Self::cleaned_end`] of the previous job, or [`Offset::MAX`] for the first.
    #[must_use]
    pub fn replacing_below(self, end: Offset, cleaned_end: Offset) -> Self {
        Self { replaced_end: end, cleaned_end, ..self }
    }

    /// See [`Self::replacing_below`].
    pub fn cleaned_end(&self) -> Offset {
        self.cleaned_end
    }

    /// A replica that has compacted this far is not refused with [`RepairError::CompactedLess`].
    pub fn cleaned_end_needed(&self) -> Offset {
        self.own.removals_end.max(self.compacted_end)
    }

    /// The offsets that the job has yet to write. It may complete before the end of a gap.
    pub fn remaining(&self) -> Range<Offset> {
        self.next_offset..self.target.offsets.end
    }

    /// The end of the last corrupt range that begins before the end of this job. That is as far as
    /// [`Self::replacing_below`] has to reach, and the other replica may be corrupt after it.
    pub fn damaged_end(&self) -> Offset {
        let ranges = quarantine::all(&self.shared);
        let last = ranges.iter().rfind(|range| range.start < self.target.offsets.end);
        last.map_or(0, |range| range.end)
    }

    /// Whether the log has no batches for the remaining offsets.
    pub fn is_in_gap(&self) -> bool {
        self.next_offset >= self.target.stored_end
    }

    /// Whether [`Self::add`] has accepted anything.
    pub fn has_foreign_batches(&self) -> bool {
        self.has_foreign_batches
    }

    /// Copies the next of the log's own batches if they are intact. Blocks.
    pub fn step(&mut self) -> Result<RepairStep, RepairError> {
        let Range { start, end } = self.remaining();
        let is_full = self.output.as_ref().is_some_and(|(base, output)| {
            output.bytes() >= self.segment_bytes || start - base >= OFFSETS_MAX
        });
        if start == end || (self.is_in_gap() && is_full) {
            return Ok(RepairStep::Complete);
        }
        if self.is_in_gap() {
            return Ok(RepairStep::Needs(start..end));
        }
        if start < self.replaced_end {
            return Ok(RepairStep::Needs(start..end.min(self.replaced_end)));
        }
        let reader = LogReader::new(Arc::clone(&self.shared));
        let mut copied = 0;
        match read_copy(&reader, start..end) {
            Ok(bytes) => {
                for batch in batches(bytes).map_while(Result::ok) {
                    // The bytes may have changed since the read verified them, and the new index
                    // would confirm them.
                    let epoch = self.epochs.epoch_at(self.next_offset);
                    let has_epoch = epoch.is_none_or(|epoch| epoch == batch.header.leader_epoch);
                    if !has_epoch || batch.verify_crc().is_err() {
                        break;
                    }
                    let Some(bytes) = self.fitted(&batch, end) else { break };
                    self.put(&bytes)?;
                    self.cleaned_end = self.cleaned_end.min(self.own.cleaned_end);
                    copied += bytes.len();
                }
            }
            Err(error @ ReadError::OutOfRange { .. }) => {
                return Err(StorageError::from(error).into());
            }
            Err(ReadError::Corrupt { .. } | ReadError::Disk(_)) => {}
        }
        if copied > 0 {
            return Ok(RepairStep::Copied(copied));
        }
        let quarantined = reader.quarantined();
        let range = quarantined.iter().find(|range| range.end > start);
        Ok(RepairStep::Needs(start..range.map_or(end, |range| range.end.min(end))))
    }

    /// Adds another replica's batches for the offsets that [`RepairStep::Needs`] has named, which
    /// end at `until`. It adds at least one, or fails and may be called again with other batches.
    /// `theirs.cleaned_end` must be from before they were read, and `theirs.removals_end` from after.
    pub fn add(
        &mut self,
        bytes: Bytes,
        until: Offset,
        theirs: CompactionState,
    ) -> Result<(), RepairError> {
        let start = self.next_offset;
        let mut outcome = Err(RepairError::Invalid("there are none".to_owned()));
        for batch in batches(bytes) {
            outcome = batch
                .and_then(|batch| batch.verify_crc().map(|()| batch))
                .map_err(|error| RepairError::Invalid(error.to_string()))
                .and_then(|batch| self.add_one(&batch, until, theirs));
            if outcome.is_err() || self.next_offset >= until {
                break;
            }
        }
        if self.next_offset == start || matches!(outcome, Err(RepairError::Storage(_))) {
            return outcome;
        }
        self.cleaned_end = self.cleaned_end.min(theirs.cleaned_end);
        self.removals_end = self.removals_end.max(theirs.removals_end.min(self.next_offset));
        self.has_foreign_batches = true;
        Ok(())
    }

    fn add_one(
        &mut self,
        batch: &Batch,
        until: Offset,
        theirs: CompactionState,
    ) -> Result<(), RepairError> {
        let offset = self.next_offset;
        if self.epochs.epoch_at(offset).is_none() {
            let reason = "this replica has lost the epoch history to check them against";
            return Err(RepairError::Invalid(reason.to_owned()));
        }
        let Some(bytes) = self.fitted(batch, until) else {
            let base = batch.header.base_offset;
            return Err(if self.has_epoch(&batch.header, offset) {
                RepairError::Invalid(format!("the one at {base} does not fit at {offset}"))
            } else {
                RepairError::Diverged { offset }
            });
        };
        let header = parse(&bytes);
        if !self.has_epoch(&header, offset) || !self.has_epoch(&header, header.last_offset()) {
            return Err(RepairError::Diverged { offset });
        }
        self.check_compaction(&header, theirs)?;
        self.put(&bytes)
    }

    fn has_epoch(&self, header: &BatchHeader, offset: Offset) -> bool {
        self.epochs.epoch_at(offset) == Some(header.leader_epoch)
    }

    /// Checks that a batch of another replica brings no removed record back.
    fn check_compaction(
        &self,
        header: &BatchHeader,
        theirs: CompactionState,
    ) -> Result<(), RepairError> {
        let (start, end) = (self.next_offset, header.next_offset());
        // The batch may lack a tombstone for an earlier record of this log.
        if theirs.removals_end > start && self.cleaned_end < theirs.removals_end.min(end) {
            return Err(RepairError::CompactedFurther);
        }
        // This log may lack a later tombstone for a record of the batch.
        let lacks_tombstone = header.record_count > 0
            && self.own.removals_end > end
            && theirs.cleaned_end < self.own.removals_end;
        let may_be_aborted = header.is_transactional()
            && !header.is_control()
            && self.compacted_end > start
            && theirs.aborted_from < end;
        if lacks_tombstone || may_be_aborted { Err(RepairError::CompactedLess) } else { Ok(()) }
    }

    /// The batch, if it continues the new segment. An empty one is cut to the offsets from
    /// `next_offset` to `until`.
    fn fitted(&self, batch: &Batch, until: Offset) -> Option<Bytes> {
        let (header, start) = (&batch.header, self.next_offset);
        let (base, end) = (header.base_offset, header.next_offset());
        if !(base..end).contains(&start) {
            return None;
        }
        if header.record_count == 0 && !header.is_control() && (base < start || end > until) {
            let delta = u32::try_from(end.min(until) - start - 1).ok()?;
            return Some(empty(start, header.leader_epoch, delta, header.max_timestamp));
        }
        // The log may start inside its first batch.
        let lowest = match (&self.output, &self.target.old) {
            (Some(_), _) => start,
            (None, Some(old)) => old.base,
            (None, None) => self.target.stored_end,
        };
        (base >= lowest && end <= self.target.offsets.end).then(|| batch.bytes().clone())
    }

    fn put(&mut self, batch: &[u8]) -> Result<(), RepairError> {
        let header = parse(batch);
        if self.output.is_none() {
            self.output = Some(self.begin_file(header.base_offset, header.leader_epoch)?);
        }
        let (_, output) = self.output.as_mut().expect("the file was begun");
        if output.bytes() + (batch.len() + BatchHeader::BYTES) as u64 > FILE_BYTES_MAX {
            return Err(RepairError::CompactedLess);
        }
        output.put(batch)?;
        self.next_offset = header.next_offset();
        Ok(())
    }

    /// Creates the new file for a first batch at `first`. A replacement keeps the name of the old
    /// segment, and has empty batches for its offsets below the log start.
    fn begin_file(
        &self,
        first: Offset,
        epoch: LeaderEpoch,
    ) -> Result<(Offset, Output<D::File>), StorageError> {
        let base = self.target.old.as_ref().map_or(first, |old| old.base);
        let file = self.in_directory(|shared| {
            discard(shared);
            shared.disk().create(&shared.path(NEW_SEGMENT_FILE), 0, FILE_BYTES_MAX)
        })?;
        let start = first_entry(base, self.meta.salt(base));
        let mut output = Output::new(file, start, self.index_interval_bytes);
        let mut offset = base;
        while offset < first {
            let count = (first - offset).min(OFFSETS_MAX);
            let delta = u32::try_from(count - 1).expect("at most `OFFSETS_MAX`");
            output.put(&empty(offset, epoch, delta, NO_TIMESTAMP))?;
            offset += count;
        }
        Ok((base, output))
    }

    /// Creates a file in the log's directory, unless the log was deleted.
    fn in_directory<T>(
        &self,
        create: impl FnOnce(&Shared<D>) -> Result<T, DiskError>,
    ) -> Result<T, StorageError> {
        let state_files = self.shared.state_files();
        if state_files.deleted {
            return Err(crate::FlushError::Deleted.into());
        }
        Ok(create(&self.shared)?)
    }

    /// Makes what was written durable. Blocks. If the job is not complete, the remaining offsets
    /// become a quarantined gap, and the log's own batches for them are lost.
    ///
    /// # Panics
    /// If nothing was written.
    pub fn finish(mut self) -> Result<RepairOutcome<D>, RepairError> {
        let (base, output) = self.output.take().expect("a job is finished after its first batch");
        let CleanedSegment { file, file_bytes, end, entries } =
            output.finish(file_bytes(&self.shared, base)?)?;
        let salt = self.meta.salt(base);
        let index = IndexFile { salt, seal: end, entries };
        let encoded = state_file::encode(Kind::Index, &index);
        self.in_directory(|it| it.disk().write_file(&it.path(NEW_INDEX_FILE), &encoded))?;
        let start = SegmentStart {
            recent_from: end,
            end: end.position,
            max_timestamp: end.max_timestamp,
            salt,
            capacity_bytes: file_bytes,
        };
        let new = Arc::new(Segment::new(&self.shared.files, &self.shared.dir, base, start));
        new.seal(end);
        // The file must stay open: it cannot be opened again until it has its final name.
        new.set_pinned(true);
        new.keep_older(Arc::new(index.entries));
        new.install(file);
        let old_index: Option<IndexFile> = state_file::read_cache(
            self.shared.disk(),
            &new.index_path(),
            Kind::Index,
            INDEX_FILE_BYTES_MAX,
        );
        let removals_end = self.removals_end.max(self.own.removals_end);
        if self.has_foreign_batches && removals_end > base {
            let reader = LogReader::new(Arc::clone(&self.shared));
            let from = if self.replaced_end > 0 { base } else { reader.log_start_offset() };
            transactions::check(&reader, &new, from..removals_end)?;
        }
        Ok(RepairOutcome {
            shared: self.shared,
            target: self.target,
            truncations: self.truncations,
            own_removals_end: self.own.removals_end,
            removals_end,
            new,
            mark: ReplacedSegment { base, file_bytes, end },
            is_index_valid: old_index.is_some_and(|index| index.seal == end),
        })
    }
}

/// A copy of the batches from the start of `offsets` on. Empty if they cannot be copied.
pub(super) fn read_copy<D: Disk>(
    reader: &LogReader<D>,
    offsets: Range<Offset>,
) -> Result<Bytes, ReadError> {
    let read = reader.slice(offsets.start, offsets.end, STEP_BYTES, Residency::Any)?;
    let ReadOutcome::Batches { bytes, .. } = read else { return Ok(Bytes::new()) };
    let mut copy = vec![0; bytes.len()];
    Ok(bytes.copy_front(&mut copy).map_or_else(|_| Bytes::new(), |()| copy.into()))
}

fn parse(batch: &[u8]) -> BatchHeader {
    BatchHeader::parse(batch).expect("the batch was parsed or encoded before")
}
