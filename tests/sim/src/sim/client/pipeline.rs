//! A transactional producer's in-flight batches, pipelined as in Kafka's clients.
//!
//! A rejected batch is resent once all its predecessors in the partition are written, and no new
//! batch is sent to that partition before then. Responses on a connection arrive in order, so a
//! producer that gets an out-of-order error knows the outcome of the preceding batches. If they
//! were all written, the broker reordered the requests, and the transaction is lost.

use bytes::Bytes;
use tidemark_protocol::{ErrorCode, TopicPartition, messages::Acks};

use super::{
    Answer, Caller, Correlation, Reach, Request, Response,
    numbers::{Number, Written},
};

/// Most batches without an answer.
pub(super) const IN_FLIGHT_MAX: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Fresh,
    Asked(Correlation),
    /// Refused as out of order, and some in front are not answered yet.
    OutOfOrder,
    /// To be sent again.
    Refused,
}

#[derive(Debug)]
struct Batch {
    partition: TopicPartition,
    number: Number,
    bytes: Bytes,
    state: State,
}

/// What an answer means to the producer.
#[derive(Debug)]
pub(super) enum Outcome {
    Written(Written),
    /// The batch is sent again by itself.
    Again,
    /// The producer decides.
    Refused,
}

#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// In the order in which they were made.
    batches: Vec<Batch>,
    /// Batches that were refused as out of order although everything in front of them was written: for the oracles.
    pub(super) wronged: Vec<(TopicPartition, Number)>,
}

impl Pipeline {
    pub(super) fn len(&self) -> usize {
        self.batches.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Forgets them: their answers are not waited for. What was sent is on its way.
    pub(super) fn clear(&mut self) {
        self.batches.clear();
    }

    pub(super) fn push(&mut self, partition: TopicPartition, number: Number, bytes: Bytes) {
        self.batches.push(Batch { partition, number, bytes, state: State::Fresh });
    }

    /// Sends what may be sent. `false`: a partition has no known leader.
    pub(super) fn send(
        &mut self,
        transactional_id: &str,
        caller: &mut Caller,
        reach: &mut Reach<'_>,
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
            batch.state = State::Asked(caller.ask(leader, request, reach));
        }
        true
    }

    /// Takes the answer to a batch; `None`: it is to something else.
    pub(super) fn answered(
        &mut self,
        correlation: Correlation,
        answer: &Answer,
    ) -> Option<Outcome> {
        let at = self.batches.iter().position(|it| it.state == State::Asked(correlation))?;
        if let Answer::Response(Response::Produce { base_offset: offset, .. }) = *answer {
            let Batch { partition, number, .. } = self.batches.remove(at);
            let next = self.batches.iter_mut().find(|it| it.partition == partition);
            if let Some(next) = next.filter(|next| next.state == State::OutOfOrder) {
                next.state = State::Refused;
                self.wronged.push((partition, next.number));
            }
            return Some(Outcome::Written(Written { partition, number, offset }));
        }
        let (partition, number) = (self.batches[at].partition, self.batches[at].number);
        self.batches[at].state = State::Refused;
        let is_out_of_order = matches!(answer, Answer::Refused(failure) if failure.code == ErrorCode::OutOfOrderSequence);
        let mut front = self.batches[..at].iter().filter(|it| it.partition == partition).peekable();
        if is_out_of_order && front.peek().is_some() {
            // One that is being sent again was refused before this one arrived.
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
            self.wronged.push((partition, number));
        }
        // Those behind were refused with good reason.
        for behind in self.batches[at..].iter_mut().filter(|it| it.partition == partition) {
            if behind.state == State::OutOfOrder {
                behind.state = State::Refused;
            }
        }
        Some(Outcome::Refused)
    }
}
