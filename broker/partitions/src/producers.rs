//! The state of a partition's idempotent producers: built from the log's batches, updated with
//! every append, and stored as a summary from time to time, so that a restart reads little.
//!
//! `tidemark_coordinator::ProducerStates` decides what to remember and what to refuse. This module
//! feeds it from the log, and rebuilds it after a truncation.

mod gaps;
mod known;
mod limit;
mod offloaded;
mod refusal;

use std::{collections::VecDeque, ops::Range, sync::Arc};

use tidemark_coordinator::{
    ProducerStates,
    producer_state::{
        AbortedTransaction, Admission, Content, Guard, Marker, MarkerAdmission, MarkerOrigin,
        Verification,
    },
};
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TimestampMs, TopicPartition,
    batch::{Batch, BatchHeader, batches, is_barrier, kept_by_barrier},
    messages::{OpenTransaction, ProducerIdentity},
};
use tidemark_runtime::{
    disk::{Log, SummaryJob},
    memory::state::ProducerMemory,
};
use tidemark_storage::{
    DiskError, OpenError, ReadError, ReadOutcome, Residency, SUMMARY_BYTES_MAX, Summary,
};

pub(super) use self::refusal::refusal;
use self::{gaps::Gaps, limit::Limit};
pub use self::{
    known::KnownTransactions,
    offloaded::{has_producers, summary_from_leader},
};

/// A summary is due after this many appended bytes. It bounds what a restart reads.
const SUMMARY_EVERY_BYTES: u64 = 16 << 20;
/// A summary is also not due before this many times the last summary's length has been appended.
const SUMMARY_EVERY_LENGTHS: u64 = 16;
/// Longest summary that goes into the checkpoint file when the log is closed.
const CHECKPOINT_SUMMARY_BYTES_MAX: usize = 64 << 10;
/// Bytes per read of the log.
const READ_BYTES: usize = 1 << 20;
/// Producers that wrote nothing for this long, in milliseconds, are forgotten.
const EXPIRY_MS: u64 = 24 * 3_600_000;
/// A producer is forgotten only after this process has seen it silent for this long, because the
/// producer's clock may be wrong.
const ABSENCE_MS: u64 = 3_600_000;

/// What a leader does with batches that are in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admitted {
    /// Append them.
    New,
    /// Answer with these offsets: the batches are in the log already.
    Repeated(Range<Offset>),
    /// Ask the coordinator of their transaction first.
    Unverified(Guard),
}

/// A producer as one partition knows it.
#[derive(Clone, Copy, Debug)]
pub struct ActiveProducer {
    pub producer: ProducerIdentity,
    /// The last sequence number of the producer's last batch in this epoch.
    pub last_sequence: Option<i32>,
    /// When it wrote last, or its last transaction ended.
    pub last_ms: TimestampMs,
    /// The highest epoch of a coordinator that has ended one of the producer's transactions in this
    /// partition, or -1 if none has.
    pub coordinator_epoch: i32,
    /// First offset of its open transaction.
    pub transaction_start: Option<Offset>,
}

/// The producers of one partition.
#[derive(Debug)]
pub struct Producers {
    states: ProducerStates,
    limit: Limit,
    /// The wall clock at the last maintenance.
    wall_ms: u64,
    /// End of the summary on disk.
    stored_end: Offset,
    /// A summary that is stored once its batches are committed and durable.
    prepared: Option<Summary>,
    /// Bytes appended since the last summary.
    bytes_since: u64,
    /// Length of the last summary.
    summary_bytes: u64,
    /// Whether nothing was appended since the last check.
    is_quiet: bool,
    /// A time in the past, and where the log ended then.
    mark: Option<(u64, Offset)>,
    gaps: Gaps,
    /// Every batch from this offset on was seen here, and none is a barrier or has been emptied.
    artefacts_end: Offset,
    unknown_end: Offset,
}

