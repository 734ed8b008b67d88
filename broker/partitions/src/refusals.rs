//! The batches of idempotent producers that were refused temporarily on one connection, and will be
//! sent again. The batches in flight behind them must wait for that:
//!
//! - A partition lets an unknown producer begin at any sequence number, so the second batch could
//!   overtake the first. librdkafka would then report both as delivered.
//! - librdkafka responds to `OUT_OF_ORDER_SEQUENCE_NUMBER` with a new producer epoch for all partitions.
//!   It resends the batches whose outcome it does not know with new sequence numbers, so they are stored
//!   twice (its issue 4953). After a retriable error it keeps its epoch.
//!
//! This list has the refusals that no partition has seen, such as those for an unknown topic. The partition
//! remembers its own, because the retry may come on another connection. `may_miss_earlier_batch` of the
//! shard decides by both.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use tidemark_coordinator::{ProducerEpoch, ProducerId, producer_state::is_sequence_before};
use tidemark_protocol::{
    ErrorCode, Failure, TopicId, TopicPartition, batch::BatchHeader, ids::is_keyed_producer,
    kafka::error::to_kafka,
};
use tidemark_runtime::metrics::Protocol;

/// Batches that were in flight behind a refused one have arrived after this long.
pub(super) const IN_FLIGHT_MS: u64 = 60_000;
/// Most pairs of a partition and a producer that a connection remembers.
const REFUSALS_MAX: usize = 256;

/// One connection's refusals. Its task and the shards both add to them, each before it handles the
/// connection's next request for the partition.
#[derive(Debug)]
pub struct Refusals {
    protocol: Protocol,
    /// When the last refusal expires. It saves the lock for connections without one.
    until_ms: AtomicU64,
    recent: Mutex<Recent>,
}

#[derive(Debug, Default)]
struct Recent {
    /// The first refused batch of each partition and producer, and when that is forgotten.
    batches: Vec<(BatchId, u64)>,
    /// Until then, `batches` may lack some.
    incomplete_until_ms: u64,
}

/// A hash of the name or the id by which a request refers to a topic. The id alone would not do, because
/// a broker that has not learned of a new topic yet cannot look it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicHash(u64);

impl TopicHash {
    pub fn of(name_or_id: &impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        name_or_id.hash(&mut hasher);
        Self(hasher.finish())
    }
}

#[derive(Clone, Copy, Debug)]
struct BatchId {
    partition: (TopicHash, TopicPartition),
    producer: (ProducerId, ProducerEpoch),
    sequence: i32,
}

/// A batch of an idempotent producer, and the refusals of the connection that it came on.
#[derive(Debug)]
pub struct Received {
    refusals: Arc<Refusals>,
    batch: BatchId,
}

impl Refusals {
    pub fn new(protocol: Protocol) -> Arc<Self> {
        Arc::new(Self { protocol, until_ms: AtomicU64::new(0), recent: Mutex::default() })
    }

    /// `None` if no later batch depends on this one.
    pub fn receive(
        self: &Arc<Self>,
        topic: TopicHash,
        partition: TopicPartition,
        header: &BatchHeader,
    ) -> Option<Received> {
        let producer = (header.producer_id, header.producer_epoch);
        let batch =
            BatchId { partition: (topic, partition), producer, sequence: header.base_sequence };
        // The id of a keyed write is used for a single request.
        let is_numbered = header.producer_id >= 0 && !is_keyed_producer(header.producer_id);
        is_numbered.then(|| Received { refusals: Arc::clone(self), batch })
    }

    fn recent(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock().expect("nothing panics under this lock")
    }
}

impl Received {
    /// Whether an earlier batch of the producer in this partition may still have to be sent again.
    pub(super) fn follows_refusal(&self, now_ms: u64) -> bool {
        self.earlier_refusal_ms(now_ms).is_some()
    }

    /// The latest time at which such a batch may have been refused.
    pub(super) fn earlier_refusal_ms(&self, now_ms: u64) -> Option<u64> {
        if now_ms >= self.refusals.until_ms.load(Relaxed) {
            return None;
        }
        let recent = self.refusals.recent();
        let earlier = recent.batches.iter().filter(|(it, _)| it.is_before(self.batch));
        let until_ms =
            earlier.map(|(_, until_ms)| *until_ms).fold(recent.incomplete_until_ms, u64::max);
        (now_ms < until_ms).then(|| until_ms - IN_FLIGHT_MS)
    }

