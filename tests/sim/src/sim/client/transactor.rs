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
    Answer, BROKER_TIMEOUT_MS, Caller, ClientId, Correlation, REFRESH_US, Reach, Request, Response,
    numbers::{Number, Numbers, Written},
    pipeline::{IN_FLIGHT_MAX, Outcome, Pipeline},
    producer::build,
};
use crate::sim::{
    core::{Core, Event, MS, Micros, SECOND},
    network::Delivery,
    shape::{GROUPS, LEDGER, TRANSACTIONS},
    trace::Who,
};

/// After so long an open transaction is aborted by its coordinator.
const TIMEOUT_MS: u32 = 1_500;
/// Timers: go on with what is to be done.
const NEXT: u64 = 1;

/// The group of offsets that no member reads from. All transactors commit them: the last in the log counts.
const LOOSE: &str = "loose";

/// What it is about to do, or waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Needs an identity: as a new process, or as one that goes on.
    Init {
        expected: Option<ProducerIdentity>,
    },
    Ready,
    /// So many batches are still to be sent, or offsets to be committed.
    Open {
        left: u64,
    },
    Ending {
        commit: bool,
    },
}

/// A transaction whose end its producer has been told.
#[derive(Clone, Copy, Debug)]
pub struct Told {
    /// In the epoch of the transaction.
    pub producer: ProducerIdentity,
    pub commit: bool,
}

/// One producer.
#[derive(Debug)]
pub struct Transactor {
    caller: Caller,
    /// The name that all its transactional ids begin with.
    name: String,
    id: String,
    /// Takes another id after some transactions, as an exactly-once sink does for each checkpoint.
    pub changes_ids: bool,
    /// Ids that it is to take and leave at once, the last first.
    passing_ids: Vec<String>,
    /// It does nothing before this.
    asleep_until_us: Micros,
    state: State,
    numbers: Numbers,
    identity: Option<ProducerIdentity>,
    sending: Pipeline,
    /// How many batches it has on their way, at most.
    in_flight_max: usize,
    asked: Option<Correlation>,
    refreshing: Option<Correlation>,
    think_us: Micros,
    next_value: u64,
    has_written: bool,
    /// Offsets of the group that no member reads from are part of its transactions.
    pub has_loose_offsets: bool,
    pub is_done: bool,
    pub written: Vec<Written>,
    pub told: Vec<Told>,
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
            in_flight_max: usize::try_from(core.draw(1, IN_FLIGHT_MAX)).expect("a few"),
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

    /// Batches that were refused as out of order although everything in front of them was written.
    pub fn take_wronged(&mut self) -> Vec<(TopicPartition, Number)> {
        std::mem::take(&mut self.sending.wronged)
    }

