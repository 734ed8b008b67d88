//! Holds transactional batches until the coordinator has added the partition to their transaction.
//!
//! The partition sends one verification per producer. The producer's later batches queue behind it,
//! and all are appended in sequence order. This matters because clients pipeline requests, and
//! abort the transaction if a batch is rejected as out of order although all earlier ones were
//! written.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use tidemark_coordinator::producer_state::{Guard, is_sequence_before};
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition, batch::BatchHeader, messages::ProducerIdentity,
};

use super::{AppendRequest, ShardContext, partition::Partition};

/// Most waiting produce requests of one producer in a partition. Clients have at most five
/// unanswered requests, but requests repeated over another connection wait, too.
const WAITING_MAX: usize = 64;

/// Asks the coordinator of a transaction to add the partition. [`Verified`] is the answer.
#[derive(Clone, Debug)]
pub struct Verification {
    pub partition: TopicPartition,
    pub transactional_id: Arc<str>,
    pub producer: ProducerIdentity,
    /// Returned with the answer.
    pub guard: Guard,
    /// When the question expires, in monotonic milliseconds.
    pub deadline_ms: u64,
}

/// The answer of a coordinator.
#[derive(Debug)]
pub struct Verified {
    pub partition: TopicPartition,
    pub producer: ProducerIdentity,
    pub guard: Guard,
    pub outcome: Result<(), Failure>,
}

/// The requests that wait in one partition. Each epoch has its own queue, so that a batch with an
/// invalid epoch delays no other.
#[derive(Debug, Default)]
pub(super) struct Unverified {
    queues: BTreeMap<ProducerIdentity, Queue>,
}

#[derive(Debug)]
struct Queue {
    /// The guard of the question in progress.
    guard: Guard,
    /// Ordered by sequence. Never empty.
    waiting: VecDeque<AppendRequest>,
}

impl Unverified {
    /// Queues a request behind others of its producer. Returns it if there are none.
    fn join(&mut self, produce: AppendRequest) -> Option<AppendRequest> {
        let Some(queue) = self.queues.get_mut(&producer(&produce)) else { return Some(produce) };
        let waiting = &mut queue.waiting;
        if waiting.len() >= WAITING_MAX {
            waiting.retain(|waiting| !waiting.reply.is_closed());
        }
        if waiting.len() >= WAITING_MAX {
            let message = "too many produce requests are waiting for transaction verification; nothing was \
                 appended";
            produce.reply.send(Err(Failure::new(ErrorCode::Overloaded, message)));
            return None;
        }
        let sequence = first_sequence(&produce);
        let behind =
            waiting.iter().rposition(|it| !is_sequence_before(sequence, first_sequence(it)));
        waiting.insert(behind.map_or(0, |at| at + 1), produce);
        None
    }

    fn take(
        &mut self,
        producer: ProducerIdentity,
        guard: Guard,
    ) -> Option<VecDeque<AppendRequest>> {
        let is_it = self.queues.get(&producer).is_some_and(|queue| queue.guard == guard);
        let queue = if is_it { self.queues.remove(&producer) } else { None };
        queue.map(|queue| queue.waiting)
    }
}

impl Partition {
    /// Handles a produce request with transactional batches.
    pub(super) fn produce_in_transaction(
        &mut self,
        produce: AppendRequest,
        context: &mut ShardContext,
    ) {
        let Some(produce) = self.unverified.join(produce) else { return };
        if let Some((guard, produce)) = self.produce(produce, None, context) {
            self.verify(guard, [produce].into(), context);
        }
    }

    /// Asks the coordinator. Nothing is appended before it agrees.
    fn verify(&mut self, guard: Guard, waiting: VecDeque<AppendRequest>, context: &ShardContext) {
        let first = &waiting[0];
        let producer = producer(first);
        let transactional_id = first.transactional_id.clone();
        let transactional_id = transactional_id.expect("only requests that have one get here");
        context.port.verify(Verification {
            partition: self.view.id,
            transactional_id,
            producer,
            guard,
            deadline_ms: first.deadline_ms,
        });
        self.unverified.queues.insert(producer, Queue { guard, waiting });
    }

    /// Handles the coordinator's answer: appends the waiting requests in order, or refuses them.
    pub(super) fn verified(&mut self, verified: Verified, context: &mut ShardContext) {
        let Verified { producer, guard, outcome, .. } = verified;
        let Some(mut waiting) = self.unverified.take(producer, guard) else { return };
        if let Err(failure) = outcome {
            return refuse(waiting, &failure, context);
        }
        while let Some(produce) = waiting.pop_front() {
            // The previous transaction ended here after the question was sent, so the answer may
            // belong to it.
            if let Some((guard, produce)) = self.produce(produce, Some(guard), context) {
                waiting.push_front(produce);
                return self.verify(guard, waiting, context);
            }
        }
    }

    /// Refuses all requests that wait for a coordinator, because the partition is no longer led
    /// here.
    pub(super) fn refuse_unverified(&mut self, code: ErrorCode, context: &ShardContext) {
        for (_, queue) in std::mem::take(&mut self.unverified.queues) {
            let message =
                format!("this broker stopped leading {}; nothing was appended", self.view.name());
            refuse(queue.waiting, &Failure::new(code, message), context);
        }
    }
}

fn refuse(waiting: VecDeque<AppendRequest>, failure: &Failure, context: &ShardContext) {
    for produce in waiting {
        produce.refuse(failure.clone(), context);
    }
}

/// The producer of the transactional batches. There is only one.
fn producer(produce: &AppendRequest) -> ProducerIdentity {
    let header = first_header(produce);
    ProducerIdentity { producer_id: header.producer_id, epoch: header.producer_epoch }
}

fn first_sequence(produce: &AppendRequest) -> i32 {
    first_header(produce).base_sequence
}

/// The first header of a transactional batch.
fn first_header(produce: &AppendRequest) -> &BatchHeader {
    let mut headers = produce.batches.iter().map(|batch| &batch.header);
    let header = headers.find(|header| header.is_transactional());
    header.expect("a request with a transactional id has batches of a transaction")
}