    /// Notes that the batch has failed. Returns the error for the client.
    pub fn failed(&self, failure: Failure, now_ms: u64) -> Failure {
        if failure.code.is_retriable() || to_kafka(failure.code).is_retriable() {
            let until_ms = now_ms + IN_FLIGHT_MS;
            self.refusals.recent().add(self.batch, now_ms, until_ms);
            self.refusals.until_ms.fetch_max(until_ms, Relaxed);
        } else if failure.code == ErrorCode::OutOfOrderSequence
            && self.refusals.protocol == Protocol::Kafka
            && self.follows_refusal(now_ms)
        {
            let message =
                "an earlier batch was refused temporarily; nothing was appended, so retry";
            return Failure::new(ErrorCode::NotReady, message);
        }
        failure
    }
}

impl Recent {
    fn add(&mut self, batch: BatchId, now_ms: u64, until_ms: u64) {
        self.batches.retain(|(_, until_ms)| now_ms < *until_ms);
        if let Some(known) = self.batches.iter_mut().find(|(it, _)| it.is_like(batch)) {
            *known = (if known.0.is_before(batch) { known.0 } else { batch }, until_ms);
        } else if self.batches.len() < REFUSALS_MAX {
            self.batches.push((batch, until_ms));
        } else {
            self.incomplete_until_ms = until_ms;
        }
    }
}

impl BatchId {
    fn is_like(self, other: Self) -> bool {
        (self.partition, self.producer) == (other.partition, other.producer)
    }

    fn is_before(self, later: Self) -> bool {
        let mut this = self;
        // A topic that was unknown may be any of its name. One that was created again is another topic.
        if this.partition.1.topic_id == TopicId::ZERO {
            this.partition.1.topic_id = later.partition.1.topic_id;
        }
        this.is_like(later) && is_sequence_before(self.sequence, later.sequence)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::ErrorCode::{InvalidRequest, NotLeader, NotReady, OutOfOrderSequence};

    use super::*;

    fn received(
        refusals: &Arc<Refusals>,
        partition: u32,
        (producer_id, sequence): (ProducerId, i32),
    ) -> Received {
        let partition =
            (TopicHash::of(&"orders"), TopicPartition { topic_id: TopicId([1; 16]), partition });
        let batch = BatchId { partition, producer: (producer_id, 0), sequence };
        Received { refusals: Arc::clone(refusals), batch }
    }

    fn reported(received: &Received, code: ErrorCode, now_ms: u64) -> ErrorCode {
        received.failed(Failure::new(code, "refused"), now_ms).code
    }

    #[test]
    fn a_gap_is_retriable_only_shortly_after_a_temporary_refusal_of_an_earlier_batch() {
        let refusals = Refusals::new(Protocol::Kafka);
        let batch = |partition, number| received(&refusals, partition, number);
        reported(&batch(0, (7, 5)), NotLeader, 0);
        reported(&batch(0, (7, 6)), NotLeader, 0);
        reported(&batch(1, (7, 5)), InvalidRequest, 0);
        for unrelated in [batch(0, (7, 5)), batch(0, (8, 6)), batch(1, (7, 6))] {
            assert_eq!(reported(&unrelated, OutOfOrderSequence, 1), OutOfOrderSequence);
        }
        let mut recreated = batch(0, (7, 6));
        recreated.batch.partition.1.topic_id = TopicId([2; 16]);
        assert!(!recreated.follows_refusal(1));
        let behind = batch(0, (7, 6));
        assert_eq!(reported(&behind, OutOfOrderSequence, IN_FLIGHT_MS - 1), NotReady);
        assert_eq!(reported(&behind, OutOfOrderSequence, IN_FLIGHT_MS), OutOfOrderSequence);
    }

    #[test]
    fn a_refusal_counts_even_if_it_could_not_be_remembered() {
        let refusals = Refusals::new(Protocol::Native);
        let batch = |partition, sequence| received(&refusals, partition, (7, sequence));
        reported(&batch(0, 0), NotLeader, 0);
        assert!(!batch(300, 1).follows_refusal(1));
        for partition in 1..=300 {
            reported(&batch(partition, 0), NotLeader, 1);
        }
        assert_eq!(refusals.recent().batches.len(), REFUSALS_MAX);
        assert!(batch(300, 1).follows_refusal(2));
    }
}
