//! Scans one segment batch by batch and verifies everything.

use std::{ops::Range, sync::Arc};

use tidemark_protocol::{LeaderEpoch, Offset, batch::BatchHeader};

use crate::{
    checkpoint::RecoveryPoint,
    disk::{Disk, DiskError, DiskFile},
    epochs::EpochHistory,
    index::{IndexEntry, IndexFile},
    segment::{OpenFile, Segment},
    walk::{Walk, WalkError},
};

/// Why a scan stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// No valid batch follows: this is the end, or the bytes are damaged.
    NoBatch,
    /// The rest is to be truncated.
    Truncation,
}

/// A scan in progress.
#[derive(Debug)]
pub(super) struct Scan<D: Disk> {
    walk: Walk<D>,
    at: IndexEntry,
    last_batch: u64,
    epoch: LeaderEpoch,
    /// The epoch history as it was stored, and the same history corrected by every batch.
    found: EpochHistory,
    epochs: EpochHistory,
    truncation: Option<Offset>,
    /// The boundaries in the index file, its seal last. The scan is checked against them.
    known: Vec<IndexEntry>,
    /// The last boundary that matched one of them, and the epoch history up to there.
    confirmed: (IndexEntry, EpochHistory),
    /// Whether the running checksum can be compared with the index. After damage it cannot, until
    /// the next known boundary.
    chain_holds: bool,
    indexed: u64,
    /// See [`Self::bind_last_epoch`].
    epochs_bind_below: Offset,
    log_start: Offset,
}

impl<D: Disk> Scan<D> {
    pub(super) fn new(
        file: &Arc<OpenFile<D>>,
        from: RecoveryPoint,
        epochs: &EpochHistory,
        (log_start, truncation): (Offset, Option<Offset>),
    ) -> Self {
        let walk = Walk::new(Arc::clone(file), from.at.position, file.file.len(), true);
        Self {
            walk,
            at: from.at,
            last_batch: from.last_batch,
            epoch: epoch_before(epochs, from.at.offset),
            found: epochs.clone(),
            epochs: epochs.clone(),
            truncation,
            known: Vec::new(),
            confirmed: (from.at, epochs.clone()),
            chain_holds: true,
            indexed: from.at.position,
            epochs_bind_below: 0,
            log_start,
        }
    }

    /// Sets the index file to check boundaries against.
    pub(super) fn expect(&mut self, index: Option<&IndexFile>) {
        let Some(index) = index else { return };
        self.known = index.entries.iter().chain([&index.seal]).copied().collect();
        self.known.retain(|entry| entry.position > self.at.position);
    }

    /// Refuses the last batch if it is below `offset` and the history has another epoch for it. No
    /// later batch can reveal that its epoch is corrupt.
    pub(super) fn bind_last_epoch(&mut self, offset: Offset) {
        self.epochs_bind_below = offset;
    }

    pub(super) fn at(&self) -> IndexEntry {
        self.at
    }

    /// The read error that made the last [`Self::run`] stop, if one did.
    pub(super) fn take_read_error(&mut self) -> Option<DiskError> {
        self.walk.take_read_error()
    }

    pub(super) fn last_batch(&self) -> u64 {
        self.last_batch
    }

    /// The leader-epoch history that matches the scanned batches.
    pub(super) fn take_epochs(&mut self) -> EpochHistory {
        std::mem::take(&mut self.epochs)
    }

    /// The boundary after the batch that was just refused, if only its records are damaged: its
    /// header must still lead to the next batch, and to the next boundary in the index file.
    pub(super) fn behind_one_batch(&mut self) -> Option<IndexEntry> {
        let at = self.at;
        self.walk.seek(at.position);
        let header = self.walk.peek().ok().flatten().filter(|header| self.belongs(header))?;
        let next = self.walk.boundary_after(&at, &header).ok()?;
        self.walk.seek(next.position);
        let follower = self.walk.peek().ok().flatten()?;
        (follower.base_offset == next.offset && self.leads_to_known(next)).then_some(next)
    }

