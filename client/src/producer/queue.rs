//! A partition's batch queue: the open batch, the closed batches, and those in flight.
//!
//! It determines ordering and readiness, and is independent of leaders, connections and tasks. Its
//! single lock is held while one record is copied.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemark_protocol::{
    LeaderEpoch, PartitionIndex, TimestampMs, batch::BatchBuilder, limits::BATCH_RECORDS_MAX,
    messages::ProducerIdentity,
};
use tokio::time::Instant;

use super::{
    batch::{Guarantee, QueuedBatch},
    config::ProducerConfig,
    delivery::{Delivery, Outcome},
    dispatch::Dispatch,
    identity::{BatchNumber, SequenceCounter},
};
use crate::{
    error::{ProduceError, RequestError},
    record::ProducerRecord,
};

/// Most batches of a partition in one request: brokers remember the last five of each producer.
const NUMBERED_BATCHES_MAX: usize = 5;

/// One partition of one topic, as the producer sees it.
#[derive(Debug)]
pub(super) struct PartitionQueue {
    pub(super) topic: Arc<str>,
    pub(super) partition: PartitionIndex,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The batch that new records go to; younger than all closed ones.
    open: Option<QueuedBatch>,
    /// Oldest first. Batches of a failed attempt return to the front.
    closed: VecDeque<QueuedBatch>,
    /// While this is not empty nothing else is sent, so that a retried batch keeps its place.
    in_flight: Vec<InFlight>,
    not_before: Option<Instant>,
    failures: u32,
    /// The leader epoch in which the last attempt failed. A leader with a later epoch is worth a
    /// retry at once.
    failed_in: Option<LeaderEpoch>,
    /// Whether the sender has this queue in its list.
    listed: bool,
    /// How many batches at the front must be sent one by one, because one of them made the broker
    /// refuse them all.
    alone: usize,
    /// Bytes of the previous batch: the capacity for the next one.
    previous_bytes: usize,
    /// Numbers the batches.
    count: SequenceCounter,
}

#[derive(Debug)]
struct InFlight {
    outcome: Arc<Outcome>,
    opened: Instant,
    deadline: Instant,
    maybe_written: bool,
    /// Error of the previous attempt.
    last_error: Option<Arc<RequestError>>,
    dispatch: Arc<Dispatch>,
}

/// The oldest batch of a partition that has no outcome yet.
pub(super) struct Oldest {
    pub(super) opened: Instant,
    /// Error of the previous attempt.
    pub(super) last_error: Option<Arc<RequestError>>,
    pub(super) maybe_written: bool,
    /// It was sent, and the broker has not answered.
    pub(super) is_sent: bool,
}

/// How to retry the batches of a failed attempt.
#[derive(Clone, Copy)]
pub(super) enum RetryMode<'a> {
    /// At once, each batch in a request of its own.
    Alone,
    /// At once: the partition has a new leader.
    Immediately,
    /// After `pause(failures in a row)`, or as soon as a leader with an epoch later than `epoch` is
    /// known.
    After { now: Instant, pause: &'a dyn Fn(u32) -> Duration, epoch: LeaderEpoch },
}

/// What the sender must learn after a record was added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SenderSignal {
    Nothing,
    /// A batch was closed and can be sent.
    Closed,
    /// The sender must add the queue to its list.
    List,
}

/// When the next batch can be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    /// There is no batch; the queue has left the sender's list.
    Idle,
    /// After the answer to the request in flight.
    InFlight,
    /// Not before this time.
    At(Instant),
    Now(Guarantee),
}

impl PartitionQueue {
    pub(super) fn new(topic: Arc<str>, partition: PartitionIndex) -> Self {
        Self { topic, partition, state: Mutex::default() }
    }

