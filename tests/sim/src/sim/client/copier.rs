//! A simulated copier: reads committed records from the `ledger` topic, writes them to another
//! topic, and commits its offsets in the same transaction. It models the real
//! `TransactionalProducer` with `send_offsets`, inside an application that may crash at any point,
//! abort deliberately, or stall past its timeout.
//!
//! Two copiers share a transactional id and a group without members, so each is the other's zombie.
//! A copier resumes from its group's committed offsets, which it fetches after every start and
//! every transaction that did not commit.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, NodeId, Offset, TopicPartition,
    batch::batches,
    messages::{
        CommitTransactionalOffsetsRequest, EndTransactionRequest, FetchOffsetsRequest, Isolation,
        OffsetToCommit, ProducerIdentity, TransactionalProducer,
    },
};

use super::{
    BROKER_TIMEOUT_MS, Caller, ClientId, ClientIo, Correlation, Fetched, REFRESH_US, Reply,
    Request, Response,
    member::GroupEvent,
    numbers::{Number, Numbers, Written},
    pipeline::{Outcome, Pipeline},
    producer::build,
    reader::is_in,
    request::GroupOffset,
    transactor::ReportedOutcome,
};
use crate::{
    oracle::{Copied, ExactlyOnce, Verdict, violation},
    sim::{
        core::{Core, Event, MS, Micros, SECOND},
        network::Delivery,
        shape::{COPIES, GROUPS, LEDGER, TRANSACTIONS},
        trace::Who,
    },
};

/// The coordinator aborts a transaction that is open for longer than this.
const TIMEOUT_MS: u32 = 2_500;
/// The timer for the copier's next step.
const NEXT: u64 = 1;

/// The operation that the copier performs next, or is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It needs a producer id and epoch. `expected` is set if it continues as the same producer.
    Init {
        expected: Option<ProducerIdentity>,
    },
    /// It has to fetch its group's committed offsets.
    Locating,
    Ready,
    /// A transaction is open, and ends after `left` more fetches.
    Open {
        left: u64,
    },
    /// It is adding its offsets to the transaction.
    Offering,
    Ending {
        commit: bool,
    },
    /// The spare copier was fenced after the faults ended, and has stopped.
    Retired,
}

/// A transactional consume-transform-produce client.
#[derive(Debug)]
pub struct Copier {
    caller: Caller,
    /// The number of its pair, which is part of every record that it writes.
    pair: u8,
    /// Whether it is the second copier of its pair. The first one never retires, because it may
    /// have lost its id without having a successor.
    is_spare: bool,
    state: State,
    numbers: Numbers,
    identity: Option<ProducerIdentity>,
    sending: Pipeline,
    /// Its group's committed offsets, as far as it knows.
    positions: BTreeMap<TopicPartition, Offset>,
    /// The positions that the open transaction has reached in the input.
    taken: BTreeMap<TopicPartition, Offset>,
    fetching: Option<TopicPartition>,
    /// Whether the open transaction has an acknowledged batch.
    has_written: bool,
    /// When the last offset fetch was sent, and when the copier began to commit its offsets.
    sent_us: Micros,
    offered_us: Micros,
    asked: Option<Correlation>,
    refreshing: Option<Correlation>,
    max_bytes: usize,
    think_us: Micros,
    sleeps_until_us: Micros,
    /// Set after the faults. No more copiers are killed, and those that remain copy to the end.
    is_draining: bool,
    pub written: Vec<Written>,
    pub told: Vec<ReportedOutcome>,
    pub events: Vec<GroupEvent>,
}

