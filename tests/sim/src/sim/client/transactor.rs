//! A simulated transactional producer. It models the real `TransactionalProducer`, inside an
//! application that begins, writes and ends transactions, and that may crash at any point, stall
//! past its timeout, and come back. Two of them share a transactional id, so each is the other's
//! zombie.

use tidemark_protocol::{
    ErrorCode, NodeId, Offset, TopicPartition,
    messages::{
        CommitOffsetsRequest, CommitTransactionalOffsetsRequest, DeleteOffsetsRequest,
        EndTransactionRequest, OffsetToCommit, ProducerIdentity, TransactionalProducer,
    },
};

use super::{
    BROKER_TIMEOUT_MS, Caller, ClientId, ClientIo, Correlation, REFRESH_US, Reply, Request,
    Response,
    numbers::{Number, Numbers, Written},
    pipeline::{IN_FLIGHT_MAX, Outcome, Pipeline},
    producer::build,
};
use crate::sim::{
    core::{Core, Event, MS, Micros, SECOND},
    network::Delivery,
    shape::{EXPIRING, GROUPS, LEDGER, TRANSACTIONS},
    trace::Who,
};

/// The coordinator aborts a transaction that is open for longer than this.
const TIMEOUT_MS: u32 = 1_500;
/// The timer for the producer's next step.
const NEXT: u64 = 1;

/// A group without members, for which all transactional producers commit offsets. The last commit
/// in the log must win.
const LOOSE: &str = "loose";

/// The operation that the producer performs next, or is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It needs a producer id and epoch. `expected` is set if it continues as the same producer.
    Init {
        expected: Option<ProducerIdentity>,
    },
    Ready,
    /// A transaction is open, and ends after `left` more batches or offset commits.
    Open {
        left: u64,
    },
    Ending {
        commit: bool,
    },
}

/// The outcome of a transaction, as it was reported to its producer.
#[derive(Clone, Copy, Debug)]
pub struct ReportedOutcome {
    /// The producer, with the transaction's epoch.
    pub producer: ProducerIdentity,
    pub commit: bool,
}

/// A transactional producer.
#[derive(Debug)]
pub struct Transactor {
    caller: Caller,
    /// The prefix of all its transactional ids.
    name: String,
    id: String,
    /// Whether it sometimes switches to another transactional id, as an exactly-once sink does for
    /// each checkpoint.
    pub changes_ids: bool,
    /// A stack of transactional ids that it initializes and then abandons immediately.
    passing_ids: Vec<String>,
    /// The producer is paused until this time.
    asleep_until_us: Micros,
    state: State,
    numbers: Numbers,
    identity: Option<ProducerIdentity>,
    sending: Pipeline,
    /// The limit on its batches in flight.
    in_flight_max: usize,
    asked: Option<Correlation>,
    refreshing: Option<Correlation>,
    think_us: Micros,
    next_value: u64,
    has_written: bool,
    /// Whether its transactions include offsets of the group without members.
    pub has_loose_offsets: bool,
    pub is_done: bool,
    pub written: Vec<Written>,
    pub told: Vec<ReportedOutcome>,
}

impl Transactor {
    pub fn new(id: ClientId, name: String, nodes: Vec<NodeId>, core: &mut Core) -> Self {
        core.after(core.now_us().max(MS), Event::Client { client: id, timer: NEXT });
        Self {
            caller: Caller::new(id, nodes),
            id: name.clone(),
            name,
            changes_ids: false,
            passing_ids: Vec::new(),
            asleep_until_us: 0,
            state: State::Init { expected: None },
            numbers: Numbers::default(),
            identity: None,
            sending: Pipeline::default(),
            in_flight_max: usize::try_from(core.draw(1, IN_FLIGHT_MAX))
                .expect("the number is small"),
            asked: None,
            refreshing: None,
            think_us: core.draw(10 * MS, 300 * MS),
            next_value: 0,
            has_written: false,
            has_loose_offsets: false,
            is_done: false,
            written: Vec::new(),
            told: Vec::new(),
        }
    }