    /// Adds a record that takes `charged_bytes` of the buffer.
    pub(super) fn add(
        &self,
        record: &ProducerRecord,
        timestamp_ms: TimestampMs,
        charged_bytes: usize,
        config: &ProducerConfig,
        is_transactional: bool,
    ) -> (Delivery, SenderSignal) {
        let guarantee = Guarantee::of(record, config);
        let mut state = self.state();
        let state = &mut *state;
        let full = |open: &mut QueuedBatch| {
            open.guarantee != guarantee
                || open.builder().estimated_bytes() + charged_bytes > config.batch_bytes
                || open.record_count == BATCH_RECORDS_MAX
        };
        let mut closed = false;
        if state.open.as_mut().is_some_and(full) {
            state.close_open();
            closed = true;
        }
        let guess = state.previous_bytes.max(charged_bytes);
        let open = state.open.get_or_insert_with(|| {
            let mut builder = BatchBuilder::with_capacity(config.compression, guess);
            if is_transactional {
                builder.set_transactional();
            }
            QueuedBatch::open(self.partition, guarantee, builder)
        });
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let delta = open.builder().push(timestamp_ms, key, value, &record.headers);
        open.record_count += 1;
        open.charged_bytes += charged_bytes;
        let delivery = Delivery::new(open.outcome.clone(), delta, timestamp_ms);
        let tell = if !std::mem::replace(&mut state.listed, true) {
            SenderSignal::List
        } else if closed && state.in_flight.is_empty() {
            SenderSignal::Closed
        } else {
            SenderSignal::Nothing
        };
        (delivery, tell)
    }

    /// When the next batch can be sent. With `skip_linger`, an open batch does not linger.
    pub(super) fn readiness(&self, now: Instant, skip_linger: bool, linger: Duration) -> Readiness {
        let mut state = self.state();
        if !state.in_flight.is_empty() {
            return Readiness::InFlight;
        }
        let lingers_until = match (state.closed.front(), &state.open) {
            (Some(_), _) => now,
            (None, Some(_)) if skip_linger => now,
            (None, Some(open)) => open.opened + linger,
            (None, None) => {
                state.listed = false;
                return Readiness::Idle;
            }
        };
        let ready = state.not_before.map_or(lingers_until, |at| at.max(lingers_until));
        if ready > now {
            return Readiness::At(ready);
        }
        let next = state.closed.front().or(state.open.as_ref());
        Readiness::Now(next.expect("one of the two was there").guarantee)
    }

    /// Takes batches of one guarantee, oldest first, as long as they fit into `bytes`; with
    /// `always_one`, at least one. They are in flight from now on, in the request of `dispatch`.
    ///
    /// Takes at most as many batches as a broker remembers. A batch that may have been written
    /// already goes alone, because the answer covers all batches of a partition.
    pub(super) fn take(
        &self,
        bytes: usize,
        always_one: bool,
        delivery_timeout: Duration,
        dispatch: &Arc<Dispatch>,
    ) -> Vec<QueuedBatch> {
        let mut state = self.state();
        assert!(state.in_flight.is_empty(), "one request in flight per partition");
        let mut taken: Vec<QueuedBatch> = Vec::new();
        let mut left = bytes;
        loop {
            if state.closed.is_empty() {
                state.close_open();
            }
            let Some(next) = state.closed.front() else { break };
            let fits = next.charged_bytes <= left || (always_one && taken.is_empty());
            let alike = taken.first().is_none_or(|first| {
                first.guarantee == next.guarantee && first.number.or(next.number).is_none()
            });
            if !fits || !alike || taken.len() == NUMBERED_BATCHES_MAX {
                break;
            }
            left = left.saturating_sub(next.charged_bytes);
            taken.extend(state.closed.pop_front());
            if state.alone > 0 {
                state.alone -= 1;
                break;
            }
        }
        state.in_flight = taken
            .iter()
            .map(|batch| InFlight {
                outcome: batch.outcome.clone(),
                opened: batch.opened,
                deadline: batch.opened + delivery_timeout,
                maybe_written: batch.maybe_written,
                last_error: batch.last_error.clone(),
                dispatch: dispatch.clone(),
            })
            .collect();
        taken
    }

    /// Whether it needs a producer identity before it can number batches.
    pub(super) fn needs_identity(&self) -> bool {
        !self.state().count.has_identity()
    }