    /// Whether the running checksum from here on matches the next boundary in the index file. If
    /// not, a header is damaged, and the batches after it could not be confirmed either.
    fn leads_to_known(&mut self, mut at: IndexEntry) -> bool {
        let Some(known) = self.known.iter().find(|entry| entry.position >= at.position).copied()
        else {
            return true;
        };
        self.walk.seek(at.position);
        while at.position < known.position {
            if !matches!(self.walk.step(&mut at), Ok(true)) {
                return false;
            }
        }
        (at.position, at.offset, at.chain) == (known.position, known.offset, known.chain)
    }

    /// The next boundary in the index file.
    pub(super) fn known_after(&self) -> Option<IndexEntry> {
        let at = self.at;
        let behind = |entry: &&IndexEntry| entry.position > at.position && entry.offset > at.offset;
        self.known.iter().find(behind).copied()
    }

    /// Continues the scan at a boundary that is known to be good.
    pub(super) fn resume(&mut self, segment: &Segment<D>, entry: IndexEntry) {
        // Readers need this index entry to skip the damage.
        segment.recent.keep_all();
        segment.recent.push(entry);
        self.chain_holds = self.known.contains(&entry);
        self.at = entry;
        self.confirmed = (entry, self.epochs.clone());
        self.walk.seek(entry.position);
    }

    /// Scans until the end, a damaged batch or a truncation, and adds entries to the segment's
    /// index.
    pub(super) fn run(
        &mut self,
        segment: &Segment<D>,
        index_interval_bytes: u64,
    ) -> Result<Stop, DiskError> {
        self.walk.take_read_error();
        loop {
            let header = match self.walk.peek() {
                Ok(Some(header)) => header,
                Ok(None) | Err(WalkError::NoBatch) => return Ok(Stop::NoBatch),
                Err(WalkError::Disk(error)) => return Err(error),
            };
            if !self.belongs(&header) {
                return Ok(Stop::NoBatch);
            }
            if self.truncation.is_some_and(|truncation| header.next_offset() > truncation) {
                return Ok(Stop::Truncation);
            }
            match self.walk.batch(&header) {
                Ok(batch) if batch.verify_crc().is_ok() => {}
                Err(WalkError::Disk(error)) => return Err(error),
                Ok(_) | Err(WalkError::NoBatch) => return Ok(Stop::NoBatch),
            }
            let mut next = match self.walk.boundary_after(&self.at, &header) {
                Ok(next) => next,
                Err(WalkError::Disk(error)) => return Err(error),
                Err(WalkError::NoBatch) => return Ok(Stop::NoBatch),
            };
            if self.is_contradicted(&header, next)? {
                return Ok(Stop::NoBatch);
            }
            self.observe_epoch(&header);
            if !self.confirm(&mut next) {
                // A header after the last confirmed boundary is damaged, in a field that the CRC
                // does not cover.
                (self.at, self.epochs) = self.confirmed.clone();
                self.epoch = epoch_before(&self.epochs, self.at.offset);
                return Ok(Stop::NoBatch);
            }
            if self.at.position >= self.indexed + index_interval_bytes {
                segment.recent.push(self.at);
                self.indexed = self.at.position;
            }
            self.epoch = header.leader_epoch;
            self.last_batch = self.at.position;
            self.at = next;
            self.walk.skip(&header);
        }
    }

    fn belongs(&self, header: &BatchHeader) -> bool {
        let (offset, epoch) = (header.base_offset, header.leader_epoch);
        // A truncation to the log start empties the history, so the next batch may have a lower epoch
        // than the trimmed ones that are still in the segment.
        let begins_anew =
            || offset <= self.log_start && self.found.epoch_at(offset).is_none_or(|it| it == epoch);
        offset == self.at.offset && (epoch >= self.epoch || begins_anew())
    }

    /// Corrects the history by a batch. A trim removes the history below the log start, so the absence
    /// of trimmed batches from it is no reason to discard its later epochs.
    fn observe_epoch(&mut self, header: &BatchHeader) {
        let is_trimmed = header.base_offset < self.log_start;
        let first = self.epochs.entries().first().map_or(0, |first| first.start);
        let offset = header.base_offset.max(if is_trimmed { first.min(self.log_start) } else { 0 });
        if offset < header.next_offset() {
            self.epochs.observe(header.leader_epoch, offset);
        }
    }

