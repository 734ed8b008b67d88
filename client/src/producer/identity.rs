//! The producer id and batch sequence numbers, which brokers use to detect duplicate batches.
//!
//! Each partition has its own sequence counter and epoch.

use std::sync::{Mutex, PoisonError};

use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{InitProducerIdRequest, ProducerIdentity},
};
use tokio::time::Instant;

use crate::{
    cluster::{Cluster, Retry, Target},
    coordinator::ATTEMPT_TIMEOUT,
    error::RequestError,
};

/// Identifies a batch within its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchNumber {
    pub(super) producer: ProducerIdentity,
    /// Sequence number of the first record.
    pub(super) sequence: i32,
}

impl BatchNumber {
    /// The number of the next batch, after one with `records` records. Sequence numbers wrap to 0.
    fn behind(self, records: u32) -> Self {
        let next = self.sequence.cast_unsigned().wrapping_add(records) & i32::MAX.cast_unsigned();
        Self { sequence: next.cast_signed(), ..self }
    }
}

/// The counter of one partition.
#[derive(Debug, Default)]
pub(super) struct SequenceCounter {
    /// `None`: the partition has no identity yet.
    next: Option<BatchNumber>,
}

impl SequenceCounter {
    pub(super) fn has_identity(&self) -> bool {
        self.next.is_some()
    }

    /// The number of the next batch. A counter without an identity starts at 0 under `fresh`.
    pub(super) fn next(&mut self, fresh: Option<ProducerIdentity>) -> Option<BatchNumber> {
        let begin = |producer| BatchNumber { producer, sequence: 0 };
        self.next = self.next.or(fresh.map(begin));
        self.next
    }

    /// Moves on past a batch of `records` records.
    pub(super) fn advance(&mut self, records: u32) {
        self.next = self.next.map(|next| next.behind(records));
    }

    /// Reuses `number` for the next batch: nothing was written from it on.
    pub(super) fn take_back(&mut self, number: BatchNumber) {
        if self.next.is_some_and(|next| next.producer == number.producer) {
            self.next = Some(number);
        }
    }

    /// Starts at 0 in the next epoch, because it is unknown which numbers of this epoch brokers
    /// have. A batch sent in the old epoch can then no longer be written. `false`: the producer id
    /// has no epoch left, and the partition needs another identity.
    pub(super) fn begin_epoch(&mut self, number: BatchNumber) -> bool {
        if self.next.is_none_or(|next| next.producer != number.producer) {
            // A later epoch has begun already.
            return true;
        }
        let ProducerIdentity { producer_id, epoch } = number.producer;
        self.next = epoch.checked_add(1).map(|epoch| BatchNumber {
            producer: ProducerIdentity { producer_id, epoch },
            sequence: 0,
        });
        self.next.is_some()
    }
}

/// The identity under which partitions start to count.
#[derive(Debug, Default)]
pub(super) struct Identity {
    known: Mutex<Option<ProducerIdentity>>,
    /// Held during the request, so that concurrent callers share it.
    asking: tokio::sync::Mutex<()>,
}

impl Identity {
    /// The identity; requested from a broker if there is none. An error never means that records
    /// may have been written.
    pub(super) async fn get(
        &self,
        cluster: &Cluster,
        deadline: Instant,
    ) -> Result<ProducerIdentity, RequestError> {
        let _asking = self.asking.lock().await;
        if let Some(known) = *self.known() {
            return Ok(known);
        }
        // The sender retries; do not wait long for a broker that has no ids at the moment.
        let deadline = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
        let left = deadline.saturating_duration_since(Instant::now());
        let request = InitProducerIdRequest {
            timeout_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX),
            transaction: None,
        };
        // An unused identity does no harm, so this is sent like a read: if a broker is silent,
        // another one is asked as well.
        let asked = cluster.ask(&Target::Any, &request, Retry::Read, deadline).await;
        let producer = asked.map_err(not_written)?.producer;
        *self.known() = Some(producer);
        Ok(producer)
    }

    /// Sets the identity that the coordinator of the transactional id assigned.
    pub(super) fn set(&self, producer: ProducerIdentity) {
        *self.known() = Some(producer);
    }

    /// Makes partitions that start from now on use a new identity. Otherwise a partition that was
    /// forgotten and found again would start at 0 under an identity that it has used before, and
    /// brokers would take its new batches for old ones.
    pub(super) fn renew(&self) {
        *self.known() = None;
    }

    fn known(&self) -> std::sync::MutexGuard<'_, Option<ProducerIdentity>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Turns a failure to get an identity into one that says that no record was sent.
fn not_written(error: RequestError) -> RequestError {
    if !error.is_indeterminate() {
        return error;
    }
    let message = format!("the producer has no producer id yet: {error}");
    RequestError::Refused(Failure::new(ErrorCode::NotReady, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: ProducerIdentity = ProducerIdentity { producer_id: 7, epoch: i16::MAX - 1 };

    #[test]
    fn numbers_increase_wrap_and_can_be_reused() {
        let mut count = SequenceCounter::default();
        assert_eq!(count.next(None), None);
        let first = count.next(Some(ME)).unwrap();
        assert_eq!(first, BatchNumber { producer: ME, sequence: 0 });
        count.advance(3);
        let other = ProducerIdentity { producer_id: 8, epoch: 0 };
        let second = count.next(Some(other)).unwrap();
        assert_eq!(
            second,
            BatchNumber { producer: ME, sequence: 3 },
            "a counter keeps its identity"
        );
        count.advance(u32::try_from(i32::MAX).unwrap());
        assert_eq!(count.next(None).unwrap().sequence, 2);
        count.take_back(second);
        assert_eq!(count.next(None), Some(second));
    }

    #[test]
    fn a_new_epoch_starts_once_and_ends_the_previous_one() {
        let mut count = SequenceCounter::default();
        let first = count.next(Some(ME)).unwrap();
        count.advance(1);
        assert!(count.begin_epoch(first));
        let next = count.next(None).unwrap();
        assert_eq!((next.producer.epoch, next.sequence), (i16::MAX, 0));
        assert!(count.begin_epoch(first), "a batch of the previous epoch changes nothing");
        count.take_back(first);
        assert_eq!(count.next(None), Some(next));
        assert!(!count.begin_epoch(next), "there is no later epoch");
        assert!(!count.has_identity());
    }
}
