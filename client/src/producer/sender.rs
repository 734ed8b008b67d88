//! The producer's sender task: drains ready batches, builds per-broker requests, and handles the
//! responses.
//!
//! All retry and ordering decisions are made here. The sender owns its request tasks, so they end
//! when it does. Ordering within a partition is preserved because a partition has one request in
//! flight at a time, and the batches of a failed request return to the front of the queue.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    slice,
    sync::Arc,
};

use tidemark_protocol::{
    ErrorCode, TopicPartition, limits::REQUEST_PARTITIONS_MAX, messages::ProduceReceipt,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::{
    batch::{Guarantee, QueuedBatch},
    delivery::BatchReceipt,
    identity::BatchNumber,
    queue::{PartitionQueue, Readiness, RetryMode},
    request::{FinishedRequest, PartitionBatches, RequestDraft, WriteOutcome},
    shared::Shared,
};
use crate::{
    error::{ProduceError, RequestError},
    metadata::{Leader, Metadata},
    tasks::{self, Backoff},
    telemetry,
};

/// The sender's state, used by its task only.
pub(super) struct Sender {
    shared: Arc<Shared>,
    /// Queues with batches to send or in flight.
    active: Vec<Arc<PartitionQueue>>,
    requests: JoinSet<FinishedRequest>,
    in_flight: HashMap<Arc<str>, usize>,
    refreshing: JoinSet<Result<(), RequestError>>,
    /// Topics whose metadata must be refreshed.
    stale: BTreeSet<Arc<str>>,
    refresh_backoff: Backoff,
    refresh_not_before: Option<Instant>,
    /// When the metadata of all topics is refreshed because of its age.
    refresh_due: Instant,
}

/// The result of one pass over the queues.
#[derive(Default)]
struct Round {
    drafts: BTreeMap<(Arc<str>, Guarantee), RequestDraft>,
    /// When the next pass is due even if nothing happens.
    wake_at: Option<Instant>,
}

impl Round {
    fn wake_by(&mut self, at: Instant) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }
}

/// Runs until `stop`, then fails all unsettled batches.
pub(super) async fn run(shared: Arc<Shared>, stop: CancellationToken) {
    let refresh_due = Instant::now() + shared.cluster.config().metadata_max_age;
    let mut sender = Sender {
        active: Vec::new(),
        requests: JoinSet::new(),
        in_flight: HashMap::new(),
        refreshing: JoinSet::new(),
        stale: BTreeSet::new(),
        refresh_backoff: shared.cluster.backoff(),
        refresh_not_before: None,
        refresh_due,
        shared,
    };
    loop {
        let wake_at = sender.round(Instant::now());
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            Some(finished) = sender.requests.join_next() => {
                sender.finish(finished.expect("a request task neither panics nor is aborted alone"));
                while let Some(finished) = sender.requests.try_join_next() {
                    sender.finish(finished.expect("as above"));
                }
            }
            Some(refreshed) = sender.refreshing.join_next() => {
                sender.refreshed(refreshed.expect("a refresh task neither panics nor is aborted alone"));
            }
            () = sender.shared.wake.notified() => {}
            () = sleep_until(wake_at) => {}
        }
    }
}

impl Sender {
    /// Sends all batches that are ready. Returns when to look again.
    fn round(&mut self, now: Instant) -> Instant {
        self.active.append(&mut self.shared.take_arrivals());
        let metadata = self.shared.cluster.metadata();
        let mut round = Round::default();
        let active = std::mem::take(&mut self.active);
        self.active = active
            .into_iter()
            .filter(|queue| self.take_ready(queue, &metadata, &mut round, now))
            .collect();
        // Another queue comes first next time, so that full requests starve none.
        if !self.active.is_empty() {
            self.active.rotate_left(1);
        }
        for draft in std::mem::take(&mut round.drafts).into_values() {
            self.start(draft, now);
        }
        self.refresh_if_due(&mut round, now);
        round.wake_at.unwrap_or(self.refresh_due)
    }

