//! The append path: assigns offsets, writes the batches to the segment file, and publishes them.
//!
//! The order matters. Space is allocated first, so that a full disk leaves the log unchanged. Then
//! the batches are written, the segment's end is published, and finally the log end offset. Readers
//! therefore never see an offset before its bytes. Small batches may go to the
//! [write cache](super::write_cache) first.

use std::sync::{Arc, atomic::Ordering};

use smallvec::SmallVec;
use tidemark_protocol::{
    LeaderEpoch, Offset,
    batch::{Batch, BatchHeader, stamp},
};

use super::{DirtyRange, Log, Tail, WritePolicy, external_timestamp};
use crate::{
    compaction::empty_from,
    config::{APPEND_BYTES_MAX, AppendOutcome},
    disk::{Disk, DiskError, DiskFile, PAGE_BYTES},
    error::AppendError,
    index::{IndexEntry, NO_MAX_TIMESTAMP},
    segment::{self, OpenFile, Segment, SegmentStart, first_entry},
};

/// Maximum number of offsets in a segment, as in Kafka, whose tools store segment-relative offsets
/// in 31 bits.
const SEGMENT_OFFSETS_MAX: u64 = i32::MAX as u64;

/// One value per batch of an append. Most appends have one batch, and do not allocate.
type PerBatch<T> = SmallVec<T, 2>;

impl<D: Disk> Log<D> {
    /// Appends batches as the leader, assigning them the next offsets and `leader_epoch`. Appends
    /// all of them or none. The caller must have validated their contents.
    pub fn append(
        &mut self,
        batches: &[Batch],
        leader_epoch: LeaderEpoch,
        now_ms: u64,
    ) -> Result<AppendOutcome, AppendError> {
        self.append_with(WritePolicy::Through, batches, leader_epoch, now_ms)
    }

    /// Like [`Self::append`], which always writes through.
    pub fn append_with(
        &mut self,
        policy: WritePolicy,
        batches: &[Batch],
        leader_epoch: LeaderEpoch,
        now_ms: u64,
    ) -> Result<AppendOutcome, AppendError> {
        let max_bytes = self.config.max_batch_bytes;
        for batch in batches {
            let bytes = batch.bytes().len() as u64;
            if bytes > max_bytes {
                return Err(AppendError::TooLarge { bytes, max_bytes });
            }
        }
        self.append_as_leader(policy, batches, leader_epoch, now_ms)
    }

    /// Like [`Self::append`], without the limit on a batch's size, for batches that another cluster
    /// has accepted.
    pub fn append_of_any_size(
        &mut self,
        batches: &[Batch],
        leader_epoch: LeaderEpoch,
        now_ms: u64,
    ) -> Result<AppendOutcome, AppendError> {
        self.append_as_leader(WritePolicy::Through, batches, leader_epoch, now_ms)
    }

    fn append_as_leader(
        &mut self,
        policy: WritePolicy,
        batches: &[Batch],
        leader_epoch: LeaderEpoch,
        now_ms: u64,
    ) -> Result<AppendOutcome, AppendError> {
        if let Some(latest) = self.epochs.latest()
            && leader_epoch < latest
        {
            return Err(AppendError::StaleEpoch { given: leader_epoch, latest });
        }
        let mut next = self.log_end_offset();
        let placed = batches.iter().map(|batch| {
            let base = next;
            next += u64::from(batch.header.last_offset_delta) + 1;
            PlacedBatch { batch, base, epoch: leader_epoch }
        });
        self.add(policy, &placed.collect::<PerBatch<_>>(), now_ms)
    }

    /// Appends batches as a follower, keeping their offsets and epochs. Appends all of them or
    /// none. The offsets must continue the log (compaction leaves no gaps), and the epochs must not
    /// decrease.
    pub fn append_as_follower(
        &mut self,
        batches: &[Batch],
        now_ms: u64,
    ) -> Result<AppendOutcome, AppendError> {
        self.append_as_follower_with(WritePolicy::Through, batches, now_ms)
    }

    /// Like [`Self::append_as_follower`], which always writes through.
    pub fn append_as_follower_with(
        &mut self,
        policy: WritePolicy,
        batches: &[Batch],
        now_ms: u64,
    ) -> Result<AppendOutcome, AppendError> {
        let mut expected = self.log_end_offset();
        let mut latest = self.epochs.latest().unwrap_or(0);
        let partial = batches.first().and_then(|first| empty_from(&first.header, expected));
        let (partial, rest) = match &partial {
            Some(partial) => (std::slice::from_ref(partial), &batches[1..]),
            None => (&[][..], batches),
        };
        for Batch { header, .. } in partial.iter().chain(rest) {
            if header.base_offset != expected {
                return Err(AppendError::NotContiguous { given: header.base_offset, expected });
            }
            if header.leader_epoch < latest {
                return Err(AppendError::StaleEpoch { given: header.leader_epoch, latest });
            }
            expected = header.next_offset();
            latest = header.leader_epoch;
        }
        let placed = partial.iter().chain(rest).map(PlacedBatch::as_it_is);
        self.add(policy, &placed.collect::<PerBatch<_>>(), now_ms)
    }

