//! Scans one segment batch by batch and verifies everything.

use std::{ops::Range, sync::Arc};

use tidemark_protocol::{Offset, batch::BatchHeader};

use super::{
    history::{History, Verdict},
    plan::Plan,
};
use crate::{
    checkpoint::RecoveryPoint,
    disk::{Disk, DiskError, DiskFile},
    index::{IndexEntry, IndexFile},
    segment::{OpenFile, Segment},
    walk::{Walk, WalkError, absent_if_damaged},
};

/// Why a scan stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// No valid batch follows: this is the end, or the bytes are damaged.
    NoBatch,
    /// The batches up to the next boundary in the index file look valid, but are not those that it
    /// describes.
    BrokenChain,
    /// The next batch is intact, but its epoch is above the partition's. No torn write leaves that.
    FutureEpoch,
    /// The rest is to be truncated.
    Truncation,
}

/// A scan in progress.
#[derive(Debug)]
pub(super) struct Scan<D: Disk> {
    walk: Walk<D>,
    at: IndexEntry,
    last_batch: u64,
    history: History,
    truncation: Option<Offset>,
    /// The boundaries in the index file, its seal last. The scan is checked against them.
    known: Vec<IndexEntry>,
    /// The same, also for a scan from a recovery point, where they only confirm leader epochs.
    indexed_boundaries: Vec<IndexEntry>,
    /// The last boundary that matched one of them, and the epoch history up to there.
    confirmed: (IndexEntry, History),
    /// Whether the running checksum can be compared with the index. After a damaged or deleted batch
    /// it cannot, until the next known boundary.
    chain_holds: bool,
    indexed: u64,
    log_start: Offset,
}

impl<D: Disk> Scan<D> {
    pub(super) fn new(
        file: &Arc<OpenFile<D>>,
        from: RecoveryPoint,
        history: &History,
        plan: &Plan,
    ) -> Self {
        let walk = Walk::new(Arc::clone(file), from.at.position, file.file.len(), true);
        Self {
            walk,
            at: from.at,
            last_batch: from.last_batch,
            history: history.clone(),
            truncation: plan.pending_truncation,
            known: Vec::new(),
            indexed_boundaries: Vec::new(),
            confirmed: (from.at, history.clone()),
            chain_holds: true,
            indexed: from.at.position,
            log_start: plan.log_start,
        }
    }

    /// Sets the index file to check boundaries against.
    pub(super) fn expect(&mut self, index: Option<&IndexFile>) {
        let Some(index) = index else { return };
        let boundaries = index.entries.iter().chain([&index.seal]).copied();
        self.indexed_boundaries = boundaries.filter(|it| it.position > self.at.position).collect();
        if self.at.position == 0 {
            self.known.clone_from(&self.indexed_boundaries);
        }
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
    pub(super) fn history(&self) -> &History {
        &self.history
    }

    /// The next boundary in the index file.
    pub(super) fn known_after(&self) -> Option<IndexEntry> {
        self.next_among(&self.known)
    }

    fn next_among(&self, boundaries: &[IndexEntry]) -> Option<IndexEntry> {
        let passed = boundaries.partition_point(|entry| entry.position <= self.at.position);
        boundaries[passed..].iter().find(|entry| entry.offset > self.at.offset).copied()
    }

    /// See [`Walk::after_damage`], for the batch that was just refused.
    pub(super) fn after_damage(
        &mut self,
        until: Option<IndexEntry>,
    ) -> Result<Option<IndexEntry>, DiskError> {
        let next = self.walk.after_damage(self.at, until, self.log_start, &self.history.epochs)?;
        Ok(next.map(|next| until.filter(|until| until.position == next.position).unwrap_or(next)))
    }

    /// Continues the scan at a boundary after damage.
    pub(super) fn resume(&mut self, segment: &Segment<D>, entry: IndexEntry) {
        self.chain_holds = self.known.contains(&entry);
        self.at = entry;
        self.confirmed = (entry, self.history.clone());
        // Readers may need this index entry to skip the damage.
        segment.recent.keep_all();
        self.index(segment);
    }

    /// Adds the present boundary to the index, unless a known one will contradict its checksum.
    fn index(&mut self, segment: &Segment<D>) {
        if self.chain_holds || self.known_after().is_none() {
            segment.recent.push(self.at);
            self.indexed = self.at.position;
        }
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
            if self.truncation.is_some_and(|truncation| self.at.offset >= truncation) {
                return Ok(Stop::Truncation);
            }
            let Some((header, mut next)) = self.walk.intact(&self.at)? else {
                return Ok(Stop::NoBatch);
            };
            if self.truncation.is_some_and(|truncation| next.offset > truncation) {
                return Ok(Stop::Truncation);
            }
            if !self.accepts_epoch(&header, next)? {
                let verdict = self.history.judge(&header, header.base_offset.max(self.log_start));
                return Ok(if verdict == Verdict::Future {
                    Stop::FutureEpoch
                } else {
                    Stop::NoBatch
                });
            }
            if self.at.position >= self.indexed + index_interval_bytes {
                self.index(segment);
            }
            self.chain_holds &= next.offset > self.log_start;
            if !self.confirm(&mut next) {
                (self.at, self.history) = self.confirmed.clone();
                return Ok(Stop::BrokenChain);
            }
            self.last_batch = self.at.position;
            self.at = next;
        }
    }

    /// Whether the leader epoch of an intact batch is accepted. If so, the history has it afterwards,
    /// unless the batch is deleted. `next` is the boundary after it.
    fn accepts_epoch(&mut self, header: &BatchHeader, next: IndexEntry) -> Result<bool, DiskError> {
        let offset = header.base_offset.max(self.log_start);
        let verdict = self.history.judge(header, offset);
        if verdict == Verdict::Confirmed || next.offset <= self.log_start {
            return Ok(true);
        }
        if self.leads_to_known(next)? {
            self.history.correct(header, offset);
            return Ok(true);
        }
        self.walk.seek(next.position);
        let follower = absent_if_damaged(self.walk.peek())?.flatten();
        let goes_back = follower.is_some_and(|it| {
            it.base_offset == next.offset && it.leader_epoch < header.leader_epoch
        });
        if verdict != Verdict::Unknown || goes_back {
            return Ok(false);
        }
        self.history.extend(header, offset);
        Ok(true)
    }

    /// Whether the running checksum from `at` on matches the next boundary in the index file.
    fn leads_to_known(&mut self, mut at: IndexEntry) -> Result<bool, DiskError> {
        let Some(known) = self.next_among(&self.indexed_boundaries) else { return Ok(false) };
        self.walk.seek(at.position);
        while at.position < known.position {
            if absent_if_damaged(self.walk.step(&mut at))? != Some(true) {
                return Ok(false);
            }
        }
        Ok((at.position, at.offset, at.chain) == (known.position, known.offset, known.chain))
    }

    /// Compares a boundary with the index file. Returns false if they differ, and true if they
    /// match or the index file does not have it.
    fn confirm(&mut self, boundary: &mut IndexEntry) -> bool {
        let found = self.known.binary_search_by_key(&boundary.position, |entry| entry.position);
        let Ok(index) = found else { return true };
        let known = self.known[index];
        if known.offset != boundary.offset || (self.chain_holds && known.chain != boundary.chain) {
            return false;
        }
        self.chain_holds = true;
        boundary.chain = known.chain;
        self.confirmed = (*boundary, self.history.clone());
        true
    }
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