    /// Whether the leader epoch of a batch is damaged: the epoch history does not have it there,
    /// and the next batch has an earlier one. Epochs never go back, and the CRC of a batch does not
    /// cover its epoch. If the scan accepted it, it would refuse everything after it.
    fn is_contradicted(
        &mut self,
        header: &BatchHeader,
        next: IndexEntry,
    ) -> Result<bool, DiskError> {
        let is_trimmed = next.offset <= self.log_start;
        if is_trimmed || self.found.epoch_at(header.base_offset) == Some(header.leader_epoch) {
            return Ok(false);
        }
        self.walk.seek(next.position);
        let follower = match self.walk.peek() {
            Ok(follower) => follower,
            Err(WalkError::NoBatch) => None,
            Err(WalkError::Disk(error)) => return Err(error),
        };
        if follower.is_none() && header.base_offset < self.epochs_bind_below {
            self.walk.seek(self.at.position);
            let known = self.epochs.epoch_at(header.base_offset);
            return Ok(known.is_some_and(|epoch| epoch != header.leader_epoch));
        }
        let goes_back = follower.filter(|follower| {
            follower.base_offset == next.offset && follower.leader_epoch < header.leader_epoch
        });
        let is_sound = match goes_back.map(|follower| self.walk.batch(&follower)) {
            None | Some(Err(WalkError::NoBatch)) => false,
            Some(Ok(follower)) => follower.verify_crc().is_ok(),
            Some(Err(WalkError::Disk(error))) => return Err(error),
        };
        self.walk.seek(self.at.position);
        Ok(is_sound)
    }

    /// Compares a boundary with the index file. Returns false if they differ, and true if they
    /// match or the index file does not have it.
    fn confirm(&mut self, boundary: &mut IndexEntry) -> bool {
        let found = self.known.binary_search_by_key(&boundary.position, |entry| entry.position);
        let Ok(index) = found else { return true };
        let known = self.known[index];
        if self.chain_holds && (known.chain != boundary.chain || known.offset != boundary.offset) {
            return false;
        }
        self.chain_holds = true;
        boundary.chain = known.chain;
        self.confirmed = (*boundary, self.epochs.clone());
        true
    }
}

/// The epoch of the batch before `offset`.
fn epoch_before(epochs: &EpochHistory, offset: Offset) -> LeaderEpoch {
    offset.checked_sub(1).and_then(|before| epochs.epoch_at(before)).unwrap_or(0)
}

/// Whether the last batch before the recovery point of a checkpoint is still there and intact.
pub(super) fn confirms<D: Disk>(
    file: &Arc<OpenFile<D>>,
    point: &RecoveryPoint,
) -> Result<bool, DiskError> {
    if point.at.position == 0 {
        return Ok(true);
    }
    if point.at.position > file.file.len() {
        return Ok(false);
    }
    let mut walk = Walk::new(Arc::clone(file), point.last_batch, point.at.position, true);
    let batch = match walk.peek() {
        Ok(Some(header)) => walk.batch(&header),
        Ok(None) => return Ok(false),
        Err(error) => Err(error),
    };
    match batch {
        Ok(batch) => Ok(batch.verify_crc().is_ok()
            && batch.header.next_offset() == point.at.offset
            && point.last_batch + batch.header.batch_bytes as u64 == point.at.position),
        Err(WalkError::NoBatch) => Ok(false),
        Err(WalkError::Disk(error)) => Err(error),
    }
}

/// The offsets that a sealed segment has lost because its file is too short.
pub(super) fn cut_off<D: Disk>(segment: &Arc<Segment<D>>) -> Result<Range<Offset>, DiskError> {
    let (file, end) = (segment.file()?, segment.last().offset);
    let len = file.file.len();
    let mut at = segment.floor_in(&segment.load_older()?, |entry| entry.position <= len);
    let mut walk = Walk::new(file, at.position, len, true);
    loop {
        match walk.step(&mut at) {
            Ok(true) => {}
            Ok(false) | Err(WalkError::NoBatch) => break,
            Err(WalkError::Disk(error)) => return Err(error),
        }
    }
    // Otherwise this is not the file that the checkpoint describes.
    let is_plausible = (segment.base..end).contains(&at.offset);
    Ok(if is_plausible { at.offset..end } else { segment.base..end })
}
