//! The producers that write to one partition: idempotence, open transactions, and the last stable
//! offset. A pure function of the partition's log.
//!
//! For each batch the leader calls [`ProducerStates::begin_verification`] if the batch opens a
//! transaction here, then [`ProducerStates::check`], appends the batch, and calls
//! [`ProducerStates::replay`]. Followers and recovery only replay. All state except pending
//! verifications comes from the log. A snapshot is a cache: if it is missing or damaged, the log is
//! replayed from its start, and the producers of earlier batches are unknown.

mod check;
mod marker;
mod snapshot;
mod stable;
mod verification;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{Offset, TimestampMs, batch::BatchHeader, ids::is_keyed_producer};

use self::verification::Verifications;
pub use self::{
    check::Admission,
    marker::{Marker, MarkerAdmission, MarkerError, MarkerOrigin},
    verification::{Guard, Verification},
};
use crate::{ProducerEpoch, ProducerId, limits::PARTITION_PRODUCERS_MAX};

/// How many of a producer's last batches are kept. Kafka's clients have at most this many in
/// flight.
pub const BATCHES_KEPT: usize = 5;

/// An appended batch, as far as duplicate detection needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendedBatch {
    pub first_sequence: i32,
    pub last_sequence: i32,
    pub base_offset: Offset,
    pub last_offset: Offset,
    pub timestamp_ms: TimestampMs,
}

/// The state of one producer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Producer {
    /// The highest epoch seen.
    pub epoch: ProducerEpoch,
    /// Batches of `epoch`, oldest first.
    pub batches: VecDeque<AppendedBatch>,
    /// The highest epoch of a transaction coordinator that wrote a marker; -1 if none has.
    pub coordinator_epoch: i32,
    /// First offset of its open transaction.
    pub transaction_start: Option<Offset>,
    /// Timestamp of that transaction's first batch.
    pub transaction_start_ms: TimestampMs,
    /// Of the last batch or marker, or of a barrier that it was carried over.
    pub last_offset: Offset,
    pub last_ms: TimestampMs,
}

/// An aborted transaction. Readers skip the producer's records from `first_offset` to the marker at
/// `last_offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedTransaction {
    pub producer_id: ProducerId,
    pub first_offset: Offset,
    pub last_offset: Offset,
    /// The last stable offset once the marker is committed. A reader below it needs no later entry
    /// of the list.
    pub last_stable_offset: Offset,
}

/// The content of a batch, for [`ProducerStates::replay`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    Data,
    Marker(Marker),
    /// Another kind of control batch, or one that compaction has emptied.
    OtherControl,
}

/// The producers of one partition.
#[derive(Clone, Debug)]
pub struct ProducerStates {
    log: LogState,
    verifications: Verifications,
    producers_max: usize,
}

/// The part of the state that comes from the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LogState {
    next_offset: Offset,
    producers: BTreeMap<ProducerId, Producer>,
    /// Transactions that have ended: first offset and marker offset. They hold back the last stable
    /// offset until the marker is committed.
    ended: BTreeMap<Offset, Offset>,
    /// In the order of their markers.
    aborted: VecDeque<AbortedTransaction>,
    /// Open transactions by first offset: an index over `producers`.
    open: BTreeMap<Offset, ProducerId>,
    /// Producers without an open transaction, by last offset: an index over `producers`.
    idle: BTreeSet<(Offset, ProducerId)>,
    /// The same for the ids of keyed writes. They have a limit of their own, or they would evict
    /// producers that are still running.
    keyed: BTreeSet<(Offset, ProducerId)>,
}

impl Default for ProducerStates {
    fn default() -> Self {
        Self::new()
    }
}

/// Equal if their logs are, and if both know the same high watermark and log start.
impl PartialEq for ProducerStates {
    fn eq(&self, other: &Self) -> bool {
        self.log == other.log
    }
}

impl ProducerStates {
    /// The state of an empty log.
    pub fn new() -> Self {
        Self::with_producers_max(PARTITION_PRODUCERS_MAX)
    }

    /// With another limit for the number of producers. Beyond it, the one that has been idle
    /// longest is removed.
    pub fn with_producers_max(producers_max: usize) -> Self {
        let verifications = Verifications::default();
        Self { log: LogState::default(), verifications, producers_max }
    }

    /// The log is replayed up to this offset.
    pub fn next_offset(&self) -> Offset {
        self.log.next_offset
    }

    pub fn producer(&self, producer_id: ProducerId) -> Option<&Producer> {
        self.log.producers.get(&producer_id)
    }