impl Producers {
    fn new(memory: Arc<ProducerMemory>, wall_ms: u64) -> Self {
        Self {
            states: ProducerStates::new(),
            limit: Limit::new(memory),
            wall_ms,
            stored_end: 0,
            prepared: None,
            bytes_since: 0,
            summary_bytes: 0,
            is_quiet: true,
            mark: None,
            gaps: Gaps::default(),
            artefacts_end: 0,
            unknown_end: 0,
        }
    }

    /// Builds the state from a log: the last summary, and the batches after it. Blocks on the disk.
    pub fn load_within(
        log: &Log,
        memory: Arc<ProducerMemory>,
        wall_ms: u64,
    ) -> Result<Self, OpenError> {
        let mut producers = Self::new(memory, wall_ms);
        producers.read(log, log.summary()).map_err(OpenError::Disk)?;
        Ok(producers)
    }

    #[cfg(test)]
    pub fn load(log: &Log) -> Result<Self, OpenError> {
        Self::load_within(log, ProducerMemory::ample(), 0)
    }

    /// Rebuilds the state after the log was truncated. Blocks on the disk.
    pub(crate) fn reload(&mut self, log: &Log) -> Result<(), DiskError> {
        self.reload_after(log, log.summary())
    }

    fn reload_after(&mut self, log: &Log, summary: Option<Summary>) -> Result<(), DiskError> {
        let end = log.log_end_offset();
        // The prepared summary may describe removed batches, because the log may have restarted.
        self.prepared = None;
        self.mark = None;
        self.limit.truncated(end);
        self.states = ProducerStates::new();
        self.read(log, summary)
    }

    /// Whether the state lacks corrupt batches that have been repaired or deleted since.
    pub(crate) fn needs_reload(&self, log: &Log) -> bool {
        self.gaps.have_changed(log)
    }

    /// Whether the state lacks batches that an unfinished repair has restored.
    pub(crate) fn lacks_repaired(&self, log: &Log) -> bool {
        self.gaps.have_shrunk(log)
    }

    /// The offsets that were corrupt when the state was built.
    pub fn gaps(&self) -> &[Range<Offset>] {
        &self.gaps.ranges
    }

    /// Notes that any batch appended so far may be replaced by an empty one.
    pub(crate) fn expect_artefacts(&mut self) {
        self.artefacts_end = self.states.next_offset();
    }

    /// The log has no barrier and no empty batch from this offset on.
    pub(crate) fn artefacts_end(&self) -> Offset {
        self.artefacts_end.max(self.gaps().last().map_or(0, |gap| gap.end))
    }

    fn read(&mut self, log: &Log, summary: Option<Summary>) -> Result<(), DiskError> {
        let mut offset = 0;
        let start = log.log_start_offset();
        (self.stored_end, self.gaps, self.unknown_end) = (0, Gaps::default(), start);
        // The batches that follow an older summary are gone, and may have ended its transactions.
        if let Some(Summary { end_offset, content }) = summary.filter(|it| it.end_offset >= start) {
            let partial = offloaded::partial_snapshot(&content);
            // Compaction may have removed the marker of an open transaction since.
            let may_lack_markers = end_offset < log.removals_end();
            match ProducerStates::from_snapshot(partial.unwrap_or(&content)) {
                Ok(states) if may_lack_markers && states.open_transactions().next().is_some() => {
                    (self.states, self.unknown_end) = (states.idempotent_below(start), 0);
                }
                Ok(states) if partial.is_some() => {
                    (self.states, self.unknown_end) = (states.below(start), 0);
                }
                Ok(states) if states.next_offset() <= end_offset => {
                    (self.states, self.unknown_end) = (states, 0);
                    self.forget_aborted_without_marker(log)?;
                    (offset, self.stored_end) = (end_offset, end_offset);
                    self.summary_bytes = content.len() as u64;
                }
                Ok(_) => {
                    tracing::warn!(
                        ?log,
                        "a producer state snapshot extends past its stated offset"
                    );
                }
                Err(error) => tracing::warn!(?log, %error, "cannot use a producer state snapshot"),
            }
        }
        self.limit.adopt(&mut self.states);
        self.bytes_since = 0;
        let reader = log.reader();
        let end = log.log_end_offset();
        offset = offset.max(start);
        self.artefacts_end = offset;
        while offset < end {
            match reader.read(offset, end, READ_BYTES, Residency::Any) {
                Ok(ReadOutcome::Batches { bytes, next_offset }) if next_offset > offset => {
                    self.replay(|this| {
                        for batch in batches(bytes).map_while(Result::ok) {
                            this.take(&batch, batch.header);
                        }
                    });
                    offset = next_offset;
                }
                Ok(_nothing_left) => break,
                Err(ReadError::Corrupt { range }) => {
                    offset = range.end;
                    self.gaps.add(range, &self.states);
                }
                Err(ReadError::OutOfRange { range, .. }) if range.start > offset => {
                    offset = range.start;
                }
                Err(ReadError::OutOfRange { .. }) => break,
                Err(ReadError::Disk(error)) => return Err(error),
            }
        }
        Ok(())
    }