    /// The number of a batch in flight: the one it has, or the next one, which [`Self::use_number`]
    /// then consumes.
    pub(super) fn number(
        &self,
        batch: &QueuedBatch,
        fresh: Option<ProducerIdentity>,
    ) -> Option<BatchNumber> {
        batch.number.or_else(|| self.state().count.next(fresh))
    }

    /// Gives the batch this number.
    pub(super) fn use_number(&self, batch: &mut QueuedBatch, number: BatchNumber) {
        if batch.number.replace(number).is_none() {
            self.state().count.advance(batch.record_count);
        }
    }

    /// Frees the numbers of the batches that were certainly not written.
    pub(super) fn take_numbers_back(&self, batches: &mut [QueuedBatch]) {
        for batch in batches.iter_mut().rev().filter(|batch| !batch.maybe_written) {
            if let Some(number) = batch.number.take() {
                self.state().count.take_back(number);
            }
        }
    }

    /// Starts a new epoch, after a broker found a gap before this number or knows a later epoch.
    /// `false`: the partition needs another identity.
    pub(super) fn begin_epoch(&self, number: BatchNumber) -> bool {
        self.state().count.begin_epoch(number)
    }

    /// Starts to count from 0 under the next identity.
    pub(super) fn forget_count(&self) {
        self.state().count = SequenceCounter::default();
    }

    /// Ends the attempt; nothing is in flight.
    pub(super) fn settled(&self) {
        let mut state = self.state();
        state.in_flight.clear();
        state.forget_failures();
    }

    /// Puts the batches of a failed attempt back, to be retried as `again` says. Returns those that
    /// have an outcome already.
    pub(super) fn give_back(
        &self,
        batches: Vec<QueuedBatch>,
        again: RetryMode<'_>,
    ) -> Vec<QueuedBatch> {
        let mut state = self.state();
        state.in_flight.clear();
        match again {
            RetryMode::Alone => state.alone += batches.len(),
            RetryMode::Immediately => state.forget_failures(),
            RetryMode::After { now, pause, epoch } => {
                state.failures = state.failures.saturating_add(1);
                state.not_before = Some(now + pause(state.failures));
                state.failed_in = Some(epoch);
            }
        }
        let (over, again): (Vec<_>, Vec<_>) =
            batches.into_iter().partition(|batch| batch.outcome.is_set());
        for batch in again.into_iter().rev() {
            state.closed.push_front(batch);
        }
        over
    }

    /// Ends the pause after a failure if this leader epoch is later than the one that failed.
    pub(super) fn hear_of_leader(&self, epoch: LeaderEpoch) {
        let mut state = self.state();
        if state.failed_in.is_some_and(|failed_in| failed_in < epoch) {
            state.forget_failures();
        }
    }

    /// The delivery state of the oldest batch; `None` if all are delivered.
    pub(super) fn oldest(&self) -> Option<Oldest> {
        let state = self.state();
        let queued = state.closed.front().map(|it| Oldest {
            opened: it.opened,
            last_error: it.last_error.clone(),
            maybe_written: it.maybe_written,
            is_sent: false,
        });
        let in_flight = state.in_flight.iter().find(|it| !it.outcome.is_set());
        let in_flight = in_flight.map(|it| Oldest {
            opened: it.opened,
            last_error: it.last_error.clone(),
            maybe_written: it.maybe_written,
            is_sent: it.dispatch.is_sent(),
        });
        in_flight.or(queued)
    }