impl Copier {
    /// `at` is the copier's index. Copiers 0 and 1 form a pair, as do 2 and 3, and so on.
    pub fn new(
        id: ClientId,
        at: u32,
        nodes: Vec<NodeId>,
        max_bytes: usize,
        core: &mut Core,
    ) -> Self {
        core.after(core.now_us().max(MS), Event::Client { client: id, timer: NEXT });
        Self {
            caller: Caller::new(id, nodes),
            pair: u8::try_from(at / 2).expect("the number is small"),
            is_spare: at % 2 == 1,
            state: State::Init { expected: None },
            numbers: Numbers::default(),
            identity: None,
            sending: Pipeline::default(),
            positions: BTreeMap::new(),
            taken: BTreeMap::new(),
            fetching: None,
            has_written: false,
            sent_us: 0,
            offered_us: 0,
            asked: None,
            refreshing: None,
            max_bytes,
            think_us: core.draw(5 * MS, 100 * MS),
            sleeps_until_us: 0,
            is_draining: false,
            written: Vec::new(),
            told: Vec::new(),
            events: Vec::new(),
        }
    }

    /// Makes the copier copy to the end. It also raises the fetch size, because a copier that is
    /// far behind would not get there in time with one batch per fetch.
    pub fn drain(&mut self) {
        self.is_draining = true;
        self.max_bytes = self.max_bytes.max(16 << 10);
    }

    /// Takes the batches that were refused as out of order although all their predecessors were
    /// written.
    pub fn take_falsely_out_of_order(&mut self) -> Vec<(TopicPartition, Number)> {
        std::mem::take(&mut self.sending.falsely_out_of_order)
    }

    pub fn group(&self) -> String {
        Copied::group(self.pair)
    }

    /// Its group's offset according to the committed log.
    pub fn committed(&self, all: &ExactlyOnce, partition: TopicPartition) -> Offset {
        all.position(self.pair, partition.partition)
    }

    fn transactional_id(&self) -> String {
        format!("copy-{}", self.pair)
    }