    /// Forgets the aborted transactions of a summary whose marker compaction has removed since. A
    /// Kafka consumer that is told of one skips all of its producer's batches up to the next abort
    /// marker, committed ones included.
    fn forget_aborted_without_marker(&mut self, log: &Log) -> Result<(), DiskError> {
        let reader = log.reader();
        let removals_end = log.removals_end();
        let mut outcome = Ok(());
        self.states.retain_aborted(|&AbortedTransaction { last_offset: marker, .. }| {
            if marker >= removals_end || outcome.is_err() {
                return true;
            }
            match reader.read(marker, log.log_end_offset(), 1, Residency::Any) {
                Ok(ReadOutcome::Batches { bytes, .. }) => {
                    BatchHeader::parse(&bytes).ok().is_none_or(|header| header.is_control())
                }
                Err(ReadError::Disk(error)) => {
                    outcome = Err(error);
                    true
                }
                Ok(ReadOutcome::Cold) | Err(_) => true,
            }
        });
        outcome
    }

    /// Whether the broker has memory for the producers of these batches.
    pub fn has_room(&self, batches: &[Batch], now_ms: u64) -> bool {
        self.limit.has_room(of_unknown_producers(&self.states, batches), now_ms)
    }

    /// Whether the batch has the sequence number that comes next, as far as the log tells.
    pub(crate) fn is_next(&self, header: &BatchHeader) -> bool {
        let known = self.states.producer(header.producer_id);
        let last = known
            .filter(|producer| producer.epoch == header.producer_epoch)
            .and_then(|producer| producer.batches.back());
        header.base_sequence
            == last.and_then(|batch| batch.last_sequence.checked_add(1)).unwrap_or(0)
    }

    /// Whether an unknown producer begins above sequence number 0, outside a transaction. Either its state
    /// was lost or has expired, or its first batch has yet to arrive.
    pub(crate) fn may_lack_predecessor(&self, header: &BatchHeader) -> bool {
        header.producer_id >= 0
            && header.base_sequence > 0
            && !header.is_transactional()
            && self.states.producer(header.producer_id).is_none()
    }

    /// See [`Limit::refused_ms`].
    pub(crate) fn refused_ms(&self, header: &BatchHeader) -> Option<u64> {
        self.limit.refused_ms(header)
    }

    /// See [`Limit::await_retry`].
    pub(crate) fn await_retry(&mut self, header: &BatchHeader, now_ms: u64) -> bool {
        self.limit.await_retry(header, now_ms)
    }

    /// Like [`Self::has_room`], for a leader that responds with the error.
    pub(crate) fn require_room(
        &mut self,
        id: TopicPartition,
        batches: &[Batch],
        now_ms: u64,
    ) -> Result<(), Failure> {
        if self.has_room(batches, now_ms) {
            return Ok(());
        }
        let producers_max = self.limit.refuse(of_unknown_producers(&self.states, batches), now_ms);
        let message = format!(
            "{id}: the broker has no memory for a new producer or idempotency key (at most \
             {producers_max}, counted in each partition); nothing was appended. Retry later, reuse \
             producers, raise `state_memory_bytes` or lower `producer_idle_timeout`"
        );
        // Kafka's clients get `REQUEST_TIMED_OUT`, which all of them retry.
        Err(Failure::new(ErrorCode::Overloaded, message))
    }