    /// In the order of their ids.
    pub fn producers(&self) -> impl ExactSizeIterator<Item = (ProducerId, &Producer)> {
        self.log.producers.iter().map(|(id, producer)| (*id, producer))
    }

    /// Applies the next batch of the log, appended or read back.
    ///
    /// # Panics If an earlier call had this batch or a later one.
    pub fn replay(&mut self, header: &BatchHeader, content: Content) {
        let offset = header.base_offset;
        assert!(offset >= self.log.next_offset, "{offset} follows {}", self.log.next_offset);
        self.log.next_offset = header.next_offset();
        if header.producer_id < 0 {
            return;
        }
        match content {
            Content::Data => {
                self.log.apply_data(header);
                if header.is_transactional() {
                    self.verifications.end(header.producer_id);
                }
            }
            Content::Marker(marker) => {
                self.log.apply_marker(header, marker);
                self.verifications.end(header.producer_id);
            }
            Content::OtherControl => return,
        }
        self.remove_surplus();
    }

    /// Applies a [barrier](tidemark_protocol::batch::barrier), after [`Self::replay`]: forgets all
    /// producers, but not their ended transactions.
    pub fn forget_producers(&mut self) {
        let LogState { producers, open, idle, keyed, .. } = &mut self.log;
        (*producers, *open, *idle, *keyed) = Default::default();
        self.verifications = Verifications::default();
    }

    /// Whether there is no producer and no ended transaction.
    pub fn is_empty(&self) -> bool {
        let LogState { producers, ended, aborted, .. } = &self.log;
        producers.is_empty() && ended.is_empty() && aborted.is_empty()
    }

    /// Removes producers without an open transaction that have written nothing since `before_ms`
    /// and nothing at or above `before_offset`. Timestamps come from the producers and may be
    /// wrong, so a recent offset keeps a producer.
    pub fn expire(&mut self, before_ms: TimestampMs, before_offset: Offset) {
        let is_idle = |producer: &Producer| {
            producer.transaction_start.is_none()
                && producer.last_ms < before_ms
                && producer.last_offset < before_offset
        };
        let idle: Vec<ProducerId> = self
            .log
            .producers
            .iter()
            .filter(|(_, producer)| is_idle(producer))
            .map(|(id, _)| *id)
            .collect();
        for producer_id in idle {
            self.log.remove(producer_id);
        }
    }

    fn remove_surplus(&mut self) {
        while self.log.keyed.len() > self.producers_max
            && let Some((_, producer_id)) = self.log.keyed.first().copied()
        {
            self.log.remove(producer_id);
        }
        while self.log.producers.len() - self.log.keyed.len() > self.producers_max {
            let Some((_, producer_id)) = self.log.idle.first().copied() else { return };
            self.log.remove(producer_id);
        }
    }

    /// Like [`Self::forget_producers`], but keeps the idempotent producers whose ids are at least
    /// `kept_from`, so that a retry of a copied batch is recognized. Their next batch may have any
    /// sequence number, because the source may have acknowledged batches that were never copied.
    pub fn carry_producers_over(&mut self, kept_from: ProducerId) {
        let kept = self.log.producers.split_off(&kept_from);
        self.forget_producers();
        let barrier = self.log.next_offset.saturating_sub(1);
        for (id, producer) in kept {
            if producer.coordinator_epoch < 0 && producer.transaction_start.is_none() {
                self.log.insert(id, Producer { last_offset: barrier, ..producer });
            }
        }
    }

    /// Changes the limit of [`Self::with_producers_max`].
    pub fn set_producers_max(&mut self, producers_max: usize) {
        self.producers_max = producers_max;
    }

    /// How many of the producers are keyed writes.
    pub fn keyed_count(&self) -> usize {
        self.log.keyed.len()
    }

    /// Removes up to `count_max` producers without an open transaction, in the order of their last
    /// offsets, and stops at the first that is not idle. Returns their number.
    pub fn evict_oldest(&mut self, count_max: usize, is_idle: impl Fn(&Producer) -> bool) -> usize {
        for evicted in 0..count_max {
            let oldest = self.log.idle.first().into_iter().chain(self.log.keyed.first()).min();
            let Some(&(_, id)) = oldest.filter(|(_, id)| is_idle(&self.log.producers[id])) else {
                return evicted;
            };
            self.log.remove(id);
        }
        count_max
    }
}