    /// Fails all batches older than `delivery_timeout`, and calls `failed` before each gets its
    /// outcome. Returns those that were not in flight: their buffer space is free again.
    ///
    /// All under the lock, so that a concurrent flush finds every batch that has no outcome yet.
    pub(super) fn expire(
        &self,
        now: Instant,
        delivery_timeout: Duration,
        failed: impl Fn(&ProduceError),
    ) -> Vec<QueuedBatch> {
        let end = |outcome: &Outcome, error: ProduceError| {
            if !outcome.is_set() {
                failed(&error);
                outcome.set(Err(error));
            }
        };
        let error = |last, indeterminate| ProduceError::DeliveryTimedOut {
            topic: self.topic.clone(),
            partition: self.partition,
            after: delivery_timeout,
            last,
            indeterminate,
        };
        let mut state = self.state();
        for batch in state.in_flight.iter().filter(|batch| batch.deadline <= now) {
            let indeterminate = !batch.dispatch.withdraw() || batch.maybe_written;
            end(&batch.outcome, error(batch.last_error.clone(), indeterminate));
        }
        if state.open.as_ref().is_some_and(|open| open.opened + delivery_timeout <= now) {
            state.close_open();
        }
        let mut expired = Vec::new();
        while state.closed.front().is_some_and(|next| next.opened + delivery_timeout <= now) {
            expired.extend(state.closed.pop_front());
        }
        for batch in &expired {
            end(&batch.outcome, error(batch.last_error.clone(), batch.maybe_written));
        }
        expired
    }

    /// When the oldest batch without an outcome expires.
    pub(super) fn next_expiry(&self, delivery_timeout: Duration) -> Option<Instant> {
        let state = self.state();
        let mut in_flight = state.in_flight.iter().filter(|batch| !batch.outcome.is_set());
        let oldest_queued = state.closed.front().or(state.open.as_ref());
        let queued = oldest_queued.map(|batch| batch.opened + delivery_timeout);
        in_flight.next().map(|batch| batch.deadline).or(queued)
    }

    /// Removes all batches that are not in flight. `end` gives them their outcome under the lock,
    /// so that a concurrent flush finds every batch that has none yet.
    pub(super) fn drain(&self, end: impl FnOnce(&[QueuedBatch])) {
        let mut state = self.state();
        state.close_open();
        state.alone = 0;
        end(std::mem::take(&mut state.closed).make_contiguous());
    }

    /// Fails the batches in flight without waiting for the answer.
    pub(super) fn abandon_in_flight(&self, error: impl Fn(bool) -> ProduceError) {
        for batch in std::mem::take(&mut self.state().in_flight) {
            let sent = !batch.dispatch.withdraw() || batch.maybe_written;
            batch.outcome.set(Err(error(sent)));
        }
    }

    /// The outcomes of all batches that are not settled.
    pub(super) fn outcomes(&self) -> Vec<Arc<Outcome>> {
        let state = self.state();
        let in_flight = state.in_flight.iter().map(|batch| &batch.outcome);
        let queued = state.closed.iter().chain(&state.open).map(|batch| &batch.outcome);
        in_flight.chain(queued).cloned().collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn forget_failures(&mut self) {
        self.failures = 0;
        self.not_before = None;
        self.failed_in = None;
    }

    fn close_open(&mut self) {
        if let Some(mut open) = self.open.take() {
            self.previous_bytes = open.builder().estimated_bytes();
            self.closed.push_back(open);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue_of_one(config: &ProducerConfig) -> (PartitionQueue, Delivery) {
        let queue = PartitionQueue::new("t".into(), 0);
        let record = ProducerRecord::to("t").value("x");
        let (delivery, _) = queue.add(&record, 0, 100, config, false);
        (queue, delivery)
    }

    /// If a flush could miss both the batch and its failure, a transaction would commit without the
    /// batch.
    #[test]
    fn a_batch_has_its_outcome_before_it_leaves_the_queue() {
        let config = ProducerConfig::default();
        let (queue, _delivery) = queue_of_one(&config);
        let outcomes = queue.outcomes();
        let is_hidden = || queue.state.try_lock().is_err();
        let expired =
            queue.expire(Instant::now() + config.delivery_timeout, config.delivery_timeout, |_| {
                assert!(is_hidden() && !outcomes[0].is_set());
            });
        assert!(expired.len() == 1 && outcomes[0].is_set());

        let (queue, _delivery) = queue_of_one(&config);
        queue.drain(|batches| assert!(batches.len() == 1 && queue.state.try_lock().is_err()));
        assert!(queue.outcomes().is_empty());
    }
}