    fn add(
        &mut self,
        policy: WritePolicy,
        placed: &[PlacedBatch<'_>],
        now_ms: u64,
    ) -> Result<AppendOutcome, AppendError> {
        if self.shared.is_fenced() {
            return Err(AppendError::Fenced);
        }
        let (Some(first), Some(last)) = (placed.first(), placed.last()) else {
            return Err(AppendError::Empty);
        };
        let bytes = placed.iter().map(|placed| placed.batch.bytes().len() as u64).sum();
        if bytes > APPEND_BYTES_MAX {
            return Err(AppendError::TooLarge { bytes, max_bytes: APPEND_BYTES_MAX });
        }
        let next_offset = last.next_offset();
        if !(policy == WritePolicy::Behind && self.cache(placed, bytes, next_offset)?) {
            self.write_cached()?;
            self.write(placed, bytes, next_offset, now_ms)?;
        }
        for placed in placed {
            self.assign_epoch(placed.epoch, placed.base);
        }
        self.shared.log_end.store(next_offset, Ordering::Release);
        let max_timestamp = placed.iter().map(|placed| placed.batch.header.max_timestamp).max();
        Ok(AppendOutcome {
            base_offset: first.base,
            next_offset,
            bytes,
            leader_epoch: last.epoch,
            max_timestamp_ms: external_timestamp(max_timestamp.unwrap_or(NO_MAX_TIMESTAMP)),
        })
    }

    /// Writes new batches to the last segment, or to a new one. The write cache must be empty.
    fn write(
        &mut self,
        placed: &[PlacedBatch<'_>],
        bytes: u64,
        next_offset: Offset,
        now_ms: u64,
    ) -> Result<(), AppendError> {
        let file = self.tail_for(bytes, next_offset, now_ms)?;
        self.mark_unflushed_commits()?;
        let tail = self.tail.as_ref().expect("`tail_for` leaves a tail");
        let (segment, start) = (Arc::clone(&tail.segment), tail.at.position);
        segment.allocate(&file, start + bytes)?;
        if file.begins_append_period(now_ms) {
            file.check_page_before(start);
        }
        if let Err(error) = copy(&file, start, placed) {
            if self.leave_unreadable_tail(&file, start) {
                return self.write(placed, bytes, next_offset, now_ms);
            }
            // Whole batches may have been written after the log end, where a recovery would accept
            // them.
            if file.file.zero(start..start + bytes).is_err() {
                self.shared.fenced.store(true, Ordering::Release);
            }
            return Err(error.into());
        }
        self.note_dirty(&segment, Arc::clone(&file), start);
        self.written(&file, placed);
        self.tail.as_mut().expect("it was there").created_ms.get_or_insert(now_ms);
        Ok(())
    }

    /// A write into a partly filled page has to read that page first. If it is unreadable, nothing was
    /// written: this quarantines its batches and rolls the segment. Returns whether it did.
    #[cold]
    fn leave_unreadable_tail(&mut self, file: &OpenFile<D>, end: u64) -> bool {
        let page = end - end % PAGE_BYTES..end;
        let (Err(error), Some(tail)) = (file.load(page.clone()), &self.tail) else { return false };
        if page.is_empty() || !error.is_unreadable() {
            return false;
        }
        let floor = tail.segment.floor(|entry| entry.position <= page.start);
        let from = floor.map_or(tail.segment.base, |floor| floor.offset);
        self.roll();
        self.reader().verify(from..Offset::MAX, drop).is_ok()
    }

    /// The file of a tail segment that has room for `bytes` more. Rolls the segment and creates a
    /// new one if necessary.
    fn tail_for(
        &mut self,
        bytes: u64,
        next_offset: Offset,
        now_ms: u64,
    ) -> Result<Arc<OpenFile<D>>, AppendError> {
        let limit = self.config.segment_limit();
        if self.tail.as_ref().is_some_and(|tail| !self.fits(tail, bytes, next_offset)) {
            self.roll();
        }
        match &self.tail {
            Some(tail) if !tail.rolled => match self.dirty.last() {
                Some(dirty) if Arc::ptr_eq(&dirty.segment, &tail.segment) => {
                    Ok(Arc::clone(&dirty.file))
                }
                _ => Ok(tail.segment.file()?),
            },
            _ => self.begin_segment(bytes, limit.max(APPEND_BYTES_MAX), now_ms),
        }
    }

    /// Whether the last segment has room for `bytes` after those that are written.
    pub(super) fn fits(&self, tail: &Tail<D>, bytes: u64, next_offset: Offset) -> bool {
        let limit = self.config.segment_limit().min(tail.segment.capacity_bytes());
        tail.at.position + bytes <= limit && next_offset - tail.segment.base <= SEGMENT_OFFSETS_MAX
    }

    pub(super) fn begin_segment(
        &mut self,
        bytes: u64,
        capacity_bytes: u64,
        now_ms: u64,
    ) -> Result<Arc<OpenFile<D>>, AppendError> {
        assert_eq!(self.cached_bytes(), 0, "cached batches belong to the last segment");
        if !self.dir_exists {
            self.shared.create_dir()?;
            self.dir_exists = true;
        }
        if !self.meta_written {
            // Without it, another partition that later gets this directory could mistake the
            // batches for its own.
            self.meta.write_unsynced(self.shared.disk(), &self.shared.dir)?;
            self.meta_written = true;
        }
        let base = self.log_end_offset();
        let salt = self.meta.salt(base);
        let start = SegmentStart::empty(base, salt, capacity_bytes);
        let segment = Segment::create(&self.shared.files, &self.shared.dir, base, start, bytes)?;
        let file = segment.file()?;
        self.names_created += 1;
        self.segments_with(|list| list.push(Arc::clone(&segment)));
        self.tail = Some(Tail {
            segment,
            at: first_entry(base, salt),
            last_batch: 0,
            indexed: 0,
            index_saved: 0,
            created_ms: Some(now_ms),
            rolled: false,
        });
        Ok(file)
    }

    /// Rolls the last segment unless it is empty, or its cached batches cannot be written. The next
    /// append starts a new one.
    pub(super) fn roll(&mut self) {
        if let Err(error) = self.write_cached() {
            // The next flush reports it.
            tracing::debug!(%error, "a segment is not rolled");
            return;
        }
        let Some(tail) = &mut self.tail else { return };
        if tail.rolled || tail.at.position == 0 {
            return;
        }
        tail.rolled = true;
        tail.segment.seal(tail.at);
        match self.dirty.last_mut() {
            Some(dirty) if Arc::ptr_eq(&dirty.segment, &tail.segment) => dirty.seal = Some(tail.at),
            _ => {
                // The segment is flushed already, but its seal has yet to be written.
                let Ok(file) = tail.segment.file() else { return };
                let from = tail.at.position;
                let segment = Arc::clone(&tail.segment);
                self.dirty.push(DirtyRange { segment, file, from, seal: Some(tail.at) });
            }
        }
    }

    pub(super) fn note_dirty(
        &mut self,
        segment: &Arc<Segment<D>>,
        file: Arc<OpenFile<D>>,
        from: u64,
    ) {
        let known = self.dirty.last().is_some_and(|dirty| Arc::ptr_eq(&dirty.segment, segment));
        if !known {
            segment.set_pinned(true);
            self.dirty.push(DirtyRange { segment: Arc::clone(segment), file, from, seal: None });
        }
    }

    /// Moves the tail past batches that were just written to its file, indexes and publishes them.
    pub(super) fn written(&mut self, file: &OpenFile<D>, placed: &[PlacedBatch<'_>]) {
        let tail = self.tail.as_mut().expect("there is a tail to append to");
        let (start, interval) = (tail.at.position, self.config.index_interval_bytes);
        for placed in placed {
            if tail.at.position >= tail.indexed + interval {
                tail.segment.recent.push(tail.at);
                tail.indexed = tail.at.position;
            }
            tail.segment.recent.count(tail.at.position, &placed.batch.header);
            let timestamp = placed.batch.header.max_timestamp;
            tail.last_batch = tail.at.position;
            tail.at = IndexEntry {
                offset: placed.next_offset(),
                position: tail.at.position + placed.batch.bytes().len() as u64,
                chain: segment::chain(tail.at.chain, &placed.header()),
                max_timestamp: tail.at.max_timestamp.max(timestamp),
            };
        }
        file.mark_verified(start..tail.at.position);
        tail.segment.publish(tail.at);
    }
}

/// A batch with its assigned offset and epoch.
pub(super) struct PlacedBatch<'a> {
    pub(super) batch: &'a Batch,
    base: Offset,
    epoch: LeaderEpoch,
}

impl<'a> PlacedBatch<'a> {
    /// A batch that keeps the offset and epoch in its header.
    pub(super) fn as_it_is(batch: &'a Batch) -> Self {
        Self { batch, base: batch.header.base_offset, epoch: batch.header.leader_epoch }
    }

    fn next_offset(&self) -> Offset {
        self.base + u64::from(self.batch.header.last_offset_delta) + 1
    }

    /// The header as it is written to disk.
    pub(super) fn header(&self) -> [u8; BatchHeader::BYTES] {
        let mut header = [0; BatchHeader::BYTES];
        header.copy_from_slice(&self.batch.bytes()[..BatchHeader::BYTES]);
        stamp(&mut header, self.base, self.epoch);
        header
    }
}

/// Copies batches into the file. A batch that is torn by a crash fails its CRC check.
fn copy<D: Disk>(
    file: &OpenFile<D>,
    start: u64,
    placed: &[PlacedBatch<'_>],
) -> Result<(), DiskError> {
    let headers: PerBatch<_> = placed.iter().map(PlacedBatch::header).collect();
    let payloads = placed.iter().map(|placed| &placed.batch.bytes()[BatchHeader::BYTES..]);
    let parts = headers.iter().zip(payloads).flat_map(|(header, payload)| [header, payload]);
    file.file.append_at(start, &parts.collect::<SmallVec<_, 4>>())
}