    /// Decides whether a leader appends these batches, or has them already.
    ///
    /// `guard` is the verification guard that the transaction's coordinator has confirmed.
    /// `keeps_epoch` says whether one epoch of the producer may have several transactions.
    pub fn admit(
        &mut self,
        id: TopicPartition,
        batches: &[Batch],
        guard: Option<Guard>,
        keeps_epoch: bool,
    ) -> Result<Admitted, Failure> {
        let headers = || batches.iter().map(|batch| &batch.header);
        let mut needed = None;
        if guard.is_none() {
            for header in headers().filter(|header| header.is_transactional()) {
                if let Verification::Needed(guard) = self.states.begin_verification(header) {
                    needed = Some(guard);
                }
            }
        }
        let mut admission = self.states.check_all(headers(), |_| guard.or(needed));
        // An unknown producer may begin at any sequence number. But an epoch with only one
        // transaction begins at 0, so its first batch was refused temporarily and will be retried.
        let is_first = |header: &BatchHeader| self.states.producer(header.producer_id).is_none();
        if guard.is_some()
            && !keeps_epoch
            && admission == Ok(Admission::Append)
            && headers().next().is_some_and(|header| header.base_sequence > 0 && is_first(header))
        {
            admission = Err(ErrorCode::OutOfOrderSequence);
        }
        if guard.is_some() && admission == Err(ErrorCode::TransactionUnverified) {
            // The guard was issued before a transaction marker, so it is stale. The coordinator may
            // have agreed after that marker, and will then confirm a new guard too.
            return self.admit(id, batches, None, keeps_epoch);
        }
        match (admission, needed) {
            (Ok(Admission::Duplicate { base_offset, last_offset, .. }), _) => {
                Ok(Admitted::Repeated(base_offset..last_offset + 1))
            }
            // A batch that looks wrong now may be valid once the last transaction has ended in this
            // partition, and the coordinator's verification waits for that.
            (_, Some(guard)) => Ok(Admitted::Unverified(guard)),
            (Ok(Admission::Append), None) => Ok(Admitted::New),
            (Err(code), None) => Err(refusal(code, id)),
        }
    }

    /// Whether a leader appends a transaction marker. `Some`: it is in the log already.
    pub(crate) fn admit_marker(
        &self,
        id: TopicPartition,
        producer: ProducerIdentity,
        marker: Marker,
        origin: MarkerOrigin,
    ) -> Result<Option<Range<Offset>>, Failure> {
        let ProducerIdentity { producer_id, epoch } = producer;
        let admission = self.states.check_marker(producer_id, epoch, marker, origin);
        match admission.map_err(|code| refusal(code, id))? {
            MarkerAdmission::Append => Ok(None),
            MarkerAdmission::NotNeeded => Ok(Some(0..0)),
            MarkerAdmission::AlreadyThere => {
                let known = self.states.producer(producer_id).expect("who has ended is known");
                Ok(Some(known.last_offset..known.last_offset + 1))
            }
        }
    }

    /// See [`ProducerStates::marker_to_append`].
    pub(crate) fn marker_to_append(
        &self,
        producer: ProducerIdentity,
        marker: Marker,
        origin: MarkerOrigin,
    ) -> Marker {
        self.states.marker_to_append(producer.producer_id, marker, origin)
    }

    /// All producers that the partition remembers, by their ids.
    pub fn describe(&self) -> Vec<ActiveProducer> {
        let described = self.states.producers().map(|(producer_id, known)| ActiveProducer {
            producer: ProducerIdentity { producer_id, epoch: known.epoch },
            last_sequence: known.batches.back().map(|batch| batch.last_sequence),
            last_ms: known.last_ms,
            coordinator_epoch: known.coordinator_epoch,
            transaction_start: known.transaction_start,
        });
        described.collect()
    }