impl LogState {
    fn apply_data(&mut self, header: &BatchHeader) {
        let mut producer = self.take_updated(header.producer_id, header);
        if header.base_sequence >= 0 {
            if producer.batches.len() == BATCHES_KEPT {
                producer.batches.pop_front();
            } else if !producer.batches.is_empty() {
                producer.batches.reserve_exact(BATCHES_KEPT - producer.batches.len());
            }
            producer.batches.push_back(AppendedBatch {
                first_sequence: header.base_sequence,
                last_sequence: last_sequence(header),
                base_offset: header.base_offset,
                last_offset: header.last_offset(),
                timestamp_ms: header.max_timestamp,
            });
        }
        if header.is_transactional() && producer.transaction_start.is_none() {
            producer.transaction_start = Some(header.base_offset);
            producer.transaction_start_ms = header.max_timestamp;
        }
        self.insert(header.producer_id, producer);
    }

    fn apply_marker(&mut self, header: &BatchHeader, marker: Marker) {
        let mut producer = self.take_updated(header.producer_id, header);
        producer.coordinator_epoch = producer.coordinator_epoch.max(marker.coordinator_epoch);
        if let Some(first_offset) = producer.transaction_start.take() {
            self.ended.insert(first_offset, header.last_offset());
            if !marker.commit {
                self.add_aborted(header, first_offset);
            }
        }
        self.insert(header.producer_id, producer);
    }

    fn add_aborted(&mut self, header: &BatchHeader, first_offset: Offset) {
        let others = self.open.keys().next().copied();
        self.aborted.push_back(AbortedTransaction {
            producer_id: header.producer_id,
            first_offset,
            last_offset: header.last_offset(),
            last_stable_offset: others.unwrap_or(header.next_offset()),
        });
    }

    /// Removes the producer from the map and the indexes, and updates it to the batch's epoch and
    /// offsets.
    fn take_updated(&mut self, producer_id: ProducerId, header: &BatchHeader) -> Producer {
        let mut producer = match self.remove(producer_id) {
            Some(producer) => producer,
            None => Producer {
                epoch: header.producer_epoch,
                batches: VecDeque::with_capacity(1),
                coordinator_epoch: -1,
                transaction_start: None,
                transaction_start_ms: 0,
                last_offset: 0,
                last_ms: 0,
            },
        };
        // A marker from an operator may have the transaction's epoch. An epoch never decreases.
        if header.producer_epoch > producer.epoch {
            producer.epoch = header.producer_epoch;
            producer.batches.clear();
        }
        producer.last_offset = header.last_offset();
        producer.last_ms = header.max_timestamp;
        producer
    }

    fn idle_index(&mut self, producer_id: ProducerId) -> &mut BTreeSet<(Offset, ProducerId)> {
        if is_keyed_producer(producer_id) { &mut self.keyed } else { &mut self.idle }
    }

    fn insert(&mut self, producer_id: ProducerId, producer: Producer) {
        match producer.transaction_start {
            Some(first_offset) => {
                self.open.insert(first_offset, producer_id);
            }
            None => {
                self.idle_index(producer_id).insert((producer.last_offset, producer_id));
            }
        }
        self.producers.insert(producer_id, producer);
    }

    fn remove(&mut self, producer_id: ProducerId) -> Option<Producer> {
        let producer = self.producers.remove(&producer_id)?;
        match producer.transaction_start {
            Some(first_offset) => {
                self.open.remove(&first_offset);
            }
            None => {
                self.idle_index(producer_id).remove(&(producer.last_offset, producer_id));
            }
        }
        Some(producer)
    }
}

/// The appended batch that this one repeats. Sequence numbers count within an epoch.
fn find_duplicate<'a>(producer: &'a Producer, header: &BatchHeader) -> Option<&'a AppendedBatch> {
    let same_epoch = producer.epoch == header.producer_epoch;
    let sequences = (header.base_sequence, last_sequence(header));
    let is_it = |batch: &&AppendedBatch| (batch.first_sequence, batch.last_sequence) == sequences;
    producer.batches.iter().find(is_it).filter(|_| same_epoch)
}

/// The sequence number of the last record. It uses offset deltas, which compaction keeps, and wraps
/// to 0.
fn last_sequence(header: &BatchHeader) -> i32 {
    let last = header.base_sequence.cast_unsigned().wrapping_add(header.last_offset_delta);
    (last & i32::MAX.cast_unsigned()).cast_signed()
}

fn next_sequence(sequence: i32) -> i32 {
    sequence.checked_add(1).unwrap_or(0)
}

/// Whether a producer used `sequence` before `other`. Both must be of batches that are in flight at
/// about the same time, because sequence numbers wrap to 0.
pub fn is_sequence_before(sequence: i32, other: i32) -> bool {
    let distance = other.wrapping_sub(sequence) & i32::MAX;
    distance != 0 && distance <= i32::MAX / 2
}