    /// Takes the batches of one queue that can be sent now. `false`: the queue is empty and leaves
    /// the list.
    fn take_ready(
        &mut self,
        queue: &Arc<PartitionQueue>,
        metadata: &Metadata,
        round: &mut Round,
        now: Instant,
    ) -> bool {
        let config = self.shared.config.clone();
        let shared = &self.shared;
        let note = |error: &ProduceError| shared.note_failure(error);
        let expired = queue.expire(now, config.delivery_timeout, note);
        for batch in &expired {
            telemetry::undelivered(batch.record_count);
        }
        shared.free_buffer(&expired);
        let skip_linger = self.shared.skips_linger();
        match queue.readiness(now, skip_linger, config.linger) {
            Readiness::Idle => return false,
            Readiness::InFlight => {}
            Readiness::At(at) => round.wake_by(at),
            Readiness::Now(guarantee) => match metadata.leader(&queue.topic, queue.partition) {
                Some(leader) => self.add_to_draft(queue, leader, guarantee, metadata, round),
                None => {
                    self.stale.insert(queue.topic.clone());
                }
            },
        }
        if let Some(expiry) = queue.next_expiry(config.delivery_timeout) {
            round.wake_by(expiry);
        }
        true
    }

    fn add_to_draft(
        &self,
        queue: &Arc<PartitionQueue>,
        leader: Leader,
        guarantee: Guarantee,
        metadata: &Metadata,
        round: &mut Round,
    ) {
        let config = &self.shared.config;
        let address = leader.address;
        let drafted = round.drafts.range((address.clone(), Guarantee::MIN)..);
        let drafted = drafted.take_while(|((other, _), _)| *other == address).count();
        let in_flight = self.in_flight.get(&address).copied().unwrap_or(0);
        let key = (address, guarantee);
        let is_new = !round.drafts.contains_key(&key);
        // Too many requests in flight: the next answer starts another round.
        if is_new && in_flight + drafted >= config.max_in_flight {
            return;
        }
        let Some(topic_id) = metadata.topic(&queue.topic).map(|topic| topic.id) else { return };
        let draft = round.drafts.entry(key).or_insert_with_key(|(address, guarantee)| {
            RequestDraft::new(address.clone(), *guarantee)
        });
        if draft.partitions.len() == REQUEST_PARTITIONS_MAX {
            return; // the request is full: its answer starts another round
        }
        let left = config.request_bytes.saturating_sub(draft.charged_bytes);
        let always_one = draft.partitions.is_empty();
        let batches = queue.take(left, always_one, config.delivery_timeout, &draft.dispatch);
        if batches.is_empty() {
            return; // the request is full: its answer starts another round
        }
        draft.charged_bytes += batches.iter().map(|batch| batch.charged_bytes).sum::<usize>();
        let partition = TopicPartition { topic_id, partition: queue.partition };
        let part =
            PartitionBatches { queue: queue.clone(), partition, epoch: leader.epoch, batches };
        draft.partitions.push(part);
    }

    fn start(&mut self, draft: RequestDraft, now: Instant) {
        *self.in_flight.entry(draft.address.clone()).or_default() += 1;
        let config = self.shared.config.clone();
        let deadline = now + config.request_timeout.min(config.delivery_timeout);
        let span =
            tracing::debug_span!("produce", broker = &*draft.address, bytes = draft.charged_bytes);
        self.requests.spawn(draft.run(self.shared.clone(), deadline).instrument(span));
    }

    fn finish(&mut self, finished: FinishedRequest) {
        if let Some(count) = self.in_flight.get_mut(&finished.address) {
            *count -= 1;
            if *count == 0 {
                self.in_flight.remove(&finished.address);
            }
        }
        for (batch, error) in finished.unbuildable {
            self.shared.fail(&[batch], &error);
        }
        for (part, write_outcome) in finished.partitions {
            match write_outcome {
                WriteOutcome::Written(None) => {
                    let receipt = BatchReceipt { base_offset: None, receipt: None };
                    for batch in &part.batches {
                        self.shared.written(batch, receipt.clone());
                    }
                    part.queue.settled();
                }
                WriteOutcome::Written(Some(receipt)) => self.written(part, receipt),
                WriteOutcome::Failed(error) => self.failed(part, error),
            }
        }
    }