    /// The transactions that are open in this partition, by their first offset.
    pub(crate) fn open_transactions(
        &self,
        partition: TopicPartition,
    ) -> impl Iterator<Item = OpenTransaction> {
        self.states.open_transactions().map(move |(producer_id, known)| OpenTransaction {
            partition,
            producer: ProducerIdentity { producer_id, epoch: known.epoch },
            coordinator_epoch: known.coordinator_epoch,
            started_ms: known.transaction_start_ms,
        })
    }

    /// The last stable offset below `high_watermark`, which has just been reached.
    pub fn last_stable_offset(&mut self, high_watermark: Offset) -> Offset {
        let last_stable = self.states.last_stable_offset(high_watermark);
        self.states.high_watermark_reached(high_watermark);
        self.gaps.undecided_from.map_or(last_stable, |undecided| undecided.min(last_stable))
    }

    /// Aborted transactions, ordered by their end.
    pub fn aborted(&self) -> &VecDeque<AbortedTransaction> {
        self.states.all_aborted()
    }

    pub fn ids(&self) -> Vec<i64> {
        self.states.producers().map(|(producer_id, _)| producer_id).collect()
    }

    /// Forgets the aborted transactions whose records compaction has removed. A later pass may then
    /// remove their markers.
    pub fn compacted(&mut self, log: &Log) {
        let cleaned_end = log.cleaned_end();
        self.states.retain_aborted(|one| one.last_offset >= cleaned_end);
    }

    /// Records what a leader appended from `base_offset` on.
    pub fn appended(&mut self, batches: &[Batch], base_offset: Offset) {
        let mut base_offset = base_offset;
        for batch in batches {
            let header = BatchHeader { base_offset, ..batch.header };
            base_offset = header.next_offset();
            self.take(batch, header);
        }
    }

    /// Records what a follower appended.
    pub fn followed(&mut self, batches: &[Batch]) {
        for batch in batches {
            self.take(batch, batch.header);
        }
    }

    /// Calls `record`, which records batches that may have been written long ago.
    pub fn replay(&mut self, record: impl FnOnce(&mut Self)) {
        let before = self.limit.charged();
        record(self);
        self.limit.replayed(&mut self.states, before, self.wall_ms);
    }

    fn take(&mut self, batch: &Batch, header: BatchHeader) {
        self.bytes_since += batch.bytes().len() as u64;
        self.is_quiet = false;
        // Compaction may have merged empty batches with some that are known already.
        if header.base_offset >= self.states.next_offset() {
            self.states.replay(&header, content(batch));
            self.limit.forget_refusal(&header);
            if header.record_count == 0 {
                self.artefacts_end = header.next_offset();
            }
            if is_barrier(batch) {
                match kept_by_barrier(batch) {
                    Some(kept_from) => self.states.carry_producers_over(kept_from),
                    None => self.states.forget_producers(),
                }
                self.artefacts_end = header.next_offset();
                // Make a new summary due. An older one would bring back the forgotten producers
                // once the barrier is trimmed.
                (self.bytes_since, self.summary_bytes) = (SUMMARY_EVERY_BYTES, 0);
            }
            self.limit.charge(&self.states);
        }
    }

    /// Forgets producers that have been silent for long, or sooner if memory is short.
    pub fn maintain(&mut self, now_ms: u64, wall_ms: u64, log: &Log, committed: Offset) {
        self.wall_ms = wall_ms;
        self.limit.maintain(&mut self.states, now_ms, wall_ms, committed, log.log_end_offset());
        self.states.log_start_reached(log.log_start_offset());
        let (marked_ms, marked_end) =
            *self.mark.get_or_insert_with(|| (wall_ms, log.log_end_offset()));
        if wall_ms.saturating_sub(marked_ms) >= ABSENCE_MS {
            let before_ms = i64::try_from(wall_ms.saturating_sub(EXPIRY_MS)).unwrap_or(0);
            self.states.expire(before_ms, marked_end);
            self.limit.unsaved_evictions += self.limit.charged() - self.states.producers().len();
            self.limit.charge(&self.states);
            self.mark = Some((wall_ms, log.log_end_offset()));
        }
    }