    /// Takes the batches that were refused as out of order although all their predecessors were
    /// written.
    pub fn take_falsely_out_of_order(&mut self) -> Vec<(TopicPartition, Number)> {
        std::mem::take(&mut self.sending.falsely_out_of_order)
    }

    /// Whether the producer has no open transaction, as far as it knows.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Ready | State::Init { .. }) && self.asked.is_none()
    }

    /// Pauses the producer until `until_us`, and returns the transactional id that it resumes with.
    pub fn sleep(&mut self, until_us: Micros) -> String {
        self.asleep_until_us = until_us;
        self.id.clone()
    }

    /// Restarts the producer. The new process initializes `id`, and then `more` new transactional
    /// ids.
    pub fn pass_through(&mut self, id: String, more: usize, core: &mut Core) {
        let new = |number| format!("{}-{}-{number}", self.name, core.now_us());
        self.passing_ids = (0..more).map(new).collect();
        self.die(core);
        (self.id, self.identity) = (id, None);
    }

    pub fn deliver(&mut self, delivery: Delivery, io: &mut ClientIo<'_>) {
        for (correlation, reply) in self.caller.receive(delivery, io) {
            self.on_reply(correlation, &reply, io);
        }
    }

    pub fn timer(&mut self, timer: u64, io: &mut ClientIo<'_>) {
        for (correlation, reply) in self.caller.overdue(io) {
            self.on_reply(correlation, &reply, io);
        }
        if timer == NEXT {
            let pause_us = if io.core.chance(15) {
                // The producer stalls for longer than its transaction timeout.
                2 * SECOND
            } else {
                io.core.draw(self.think_us / 10, self.think_us)
            };
            let client = self.caller.id;
            io.core.after(pause_us, Event::Client { client, timer: NEXT });
            if io.core.now_us() < self.asleep_until_us {
                return;
            }
            if !self.is_done && io.core.chance(10) {
                self.die(io.core);
            }
            self.proceed(io);
        }
    }

    /// Kills the process and starts a new one. Requests that were already sent may still arrive.
    fn die(&mut self, core: &mut Core) {
        core.figures.fault("transactional producers killed");
        self.sending.clear();
        (self.asked, self.refreshing) = (None, None);
        self.state = State::Init { expected: None };
    }

    fn proceed(&mut self, io: &mut ClientIo<'_>) {
        if self.asked.is_some() || self.refreshing.is_some() {
            return;
        }
        if self.caller.is_stale(io) {
            self.refreshing = Some(self.caller.refresh(io));
            return;
        }
        match self.state {
            State::Init { .. } if self.is_done => {}
            State::Init { expected } => {
                let producer = TransactionalProducer {
                    transactional_id: self.id.clone(),
                    transaction_timeout_ms: TIMEOUT_MS,
                    expected,
                };
                self.ask_coordinator(Request::InitProducer(Some(producer)), io);
            }
            State::Ready if !self.is_done => {
                self.has_written = false;
                self.state = State::Open { left: io.core.draw(1, 2 * IN_FLIGHT_MAX) };
            }
            State::Ready => {}
            State::Open { left: 0 } if self.sending.is_empty() => {
                let commit = io.core.chance(750);
                self.state = State::Ending { commit };
                self.proceed(io);
            }
            State::Open { .. }
                if self.has_loose_offsets && self.sending.is_empty() && io.core.chance(300) =>
            {
                self.commit_loose_offsets(io);
            }
            State::Open { left } => self.write(left, io),
            State::Ending { commit } => {
                let Some(producer) = self.identity else { return };
                let (transactional_id, timeout_ms) = (self.id.clone(), BROKER_TIMEOUT_MS);
                let end = EndTransactionRequest { transactional_id, producer, commit, timeout_ms };
                self.ask_coordinator(Request::EndTransaction(end), io);
            }
        }
    }

    fn ask_coordinator(&mut self, request: Request, io: &mut ClientIo<'_>) {
        let Some(leader) = self.caller.coordinator(TRANSACTIONS, &self.id) else {
            self.refreshing = Some(self.caller.refresh(io));
            return;
        };
        self.asked = Some(self.caller.ask(leader, request, io));
    }

    /// Commits offsets in the transaction. Often it also commits or deletes offsets of the same
    /// partitions outside the transaction. That second request arrives right after the first, and
    /// its response is ignored.
    fn commit_loose_offsets(&mut self, io: &mut ClientIo<'_>) {
        let mut partitions = self.caller.partitions_of(LEDGER);
        let known = self.caller.coordinator(GROUPS, LOOSE);
        let (Some(producer), Some(leader)) = (self.identity, known) else {
            self.refreshing = Some(self.caller.refresh(io));
            return;
        };
        partitions.retain(|_| io.core.chance(500));
        let mut offsets = || {
            self.next_value += 1;
            let offset = |id: &TopicPartition| loose(*id, self.next_value);
            partitions.iter().map(offset).collect::<Vec<_>>()
        };
        let request = Request::OffsetsInTransaction(CommitTransactionalOffsetsRequest {
            transactional_id: self.id.clone(),
            producer,
            group: LOOSE.to_owned(),
            member: None,
            offsets: offsets(),
            timeout_ms: BROKER_TIMEOUT_MS,
        });
        let (group, offsets, timeout_ms) = (LOOSE.to_owned(), offsets(), BROKER_TIMEOUT_MS);
        self.asked = Some(self.caller.ask(leader, request, io));
        let beside = match io.core.draw(0, 9) {
            0..4 => Request::CommitOffsets(CommitOffsetsRequest {
                group,
                member: None,
                offsets,
                timeout_ms,
            }),
            4..6 => Request::DeleteOffsets(DeleteOffsetsRequest { group, partitions, timeout_ms }),
            _ => return,
        };
        self.caller.ask(leader, beside, io);
    }

    /// Sends new batches up to the in-flight limit, and resends those that were refused.
    fn write(&mut self, left: u64, io: &mut ClientIo<'_>) {
        let partitions = [LEDGER, EXPIRING].map(|name| self.caller.partitions_of(name)).concat();
        let mut left = left;
        // Consecutive batches often go to the same partition, to test their ordering.
        let mut partition = None;
        while left > 0 && self.sending.len() < self.in_flight_max && !partitions.is_empty() {
            let stays = partition.filter(|_| io.core.chance(700));
            let next = stays.unwrap_or_else(|| *io.core.random.pick(&partitions));
            partition = Some(next);
            let values = [u64::from(self.caller.id) << 32 | self.next_value];
            let Some(number) = self.numbers.take(next, 1) else { return };
            self.next_value += 1;
            let bytes = build(&values, Some(number), true, io.core);
            self.sending.push(next, number, bytes);
            left -= 1;
        }
        self.state = State::Open { left };
        if !self.sending.send(&self.id, &mut self.caller, io) {
            self.refreshing = Some(self.caller.refresh(io));
        }
    }

    fn on_reply(&mut self, correlation: Correlation, reply: &Reply, io: &mut ClientIo<'_>) {
        if self.refreshing.take_if(|it| *it == correlation).is_some() {
            if let Reply::Response(Response::Metadata(index, topics)) = reply {
                self.caller.learn(*index, topics.clone(), io);
            }
            return;
        }
        let outcome = self.sending.on_reply(correlation, reply);
        if outcome.is_none() && self.asked.take_if(|it| *it == correlation).is_none() {
            return;
        }
        io.core.note(Who::Client(self.caller.id), "transactor", [0, 0], || {
            format!("{} as {:?} {:?}: {reply:?}", self.id, self.identity, self.state)
        });
        match outcome {
            Some(Outcome::Written(written)) => {
                self.written.push(written);
                self.has_written = true;
                io.core.figures.operation("transactional produce ok");
                return;
            }
            Some(Outcome::Again) => return,
            Some(Outcome::Refused) => return self.refused(reply, io),
            None => {}
        }
        match reply {
            Reply::Response(Response::Producer(next)) => self.begin_as(*next, None, io),
            Reply::Response(Response::Ended(next)) => self.ended(*next, io),
            Reply::Response(Response::Committed(outcomes)) => {
                io.core.figures.operation("loose offsets in transactions");
                match (self.state, outcomes.iter().all(Result::is_ok)) {
                    (State::Open { left }, true) => {
                        self.has_written = true;
                        self.state = State::Open { left: left.saturating_sub(1) };
                    }
                    _ => self.state = State::Ending { commit: false },
                }
            }
            Reply::Response(_) => {}
            reply => self.refused(reply, io),
        }
    }

    fn ended(&mut self, next: ProducerIdentity, io: &mut ClientIo<'_>) {
        if let (Some(producer), State::Ending { commit }) = (self.identity, self.state) {
            let name = if commit { "transactions committed" } else { "transactions aborted" };
            io.core.figures.operation(name);
            if self.has_written {
                self.told.push(ReportedOutcome { producer, commit });
            }
        }
        let changes = self.changes_ids && io.core.chance(300);
        // There are so few ids that the producer returns to some that have expired.
        let other = changes.then(|| format!("{}-{}", self.name, io.core.draw(1, 6)));
        self.begin_as(next, other, io);
    }

    /// Continues with this producer id and epoch, unless it has to switch to another transactional
    /// id.
    fn begin_as(&mut self, next: ProducerIdentity, other: Option<String>, io: &mut ClientIo<'_>) {
        self.identity = Some(next);
        self.numbers.begin_as(next);
        self.sending.clear();
        self.state = State::Ready;
        if let Some(id) = self.passing_ids.pop().or(other).filter(|_| !self.is_done) {
            (self.id, self.identity) = (id, None);
            self.state = State::Init { expected: None };
            self.proceed(io);
        }
    }

    fn refused(&mut self, reply: &Reply, io: &mut ClientIo<'_>) {
        let code = match reply {
            Reply::Refused(failure) => Some(failure.code),
            _ => None,
        };
        let is_retriable = reply.is_retriable() || reply.is_indeterminate();
        match code {
            // The transactional id has expired. Like Kafka's clients, the producer tries to
            // continue.
            Some(ErrorCode::InvalidProducerId)
                if self.state != (State::Ending { commit: true }) =>
            {
                io.core.figures.operation("transactional ids forgotten");
                self.sending.clear();
                self.state = State::Init { expected: self.identity };
            }
            Some(ErrorCode::ProducerFenced | ErrorCode::InvalidProducerId) => {
                io.core.figures.operation("transactional producers fenced");
                self.sending.clear();
                self.state = State::Init { expected: None };
            }
            Some(ErrorCode::TransactionAborted) => {
                self.sending.clear();
                self.state = State::Init { expected: self.identity };
            }
            _ if is_retriable => {
                self.refreshing = Some(self.caller.refresh(io));
                let client = self.caller.id;
                io.core.after(REFRESH_US, Event::Client { client, timer: 0 });
            }
            _ => {
                // A request of the transaction has failed, so the transaction is aborted.
                self.sending.clear();
                self.state = match self.state {
                    State::Open { .. } | State::Ending { commit: true } => {
                        State::Ending { commit: false }
                    }
                    _ => State::Init { expected: None },
                };
            }
        }
    }
}

fn loose(partition: TopicPartition, offset: Offset) -> OffsetToCommit {
    OffsetToCommit { partition, offset, leader_epoch: None, metadata: String::new() }
}
