//! A transactional producer's in-flight batches, pipelined as in Kafka's clients.
//!
//! A rejected batch is resent once all its predecessors in the partition are written, and no new
//! batch is sent to that partition before then. Responses on a connection arrive in order, so a
//! producer that gets an out-of-order error knows the outcome of the preceding batches. If they
//! were all written, the broker reordered the requests, and the transaction is lost.

use bytes::Bytes;
use tidemark_protocol::{ErrorCode, TopicPartition, messages::Acks};

use super::{
    Caller, ClientIo, Correlation, Reply, Request, Response,
    numbers::{Number, Written},
};

/// The limit on batches without a response.
pub(super) const IN_FLIGHT_MAX: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Fresh,
    Asked(Correlation),
    /// Refused as out of order, while some of its predecessors have no response yet.
    OutOfOrder,
    /// Refused, and to be sent again.
    Refused,
}

#[derive(Debug)]
struct Batch {
    partition: TopicPartition,
    number: Number,
    bytes: Bytes,
    state: State,
}

/// What a response means for the producer.
#[derive(Debug)]
pub(super) enum Outcome {
    Written(Written),
    /// The pipeline resends the batch by itself.
    Again,
    /// The batch was refused, and the producer has to handle the error.
    Refused,
}

#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// The unacknowledged batches, oldest first.
    batches: Vec<Batch>,
    /// For the oracles: batches that were refused as out of order although all their predecessors
    /// were written.
    pub(super) falsely_out_of_order: Vec<(TopicPartition, Number)>,
}

impl Pipeline {
    pub(super) fn len(&self) -> usize {
        self.batches.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Drops all batches and ignores their responses. Batches that were already sent may still be
    /// written.
    pub(super) fn clear(&mut self) {
        self.batches.clear();
    }

    pub(super) fn push(&mut self, partition: TopicPartition, number: Number, bytes: Bytes) {
        self.batches.push(Batch { partition, number, bytes, state: State::Fresh });
    }

    /// Sends every batch that may be sent now. Returns false if a partition has no known leader.
    pub(super) fn send(
        &mut self,
        transactional_id: &str,
        caller: &mut Caller,
        io: &mut ClientIo<'_>,
    ) -> bool {
        for at in 0..self.batches.len() {
            let (front, rest) = self.batches.split_at_mut(at);
            let batch = &mut rest[0];
            let mut front = front.iter().filter(|it| it.partition == batch.partition);
            let may_be_sent = match batch.state {
                State::Fresh => front.all(|it| matches!(it.state, State::Asked(_))),
                State::Refused => front.next().is_none(),
                State::Asked(_) | State::OutOfOrder => false,
            };
            if !may_be_sent {
                continue;
            }
            let Some((leader, leader_epoch)) = caller.leader(batch.partition) else { return false };
            let request = Request::Produce {
                partition: batch.partition,
                leader_epoch: Some(leader_epoch),
                acks: Acks::All,
                timeout_ms: 1_000,
                batches: batch.bytes.clone(),
                transactional_id: Some(transactional_id.to_owned()),
            };
            batch.state = State::Asked(caller.ask(leader, request, io));
        }
        true
    }

    /// Handles the response to a batch. Returns `None` if the response belongs to another request.
    pub(super) fn on_reply(&mut self, correlation: Correlation, reply: &Reply) -> Option<Outcome> {
        let at = self.batches.iter().position(|it| it.state == State::Asked(correlation))?;
        if let Reply::Response(Response::Produce { base_offset: offset, .. }) = *reply {
            let Batch { partition, number, .. } = self.batches.remove(at);
            let next = self.batches.iter_mut().find(|it| it.partition == partition);
            if let Some(next) = next.filter(|next| next.state == State::OutOfOrder) {
                next.state = State::Refused;
                self.falsely_out_of_order.push((partition, next.number));
            }
            return Some(Outcome::Written(Written { partition, number, offset }));
        }
        let (partition, number) = (self.batches[at].partition, self.batches[at].number);
        self.batches[at].state = State::Refused;
        let is_out_of_order = matches!(reply, Reply::Refused(failure) if failure.code == ErrorCode::OutOfOrderSequence);
        let mut front = self.batches[..at].iter().filter(|it| it.partition == partition).peekable();
        if is_out_of_order && front.peek().is_some() {
            // A predecessor that is being resent had been refused before this batch arrived, so it
            // explains the error.
            let may_have_come_first = |it: &Batch| match it.state {
                State::Asked(asked) => asked < correlation,
                State::OutOfOrder => true,
                State::Fresh | State::Refused => false,
            };
            if front.all(may_have_come_first) {
                self.batches[at].state = State::OutOfOrder;
            }
            return Some(Outcome::Again);
        }
        if is_out_of_order {
            self.falsely_out_of_order.push((partition, number));
        }
        // This batch was not written, so the out-of-order errors of its successors were justified.
        for behind in self.batches[at..].iter_mut().filter(|it| it.partition == partition) {
            if behind.state == State::OutOfOrder {
                behind.state = State::Refused;
            }
        }
        Some(Outcome::Refused)
    }
}