    /// A summary to store, if there is one whose batches all lie below `committed` and are durable.
    /// `may_be_early`: also store one when little was appended since the last, but the log is quiet
    /// now.
    pub(crate) fn summary_job(
        &mut self,
        log: &Log,
        committed: Offset,
        may_be_early: bool,
    ) -> Option<SummaryJob> {
        if !self.gaps().is_empty() {
            return None;
        }
        let was_quiet = std::mem::replace(&mut self.is_quiet, true);
        let end_offset = log.log_end_offset();
        let every = SUMMARY_EVERY_BYTES.max(SUMMARY_EVERY_LENGTHS * self.summary_bytes);
        let is_early = may_be_early && was_quiet && !self.states.is_empty();
        // A restart ignores a summary from before the log start, and maybe one from before a removed
        // marker. Offloaded batches can still be read, so a retry of one must be recognized.
        let is_outdated = !self.states.is_empty()
            && (self.stored_end < log.log_start_offset()
                || (self.stored_end + 1..=end_offset).contains(&log.removals_end()));
        let is_due =
            self.bytes_since >= every || is_outdated || (is_early && self.stored_end < end_offset);
        // A restart would load the evicted producers again.
        let has_shrunk = self.limit.unsaved_evictions > self.limit.charged() / 8;
        if self.prepared.is_none() && (has_shrunk || (is_due && end_offset > self.stored_end)) {
            self.limit.unsaved_evictions = 0;
            let content = self.states.to_snapshot();
            (self.bytes_since, self.summary_bytes) = (0, content.len() as u64);
            self.prepared = Some(Summary { end_offset, content });
        }
        let ready = self.prepared.take_if(|prepared| prepared.end_offset <= committed)?;
        if ready.content.len() > SUMMARY_BYTES_MAX {
            tracing::warn!(
                ?log,
                "too many producers for a state snapshot; recovery will read more of the log"
            );
            return None;
        }
        self.stored_end = ready.end_offset;
        Some(log.summary_job(ready))
    }

    /// The summary for a checkpoint. An empty one always fits; a longer one is written only when
    /// the log is closed.
    pub(crate) fn checkpoint_summary(&self, log: &Log, is_last: bool) -> Option<Summary> {
        if !self.gaps().is_empty() {
            return None;
        }
        let flushed = log.flushed_offset();
        let end = log.log_end_offset();
        if self.states.is_empty() && flushed > 0 {
            let content = ProducerStates::new().to_snapshot();
            return Some(Summary { end_offset: flushed, content });
        }
        if !is_last || flushed < end || self.stored_end == end {
            return None;
        }
        let content = self.states.to_snapshot();
        (content.len() <= CHECKPOINT_SUMMARY_BYTES_MAX)
            .then_some(Summary { end_offset: end, content })
    }
}

fn of_unknown_producers<'a>(
    states: &'a ProducerStates,
    batches: &'a [Batch],
) -> impl Iterator<Item = &'a BatchHeader> {
    let headers = batches.iter().map(|batch| &batch.header);
    headers.filter(|it| it.producer_id >= 0 && states.producer(it.producer_id).is_none())
}

/// How a batch counts for the state of producers.
fn content(batch: &Batch) -> Content {
    if !batch.header.is_control() {
        return Content::Data;
    }
    let record = batch.iter_records().ok().and_then(|mut records| records.next()?.ok());
    let marker = record.and_then(|record| {
        let key = record.key?;
        let value = record.value?;
        Marker::decode(&key, &value).ok().flatten()
    });
    marker.map_or(Content::OtherControl, Content::Marker)
}