    fn written(&mut self, part: PartitionBatches, receipt: ProduceReceipt) {
        let records: u32 = part.batches.iter().map(|batch| batch.record_count).sum();
        if receipt.record_count != records {
            let detail = format!("{} of {records} records written", receipt.record_count);
            let address = part.queue.topic.clone();
            return self.failed(part, RequestError::Protocol { address, detail: detail.into() });
        }
        let mut base_offset = receipt.base_offset;
        let receipt = Some(Arc::new(receipt));
        for batch in &part.batches {
            let of_batch =
                BatchReceipt { base_offset: Some(base_offset), receipt: receipt.clone() };
            telemetry::delivered(&part.queue.topic, batch.record_count, batch.opened.elapsed());
            self.shared.written(batch, of_batch);
            base_offset += u64::from(batch.record_count);
        }
        part.queue.settled();
    }

    /// Retries the batches that may be retried and fails the others.
    fn failed(&mut self, part: PartitionBatches, error: RequestError) {
        let PartitionBatches { queue, mut batches, epoch, .. } = part;
        let metadata = self.shared.cluster.metadata();
        let moved = metadata.has_later_leader(&queue.topic, queue.partition, epoch);
        if may_be_stale(&error) && !moved {
            self.stale.insert(queue.topic.clone());
        }
        let indeterminate = error.is_indeterminate();
        for batch in &mut batches {
            batch.maybe_written |= indeterminate;
        }
        let out_of_sequence = batches.first().and_then(|batch| batch.number);
        // In a transaction there is no new epoch before the next transaction.
        let out_of_sequence =
            out_of_sequence.filter(|_| is_about_numbers(&error) && !self.shared.is_transactional());
        let config = &self.shared.config;
        // A numbered batch is written once, however often it is sent.
        let is_safe = batches.iter().all(|batch| batch.number.is_some());
        let retry = out_of_sequence.is_some()
            || error.is_retriable() && (!indeterminate || is_safe || config.retry_indeterminate);
        if let Some(number) = out_of_sequence {
            self.begin_epoch(&queue, number, &mut batches, &error);
        }
        queue.take_numbers_back(&mut batches);
        // The broker refuses all records of a partition when one of them is at fault.
        let is_of_one = !retry && !indeterminate && is_fault_of_one(&error);
        if is_of_one
            && let [whole] = &batches[..]
            && let Some(halves) = whole.split()
        {
            batches = halves.into();
        }
        let alone = is_of_one && batches.len() > 1;
        if !retry && !alone {
            for batch in batches {
                let (topic, partition) = (queue.topic.clone(), queue.partition);
                let (source, maybe_written) = (error.clone(), batch.maybe_written);
                let error = ProduceError::Request { topic, partition, source, maybe_written };
                self.shared.fail(&[batch], &error);
            }
            queue.settled();
            return;
        }
        tracing::debug!(topic = %queue.topic, partition = queue.partition, %error, "retrying batches");
        let last_error = Arc::new(error);
        for batch in &mut batches {
            batch.last_error = Some(last_error.clone());
        }
        let schedule = self.shared.cluster.config().retry_schedule();
        let pause = |failures| schedule.pause(failures, tasks::random_u64());
        let again = if alone {
            RetryMode::Alone
        } else if moved {
            RetryMode::Immediately
        } else {
            RetryMode::After { now: Instant::now(), pause: &pause, epoch }
        };
        let over = queue.give_back(batches, again);
        self.shared.free_buffer(&over);
    }

    /// Starts a new epoch. Fails the batches that may have been written under an old number: under
    /// a new one they would be written again.
    fn begin_epoch(
        &self,
        queue: &PartitionQueue,
        number: BatchNumber,
        batches: &mut Vec<QueuedBatch>,
        error: &RequestError,
    ) {
        if !queue.begin_epoch(number) {
            self.shared.renew_identity();
        }
        let (lost, again): (Vec<_>, Vec<_>) =
            std::mem::take(batches).into_iter().partition(|batch| batch.maybe_written);
        *batches = again;
        let (topic, partition) = (queue.topic.clone(), queue.partition);
        let source = error.clone();
        self.shared
            .fail(&lost, &ProduceError::Request { topic, partition, source, maybe_written: true });
    }