    /// Whether the copier has no open transaction with records, as far as it knows.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Ready | State::Retired)
            || matches!(self.state, State::Open { .. } if self.taken.is_empty())
    }

    /// The offset of a partition in a transaction whose commit has no response yet.
    pub fn pending(&self, partition: TopicPartition) -> Option<Offset> {
        let is_ending = self.state == State::Ending { commit: true };
        self.taken.get(&partition).copied().filter(|_| is_ending)
    }

    pub fn deliver(&mut self, delivery: Delivery, io: &mut ClientIo<'_>) -> Verdict {
        for (correlation, reply) in self.caller.receive(delivery, io) {
            self.on_reply(correlation, &reply, io)?;
        }
        Ok(())
    }

    pub fn timer(&mut self, timer: u64, io: &mut ClientIo<'_>) -> Verdict {
        for (correlation, reply) in self.caller.overdue(io) {
            self.on_reply(correlation, &reply, io)?;
        }
        if timer == NEXT {
            let pause_us = if !self.is_draining && io.core.chance(10) {
                // The copier stalls for longer than its transaction timeout.
                3 * SECOND
            } else {
                io.core.draw(self.think_us / 10, self.think_us)
            };
            let client = self.caller.id;
            io.core.after(pause_us, Event::Client { client, timer: NEXT });
            if !self.is_draining && io.core.chance(8) {
                io.core.figures.fault("copiers killed");
                self.asked = None;
                self.refreshing = None;
                self.restart(None);
            }
            self.proceed(io);
        }
        Ok(())
    }

    /// Abandons the open transaction and initializes the producer again. A commit that was in
    /// progress has an unknown outcome.
    fn restart(&mut self, expected: Option<ProducerIdentity>) {
        if self.state == (State::Ending { commit: true }) {
            self.settle(false);
        }
        self.drop_open();
        self.state = State::Init { expected };
    }

    fn drop_open(&mut self) {
        self.has_written = false;
        self.sending.clear();
        self.taken.clear();
        self.fetching = None;
    }

    /// Reports the transaction's offsets to the oracles as committed, or as possibly committed if
    /// `is_known` is false.
    fn settle(&mut self, is_known: bool) {
        for (partition, offset) in &self.taken {
            let (partition, offset, sent_us) = (*partition, *offset, self.offered_us);
            self.events.push(GroupEvent::Committed { partition, offset, sent_us, is_known });
        }
    }

    fn proceed(&mut self, io: &mut ClientIo<'_>) {
        if self.asked.is_some()
            || self.refreshing.is_some()
            || io.core.now_us() < self.sleeps_until_us
        {
            return;
        }
        if self.caller.is_stale(io) {
            return self.refresh(io);
        }
        match self.state {
            State::Retired => {}
            State::Init { expected } => {
                let producer = TransactionalProducer {
                    transactional_id: self.transactional_id(),
                    transaction_timeout_ms: TIMEOUT_MS,
                    expected,
                };
                self.ask_transactions(Request::InitProducer(Some(producer)), io);
            }
            State::Locating => self.locate(io),
            State::Ready => {
                // Larger transactions let a copier that is far behind reach the end in time.
                let (least, most) = if self.is_draining { (8, 16) } else { (1, 3) };
                self.state = State::Open { left: io.core.draw(least, most) };
                self.proceed(io);
            }
            State::Open { .. } if !self.sending.is_empty() => self.write(io),
            State::Open { left: 0 } if self.taken.is_empty() => self.state = State::Ready,
            State::Open { left: 0 } => {
                self.offered_us = io.core.now_us();
                self.state = State::Offering;
                self.proceed(io);
            }
            State::Open { .. } => self.read(io),
            State::Offering => self.offer(io),
            State::Ending { commit } => {
                let Some(producer) = self.identity else { return };
                let (transactional_id, timeout_ms) = (self.transactional_id(), BROKER_TIMEOUT_MS);
                let end = EndTransactionRequest { transactional_id, producer, commit, timeout_ms };
                self.ask_transactions(Request::EndTransaction(end), io);
            }
        }
    }

    fn refresh(&mut self, io: &mut ClientIo<'_>) {
        self.refreshing = Some(self.caller.refresh(io));
    }

    fn ask_transactions(&mut self, request: Request, io: &mut ClientIo<'_>) {
        let id = self.transactional_id();
        let Some(leader) = self.caller.coordinator(TRANSACTIONS, &id) else {
            return self.refresh(io);
        };
        self.asked = Some(self.caller.ask(leader, request, io));
    }

    /// Fetches the group's committed offsets, and requires them to be stable.
    fn locate(&mut self, io: &mut ClientIo<'_>) {
        let partitions = self.caller.partitions_of(LEDGER);
        let group = self.group();
        let known = self.caller.coordinator(GROUPS, &group);
        let Some(leader) = known.filter(|_| !partitions.is_empty()) else {
            return self.refresh(io);
        };
        let (member, partitions) = (None, Some(partitions));
        let request = Request::FetchOffsets(FetchOffsetsRequest {
            group,
            member,
            partitions,
            require_stable: true,
            with_negative: false,
        });
        self.sent_us = io.core.now_us();
        self.asked = Some(self.caller.ask(leader, request, io));
    }

    fn read(&mut self, io: &mut ClientIo<'_>) {
        let partitions: Vec<_> = self.positions.keys().copied().collect();
        if partitions.is_empty() {
            self.state = State::Locating;
            return;
        }
        let partition = *io.core.random.pick(&partitions);
        let Some((leader, epoch)) = self.caller.leader(partition) else {
            return self.refresh(io);
        };
        let request = Request::Fetch {
            partition,
            leader_epoch: Some(epoch),
            offset: self.position(partition),
            max_bytes: self.max_bytes,
            isolation: Isolation::ReadCommitted,
            max_wait_ms: 0,
        };
        self.fetching = Some(partition);
        self.asked = Some(self.caller.ask(leader, request, io));
    }

    fn position(&self, partition: TopicPartition) -> Offset {
        let known = self.taken.get(&partition).or_else(|| self.positions.get(&partition));
        known.copied().unwrap_or(0)
    }

    /// Turns the fetched records into output batches.
    fn take(&mut self, fetched: &Fetched, io: &mut ClientIo<'_>) -> Verdict {
        let Some(from) = self.fetching.take() else { return Ok(()) };
        let position = self.position(from);
        let none = Vec::new();
        let aborted = fetched.stable.as_ref().map_or(&none, |stable| &stable.aborted);
        let mut values = Vec::new();
        for batch in batches(fetched.bytes.clone()) {
            let batch = batch.map_err(|error| violation("S25", format!("{from}: {error}")))?;
            let header = &batch.header;
            if header.is_control() || is_in(aborted, header) {
                continue;
            }
            let offsets = header.base_offset..header.next_offset();
            let fresh = offsets.filter(|offset| *offset >= position);
            let copied = |offset| Copied { pair: self.pair, partition: from.partition, offset };
            values.extend(fresh.map(|offset| copied(offset).value()));
        }
        if fetched.next_offset > position {
            self.taken.insert(from, fetched.next_offset);
        }
        let targets = self.caller.partitions_of(COPIES);
        let (first, rest) = values.split_at(values.len() / 2);
        for part in [first, rest].into_iter().filter(|part| !part.is_empty()) {
            let Some(partition) = targets.first().map(|_| *io.core.random.pick(&targets)) else {
                // The output topic does not exist yet.
                self.state = State::Ending { commit: false };
                return Ok(());
            };
            let records = u32::try_from(part.len()).expect("the number is small");
            let Some(number) = self.numbers.take(partition, records) else { return Ok(()) };
            let bytes: Bytes = build(part, Some(number), true, io.core);
            self.sending.push(partition, number, bytes);
        }
        if let State::Open { left } = self.state {
            self.state = State::Open { left: left.saturating_sub(1) };
        }
        Ok(())
    }

    fn write(&mut self, io: &mut ClientIo<'_>) {
        let id = self.transactional_id();
        if !self.sending.send(&id, &mut self.caller, io) {
            self.refresh(io);
        }
    }

    /// Adds the offsets to the transaction.
    fn offer(&mut self, io: &mut ClientIo<'_>) {
        let Some(producer) = self.identity else { return };
        let group = self.group();
        let Some(leader) = self.caller.coordinator(GROUPS, &group) else {
            return self.refresh(io);
        };
        let offset = |(partition, offset): (&TopicPartition, &Offset)| OffsetToCommit {
            partition: *partition,
            offset: *offset,
            leader_epoch: None,
            metadata: String::new(),
        };
        let request = Request::OffsetsInTransaction(CommitTransactionalOffsetsRequest {
            transactional_id: self.transactional_id(),
            producer,
            group,
            member: None,
            offsets: self.taken.iter().map(offset).collect(),
            timeout_ms: BROKER_TIMEOUT_MS,
        });
        self.asked = Some(self.caller.ask(leader, request, io));
    }

    fn on_reply(
        &mut self,
        correlation: Correlation,
        reply: &Reply,
        io: &mut ClientIo<'_>,
    ) -> Verdict {
        if self.refreshing.take_if(|it| *it == correlation).is_some() {
            if let Reply::Response(Response::Metadata(index, topics)) = reply {
                self.caller.learn(*index, topics.clone(), io);
            }
            return Ok(());
        }
        let outcome = self.sending.on_reply(correlation, reply);
        if outcome.is_none() && self.asked.take_if(|it| *it == correlation).is_none() {
            return Ok(());
        }
        io.core.note(Who::Client(self.caller.id), "copier", [0, 0], || {
            format!("{} as {:?} {:?}: {reply:?}", self.group(), self.identity, self.state)
        });
        match outcome {
            Some(Outcome::Written(written)) => {
                self.written.push(written);
                self.has_written = true;
                io.core.figures.operation("copies written");
                return Ok(());
            }
            Some(Outcome::Again) => return Ok(()),
            Some(Outcome::Refused) => {
                self.refused(reply, io);
                return Ok(());
            }
            None => {}
        }
        match reply {
            Reply::Response(Response::Fetch(fetched)) => return self.take(fetched, io),
            Reply::Response(Response::Producer(next)) => {
                self.begin_as(*next);
                self.state = State::Locating;
            }
            Reply::Response(Response::Ended(next)) => self.ended(*next, io),
            Reply::Response(Response::Offsets(fetched)) => self.located(fetched),
            Reply::Response(Response::Committed(outcomes)) => {
                let is_offered = outcomes.iter().all(Result::is_ok);
                self.state = State::Ending { commit: is_offered && io.core.chance(900) };
            }
            Reply::Response(_) => {}
            reply => self.refused(reply, io),
        }
        Ok(())
    }

    fn located(&mut self, fetched: &[GroupOffset]) {
        let mut positions = BTreeMap::new();
        for (partition, outcome) in fetched {
            // Another producer's transaction is still open, so the copier has to ask again.
            let Ok(offset) = outcome else { return };
            positions.insert(*partition, *offset);
        }
        for (partition, offset) in &positions {
            let (partition, offset, sent_us) = (*partition, *offset, self.sent_us);
            self.events.push(GroupEvent::Fetched { partition, offset, sent_us });
        }
        let known = positions.into_iter().map(|(id, offset)| (id, offset.unwrap_or(0)));
        self.positions = known.collect();
        self.state = State::Ready;
    }

    fn ended(&mut self, next: ProducerIdentity, io: &mut ClientIo<'_>) {
        let (Some(producer), State::Ending { commit }) = (self.identity, self.state) else {
            return;
        };
        if commit || self.has_written {
            self.told.push(ReportedOutcome { producer, commit });
        }
        if commit {
            io.core.figures.operation("copies and offsets committed");
            self.settle(true);
            self.positions.append(&mut self.taken);
            self.state = State::Ready;
        } else {
            io.core.figures.operation("copies and offsets aborted");
            self.state = State::Locating;
        }
        self.begin_as(next);
    }

    fn begin_as(&mut self, next: ProducerIdentity) {
        self.identity = Some(next);
        self.numbers.begin_as(next);
        self.drop_open();
    }

    fn refused(&mut self, reply: &Reply, io: &mut ClientIo<'_>) {
        let code = match reply {
            Reply::Refused(failure) => Some(failure.code),
            _ => None,
        };
        let is_retriable = reply.is_retriable() || reply.is_indeterminate();
        // A partition's refusal of the epoch is followed by an abort, to which the coordinator responds.
        let is_aborting = matches!(self.state, State::Ending { commit: false });
        let is_fenced = match code {
            Some(ErrorCode::ProducerFenced | ErrorCode::InvalidProducerId) => true,
            Some(ErrorCode::InvalidProducerEpoch) => is_aborting,
            _ => false,
        };
        match code {
            _ if is_fenced => {
                io.core.figures.operation("copiers fenced");
                self.restart(None);
                if !self.is_draining {
                    // The restart is delayed, so that the other copier of the pair can make
                    // progress.
                    self.sleeps_until_us = io.core.now_us() + io.core.draw(0, 4 * SECOND);
                } else if self.is_spare {
                    self.state = State::Retired;
                }
            }
            Some(ErrorCode::TransactionAborted) => self.restart(self.identity),
            _ if is_retriable => {
                self.refresh(io);
                let client = self.caller.id;
                io.core.after(REFRESH_US, Event::Client { client, timer: 0 });
            }
            // A failed offset fetch does not affect any transaction.
            _ if matches!(self.state, State::Locating) => {}
            _ => match self.state {
                State::Open { .. } | State::Offering => {
                    self.state = State::Ending { commit: false };
                }
                State::Ending { commit: true } => {
                    self.settle(false);
                    self.state = State::Ending { commit: false };
                }
                _ => self.restart(None),
            },
        }
    }
}