    /// Whether nothing is open, as far as it knows.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Ready | State::Init { .. }) && self.asked.is_none()
    }

    /// Sleeps until then, and returns the id that it will wake up with.
    pub fn sleep(&mut self, until_us: Micros) -> String {
        self.asleep_until_us = until_us;
        self.id.clone()
    }

    /// A new process takes `id`, and after it `more` ids that are new.
    pub fn pass_through(&mut self, id: String, more: usize, core: &mut Core) {
        let new = |number| format!("{}-{}-{number}", self.name, core.now_us());
        self.passing_ids = (0..more).map(new).collect();
        self.die(core);
        (self.id, self.identity) = (id, None);
    }

    pub fn deliver(&mut self, delivery: Delivery, reach: &mut Reach<'_>) {
        for (correlation, answer) in self.caller.take_in(delivery, reach) {
            self.answered(correlation, &answer, reach);
        }
    }

    pub fn timer(&mut self, timer: u64, reach: &mut Reach<'_>) {
        for (correlation, answer) in self.caller.overdue(reach) {
            self.answered(correlation, &answer, reach);
        }
        if timer == NEXT {
            let pause_us = if reach.core.chance(15) {
                // Longer than it may.
                2 * SECOND
            } else {
                reach.core.draw(self.think_us / 10, self.think_us)
            };
            let client = self.caller.id;
            reach.core.after(pause_us, Event::Client { client, timer: NEXT });
            if reach.core.now_us() < self.asleep_until_us {
                return;
            }
            if !self.is_done && reach.core.chance(10) {
                self.die(reach.core);
            }
            self.go_on(reach);
        }
    }

    /// The process is killed, and another one begins. What it has sent is on its way.
    fn die(&mut self, core: &mut Core) {
        core.figures.fault("transactional producers killed");
        self.sending.clear();
        (self.asked, self.refreshing) = (None, None);
        self.state = State::Init { expected: None };
    }

    fn go_on(&mut self, reach: &mut Reach<'_>) {
        if self.asked.is_some() || self.refreshing.is_some() {
            return;
        }
        if self.caller.is_stale(reach) {
            self.refreshing = Some(self.caller.refresh(reach));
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
                self.ask_coordinator(Request::InitProducer(Some(producer)), reach);
            }
            State::Ready if !self.is_done => {
                self.has_written = false;
                self.state = State::Open { left: reach.core.draw(1, 2 * IN_FLIGHT_MAX) };
            }
            State::Ready => {}
            State::Open { left: 0 } if self.sending.is_empty() => {
                let commit = reach.core.chance(750);
                self.state = State::Ending { commit };
                self.go_on(reach);
            }
            State::Open { .. }
                if self.has_loose_offsets && self.sending.is_empty() && reach.core.chance(300) =>
            {
                self.commit_loose_offsets(reach);
            }
            State::Open { left } => self.write(left, reach),
            State::Ending { commit } => {
                let Some(producer) = self.identity else { return };
                let (transactional_id, timeout_ms) = (self.id.clone(), BROKER_TIMEOUT_MS);
                let end = EndTransactionRequest { transactional_id, producer, commit, timeout_ms };
                self.ask_coordinator(Request::EndTransaction(end), reach);
            }
        }
    }

    fn ask_coordinator(&mut self, request: Request, reach: &mut Reach<'_>) {
        let Some(leader) = self.caller.coordinator(TRANSACTIONS, &self.id) else {
            self.refreshing = Some(self.caller.refresh(reach));
            return;
        };
        self.asked = Some(self.caller.ask(leader, request, reach));
    }

    /// Commits offsets in the transaction; and beside it, in no transaction, others for the same partitions, or none any more.
    /// No client waits for the latter, which arrive right behind the former.
    fn commit_loose_offsets(&mut self, reach: &mut Reach<'_>) {
        let mut partitions = self.caller.partitions_of(LEDGER);
        let known = self.caller.coordinator(GROUPS, LOOSE);
        let (Some(producer), Some(leader)) = (self.identity, known) else {
            self.refreshing = Some(self.caller.refresh(reach));
            return;
        };
        partitions.retain(|_| reach.core.chance(500));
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
        self.asked = Some(self.caller.ask(leader, request, reach));
        let beside = match reach.core.draw(0, 9) {
            0..4 => Request::CommitOffsets(CommitOffsetsRequest {
                group,
                member: None,
                offsets,
                timeout_ms,
            }),
            4..6 => Request::DeleteOffsets(DeleteOffsetsRequest { group, partitions, timeout_ms }),
            _ => return,
        };
        self.caller.ask(leader, beside, reach);
    }

    /// Sends the next batches, as many as may be on their way, and those that were refused again.
    fn write(&mut self, left: u64, reach: &mut Reach<'_>) {
        let partitions = self.caller.partitions_of(LEDGER);
        let mut left = left;
        // Often several in a row to one partition: it is about their order.
        let mut partition = None;
        while left > 0 && self.sending.len() < self.in_flight_max && !partitions.is_empty() {
            let stays = partition.filter(|_| reach.core.chance(700));
            let next = stays.unwrap_or_else(|| *reach.core.random.pick(&partitions));
            partition = Some(next);
            let values = [u64::from(self.caller.id) << 32 | self.next_value];
            let Some(number) = self.numbers.take(next, 1) else { return };
            self.next_value += 1;
            let bytes = build(&values, Some(number), true, reach.core);
            self.sending.push(next, number, bytes);
            left -= 1;
        }
        self.state = State::Open { left };
        if !self.sending.send(&self.id, &mut self.caller, reach) {
            self.refreshing = Some(self.caller.refresh(reach));
        }
    }

    fn answered(&mut self, correlation: Correlation, answer: &Answer, reach: &mut Reach<'_>) {
        if self.refreshing.take_if(|it| *it == correlation).is_some() {
            if let Answer::Response(Response::Metadata(index, topics)) = answer {
                self.caller.learn(*index, topics.clone(), reach);
            }
            return;
        }
        let outcome = self.sending.answered(correlation, answer);
        if outcome.is_none() && self.asked.take_if(|it| *it == correlation).is_none() {
            return;
        }
        reach.core.note(Who::Client(self.caller.id), "transactor", [0, 0], || {
            format!("{} as {:?} {:?}: {answer:?}", self.id, self.identity, self.state)
        });
        match outcome {
            Some(Outcome::Written(written)) => {
                self.written.push(written);
                self.has_written = true;
                reach.core.figures.operation("transactional produce ok");
                return;
            }
            Some(Outcome::Again) => return,
            Some(Outcome::Refused) => return self.refused(answer, reach),
            None => {}
        }
        match answer {
            Answer::Response(Response::Producer(next)) => self.begin_as(*next, None, reach),
            Answer::Response(Response::Ended(next)) => self.ended(*next, reach),
            Answer::Response(Response::Committed(outcomes)) => {
                reach.core.figures.operation("loose offsets in transactions");
                match (self.state, outcomes.iter().all(Result::is_ok)) {
                    (State::Open { left }, true) => {
                        self.has_written = true;
                        self.state = State::Open { left: left.saturating_sub(1) };
                    }
                    _ => self.state = State::Ending { commit: false },
                }
            }
            Answer::Response(_) => {}
            answer => self.refused(answer, reach),
        }
    }

    fn ended(&mut self, next: ProducerIdentity, reach: &mut Reach<'_>) {
        if let (Some(producer), State::Ending { commit }) = (self.identity, self.state) {
            let name = if commit { "transactions committed" } else { "transactions aborted" };
            reach.core.figures.operation(name);
            if self.has_written {
                self.told.push(Told { producer, commit });
            }
        }
        let changes = self.changes_ids && reach.core.chance(300);
        // Few enough that it comes back to some that were forgotten.
        let other = changes.then(|| format!("{}-{}", self.name, reach.core.draw(1, 6)));
        self.begin_as(next, other, reach);
    }

    /// Goes on with this identity, unless it has another transactional id to take.
    fn begin_as(&mut self, next: ProducerIdentity, other: Option<String>, reach: &mut Reach<'_>) {
        self.identity = Some(next);
        self.numbers.begin_as(next);
        self.sending.clear();
        self.state = State::Ready;
        if let Some(id) = self.passing_ids.pop().or(other).filter(|_| !self.is_done) {
            (self.id, self.identity) = (id, None);
            self.state = State::Init { expected: None };
            self.go_on(reach);
        }
    }

    fn refused(&mut self, answer: &Answer, reach: &mut Reach<'_>) {
        let code = match answer {
            Answer::Refused(failure) => Some(failure.code),
            _ => None,
        };
        let is_retriable = answer.is_retriable() || answer.is_indeterminate();
        match code {
            // Its id was forgotten. As Kafka's clients do, it tries to continue.
            Some(ErrorCode::InvalidProducerId)
                if self.state != (State::Ending { commit: true }) =>
            {
                reach.core.figures.operation("transactional ids forgotten");
                self.sending.clear();
                self.state = State::Init { expected: self.identity };
            }
            Some(ErrorCode::ProducerFenced | ErrorCode::InvalidProducerId) => {
                reach.core.figures.operation("transactional producers fenced");
                self.sending.clear();
                self.state = State::Init { expected: None };
            }
            Some(ErrorCode::TransactionAborted) => {
                self.sending.clear();
                self.state = State::Init { expected: self.identity };
            }
            _ if is_retriable => {
                self.refreshing = Some(self.caller.refresh(reach));
                let client = self.caller.id;
                reach.core.after(REFRESH_US, Event::Client { client, timer: 0 });
            }
            _ => {
                // Something of the transaction has failed: it is given up.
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