    fn refresh_if_due(&mut self, round: &mut Round, now: Instant) {
        if self.refresh_due <= now {
            self.stale.extend(self.shared.topic_names());
            self.refresh_due = now + self.shared.cluster.config().metadata_max_age;
        }
        round.wake_by(self.refresh_due);
        if self.stale.is_empty() || !self.refreshing.is_empty() {
            return;
        }
        if let Some(at) = self.refresh_not_before.filter(|at| *at > now) {
            return round.wake_by(at);
        }
        let topics: Vec<_> = self.stale.iter().cloned().collect();
        let cluster = self.shared.cluster.clone();
        self.refreshing
            .spawn(async move { cluster.refresh(&topics, cluster.deadline()).await.map(drop) });
        self.refresh_not_before = Some(now + self.refresh_backoff.after_failure());
    }

    fn refreshed(&mut self, refreshed: Result<(), RequestError>) {
        if let Err(error) = refreshed {
            tracing::debug!(%error, "cannot refresh the metadata of topics");
            return;
        }
        // Not as it was after the refresh: that lacks a topic which got its first record since.
        let metadata = self.shared.cluster.metadata();
        for name in std::mem::take(&mut self.stale) {
            match metadata.topic(&name) {
                Some(topic) => {
                    self.shared.set_partitions(&name, topic.partition_count());
                }
                None => self.shared.forget_topic(&name),
            }
        }
        for queue in &self.active {
            let known = metadata.topic(&queue.topic).map(|topic| topic.partition_count());
            if let Some(error) = missing(queue, known) {
                queue.drain(|batches| self.shared.fail(batches, &error));
            } else if let Some(leader) = metadata.leader(&queue.topic, queue.partition) {
                queue.hear_of_leader(leader.epoch);
            } else {
                self.stale.insert(queue.topic.clone());
            }
        }
        if self.stale.is_empty() {
            self.refresh_backoff.reset();
        }
    }
}

impl Drop for Sender {
    /// Fails everything unsettled, so that no caller waits for a sender that has ended.
    fn drop(&mut self) {
        self.shared.room.close();
        let mut left: Vec<_> = std::mem::take(&mut self.active);
        left.append(&mut self.shared.take_arrivals());
        for queue in left {
            let (topic, partition) = (queue.topic.clone(), queue.partition);
            let unanswered = |sent| {
                let source = RequestError::ConnectionLost {
                    address: "the broker".into(),
                    reason: "the producer was dropped before the response arrived".into(),
                    sent,
                };
                let topic = topic.clone();
                let error = ProduceError::Request { topic, partition, source, maybe_written: sent };
                self.shared.note_failure(&error);
                error
            };
            queue.abandon_in_flight(unanswered);
            queue.drain(|batches| {
                for batch in batches {
                    // `Closed` says that the batch is not written.
                    let error =
                        if batch.maybe_written { unanswered(true) } else { ProduceError::Closed };
                    self.shared.fail(slice::from_ref(batch), &error);
                }
            });
        }
    }
}

/// The error of a queue whose topic or partition no longer exists. `known`: the topic's partition
/// count, if it exists.
fn missing(queue: &PartitionQueue, known: Option<u32>) -> Option<ProduceError> {
    let topic = queue.topic.clone();
    match known {
        None => Some(ProduceError::UnknownTopic { topic }),
        Some(partitions) if queue.partition >= partitions => {
            Some(ProduceError::UnknownPartition { topic, partition: queue.partition, partitions })
        }
        Some(_) => None,
    }
}

/// Whether the request may have gone to a broker that is not the leader any more.
fn may_be_stale(error: &RequestError) -> bool {
    match error {
        RequestError::Connect(_)
        | RequestError::ConnectionLost { .. }
        | RequestError::TimedOut { .. } => true,
        RequestError::Refused(failure) => matches!(
            failure.code,
            ErrorCode::NotLeader
                | ErrorCode::NotLeaderAfterAppend
                // A broker that is starting does not know who leads.
                | ErrorCode::NotReady
                | ErrorCode::FencedLeaderEpoch
                | ErrorCode::UnknownLeaderEpoch
                | ErrorCode::UnknownTopicOrPartition
        ),
        _ => false,
    }
}

/// Whether the broker found a gap before these batches, or knows a later epoch. Then they were not
/// written.
fn is_about_numbers(error: &RequestError) -> bool {
    matches!(error.code(), Some(ErrorCode::OutOfOrderSequence | ErrorCode::InvalidProducerEpoch))
}

pub(super) fn is_fault_of_one(error: &RequestError) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::BatchTooLarge | ErrorCode::InvalidBatch | ErrorCode::InvalidTimestamp)
    )
}
