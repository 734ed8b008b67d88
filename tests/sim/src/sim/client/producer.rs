//! A simulated producer: sends unique values to a few partitions, one batch at a time per
//! partition, and records the responses. There are three kinds: one never retries a request that
//! may have been applied, one does, and one is idempotent, so each batch is written once however
//! often it is sent.
//!
//! Over Kafka's protocol, an idempotent producer also restarts with a new id, and has its first two
//! batches of a partition in flight together. Like the Java producer, it may send them to different
//! brokers, and retries the second only after the first has completed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, LeaderEpoch, NodeId, TopicPartition,
    batch::{BatchBuilder, Compression},
    messages::Acks,
};

use super::{
    Caller, ClientId, ClientIo, Correlation, REFRESH_US, Reply, Request, Response, named,
    numbers::{Number, Numbers, Written},
};
use crate::{
    history::{Action, History, OpId, Outcome, Retries, Send, Value},
    sim::{
        core::{Core, Event, MS, Micros, SECOND},
        network::Delivery as Packet,
        shape::{KEYED, TRIMMED},
        trace::Who,
    },
};

/// How long a batch is retried.
const DELIVERY_US: Micros = 6 * SECOND;
/// The usual limit on the padding of a value. One batch in ten may have eight times as much.
const PADDING_MAX: u64 = 600;
/// The number of keys that are in use at one time.
const KEYS: u64 = 12;
/// Transactions use so few keys that compaction soon removes all records of most of them.
const TRANSACTIONAL_KEYS: u64 = 3;
/// How many of a thousand idle producers that pipeline restart before their next batch.
const RESTARTS_PER_MILLE: u64 = 30;
/// The timers for the next send, and for retrying the waiting batches.
const NEXT: u64 = 1;
const AGAIN: u64 = 2;

/// A batch that has no final outcome yet.
#[derive(Debug)]
struct Sending {
    op: OpId,
    partition: TopicPartition,
    batch: Bytes,
    deadline_us: Micros,
    maybe_written: bool,
    number: Option<Number>,
    /// Whether a broker has rejected its sequence number or epoch, so that the producer must start
    /// a new epoch.
    is_miscounted: bool,
    /// Whether this attempt began before the previous batch had completed.
    is_pipelined: bool,
    /// The outstanding request, or `None` while the batch waits for a retry.
    asked: Option<Correlation>,
}

impl Sending {
    fn request(&self, acks: Acks, leader_epoch: Option<LeaderEpoch>) -> Request {
        Request::Produce {
            partition: self.partition,
            leader_epoch,
            acks,
            timeout_ms: 1_000,
            batches: self.batch.clone(),
            transactional_id: None,
        }
    }
}

/// A producer without transactions.
#[derive(Debug)]
pub struct Producer {
    caller: Caller,
    /// Whether and how it retries a batch that may have been written.
    retries: Retries,
    numbers: Numbers,
    identifying: Option<Correlation>,
    /// For the oracles: the acknowledged batches with their sequence numbers.
    pub written: Vec<Written>,
    pub acks: Acks,
    /// Whether no fault excuses the loss of a record that only the leader has acknowledged.
    pub trusts_leader: bool,
    pub think_us: Micros,
    window: usize,
    next_value: u64,
    sending: Vec<Sending>,
    refreshing: Option<Correlation>,
    /// Whether the producer has stopped sending new batches.
    pub is_done: bool,
    /// Set after the faults. The producer then skips partitions without a leader, because each
    /// attempt would block it for seconds.
    pub skips_leaderless: bool,
    /// Whether it writes keyed records and tombstones to the topics with compaction or retention.
    /// Those records need not survive.
    pub is_keeper: bool,
    survives: BTreeMap<String, bool>,
}

impl Producer {
    pub fn new(id: ClientId, nodes: Vec<NodeId>, think_us: Micros, core: &mut Core) -> Self {
        core.after(core.now_us().max(MS), Event::Client { client: id, timer: NEXT });
        Self {
            caller: Caller::new(id, nodes),
            retries: match core.draw(0, 99) {
                0..40 => Retries::Idempotent,
                40..65 => Retries::NonIdempotent,
                _ => Retries::Never,
            },
            numbers: Numbers::default(),
            identifying: None,
            written: Vec::new(),
            acks: if core.chance(800) { Acks::All } else { Acks::Leader },
            trusts_leader: false,
            think_us,
            window: usize::try_from(core.draw(1, 3)).expect("the number is small"),
            next_value: 0,
            sending: Vec::new(),
            refreshing: None,
            is_done: false,
            skips_leaderless: false,
            is_keeper: false,
            survives: BTreeMap::new(),
        }
    }

    /// Sets whether the acknowledged records of a topic must survive all faults of this run.
    pub fn expect(&mut self, topic: &str, survives: bool) {
        self.survives.insert(topic.to_owned(), survives);
    }

    /// The number of batches that have no final outcome yet.
    pub fn pending(&self) -> usize {
        self.sending.len()
    }

    pub fn deliver(&mut self, packet: Packet, history: &mut History, io: &mut ClientIo<'_>) {
        for (correlation, reply) in self.caller.receive(packet, io) {
            self.on_reply(correlation, reply, history, io);
        }
    }

    pub fn timer(&mut self, timer: u64, history: &mut History, io: &mut ClientIo<'_>) {
        for (correlation, reply) in self.caller.overdue(io) {
            self.on_reply(correlation, reply, history, io);
        }
        match timer {
            NEXT => {
                let client = self.caller.id;
                let pause_us = io.core.draw(self.think_us / 10, self.think_us);
                io.core.after(pause_us, Event::Client { client, timer: NEXT });
                if !self.is_done && self.sending.len() < self.window {
                    self.begin(history, io);
                }
            }
            AGAIN => self.try_all(history, io),
            _ => {}
        }
    }

    fn begin(&mut self, history: &mut History, io: &mut ClientIo<'_>) {
        if self.caller.is_stale(io) {
            self.refresh(io);
        }
        let partitions = if self.is_keeper {
            [KEYED, TRIMMED].map(|name| self.caller.partitions_of(name)).concat()
        } else {
            self.caller.partitions()
        };
        // A partition's batches complete first, so that a later batch cannot overtake a retry.
        let is_free = |id: &&TopicPartition| {
            self.sending.iter().all(|it| it.partition != **id)
                && !(self.skips_leaderless && self.caller.leader(**id).is_none())
        };
        let free: Vec<_> = partitions.iter().filter(is_free).copied().collect();
        if free.is_empty() {
            return self.refresh(io);
        }
        let partition = *io.core.random.pick(&free);
        if self.may_pipeline() && self.sending.is_empty() && io.core.chance(RESTARTS_PER_MILLE) {
            self.numbers = Numbers::default();
        }
        if self.retries == Retries::Idempotent && !self.numbers.has_identity() {
            return self.identify(io);
        }
        let mut first = self.next_batch(partition, history, io);
        if self.may_pipeline() && first.number.is_some_and(|number| number.sequence == 0) {
            io.core.figures.fault("first batches pipelined");
            // Its metadata was stale until the second batch.
            first.asked = Some(self.caller.ask_any_node(first.request(self.acks, None), io));
            let second = Sending { is_pipelined: true, ..self.next_batch(partition, history, io) };
            self.sending.extend([first, second]);
        } else {
            self.sending.push(first);
        }
        self.try_all(history, io);
    }

    /// A keeper does not, because it also uses the versions of `Produce` from before Kafka 2.4. None
    /// does after the faults, when each write must succeed promptly.
    fn may_pipeline(&self) -> bool {
        (self.retries, self.acks) == (Retries::Idempotent, Acks::All)
            && self.caller.speaks_kafka == Some(true)
            && !self.is_keeper
            && !self.skips_leaderless
    }

    fn next_batch(
        &mut self,
        partition: TopicPartition,
        history: &mut History,
        io: &mut ClientIo<'_>,
    ) -> Sending {
        let count = io.core.draw(1, 4);
        let values: Vec<Value> = (0..count).map(|at| self.value(at)).collect();
        self.next_value += count;
        let is_numbered = self.retries == Retries::Idempotent;
        let records = u32::try_from(values.len()).expect("the number is small");
        let number = is_numbered.then(|| self.numbers.take(partition, records)).flatten();
        let batch = if self.is_keeper {
            build_keyed(&values, number, io.core)
        } else {
            build(&values, number, false, io.core)
        };
        let topic = self.caller.topics.iter().find(|topic| topic.id == partition.topic_id);
        let name = topic.map_or_default(|topic| topic.name.as_str());
        let survives = self.survives.get(name).copied().unwrap_or(false);
        let send = Send {
            values,
            survives: survives && (self.acks == Acks::All || self.trusts_leader),
            awaits_commit: self.acks == Acks::All,
            ..Send::durable(named(partition), 0, self.retries)
        };
        let op = history.invoke(self.caller.id, io.core.now_us() * 1_000, Action::Send(send));
        Sending {
            op,
            partition,
            batch,
            deadline_us: io.core.now_us() + DELIVERY_US,
            maybe_written: false,
            number,
            is_miscounted: false,
            is_pipelined: false,
            asked: None,
        }
    }

    fn value(&self, at: u64) -> Value {
        u64::from(self.caller.id) << 32 | (self.next_value + at)
    }

    fn refresh(&mut self, io: &mut ClientIo<'_>) {
        if self.refreshing.is_none() {
            self.refreshing = Some(self.caller.refresh(io));
        }
    }

    fn identify(&mut self, io: &mut ClientIo<'_>) {
        if self.identifying.is_none() {
            self.identifying = Some(self.caller.ask_any_node(Request::InitProducer(None), io));
        }
    }

    /// Sends each waiting batch whose partition has a leader, and fails those that have timed out.
    fn try_all(&mut self, history: &mut History, io: &mut ClientIo<'_>) {
        let now_us = io.core.now_us();
        let (mut stale, mut partitions) = (false, BTreeSet::new());
        for sending in &mut self.sending {
            let is_oldest = partitions.insert(sending.partition);
            if sending.asked.is_some() || !(is_oldest || sending.is_pipelined) {
                continue;
            }
            let Some((leader, leader_epoch)) = self.caller.leader(sending.partition) else {
                stale = true;
                continue;
            };
            if now_us >= sending.deadline_us {
                continue;
            }
            let request = sending.request(self.acks, Some(leader_epoch));
            sending.asked = Some(self.caller.ask(leader, request, io));
        }
        let over = |sending: &Sending| sending.asked.is_none() && now_us >= sending.deadline_us;
        while let Some(at) = self.sending.iter().position(over) {
            let sending = self.sending.remove(at);
            self.end(&sending, history, io);
        }
        if stale {
            self.refresh(io);
        }
    }

    fn on_reply(
        &mut self,
        correlation: Correlation,
        reply: Reply,
        history: &mut History,
        io: &mut ClientIo<'_>,
    ) {
        if self.refreshing == Some(correlation) {
            self.refreshing = None;
            if let Reply::Response(Response::Metadata(index, topics)) = reply {
                self.caller.learn(index, topics, io);
            }
            let client = self.caller.id;
            let pause_us = io.core.draw(MS, REFRESH_US);
            io.core.after(pause_us, Event::Client { client, timer: AGAIN });
            return;
        }
        if self.identifying.take_if(|it| *it == correlation).is_some() {
            if let Reply::Response(Response::Producer(identity)) = reply {
                self.numbers.identify(identity);
            }
            return;
        }
        let mine = self.sending.iter().position(|sending| sending.asked == Some(correlation));
        let Some(at) = mine else { return };
        if let Reply::Response(Response::Produce { base_offset: offset, leader_epoch: epoch }) =
            reply
        {
            let sending = self.sending.remove(at);
            if let Some(number) = sending.number.filter(|_| self.acks == Acks::All) {
                self.written.push(Written { partition: sending.partition, number, offset });
            }
            history.acknowledge(sending.op, io.core.now_us() * 1_000, offset, epoch);
            io.core.figures.operation("produce ok");
            let who = Who::Client(self.caller.id);
            io.core.note(who, "acked", [offset, u64::from(epoch)], || {
                format!("{} at {offset} in epoch {epoch}", sending.partition)
            });
            if self.sending.iter().any(|next| next.partition == sending.partition) {
                self.try_all(history, io);
            }
            return;
        }
        let sending = &mut self.sending[at];
        sending.asked = None;
        let indeterminate = reply.is_indeterminate();
        sending.maybe_written |= indeterminate;
        io.core.note(Who::Client(self.caller.id), "not acked", [0, 0], || {
            format!("{}: {reply:?}", sending.partition)
        });
        if std::mem::take(&mut sending.is_pipelined) {
            // The previous batch may explain any error.
            return self.refresh(io);
        }
        sending.is_miscounted |= sending.number.is_some() && is_about_numbers(&reply);
        let may_repeat = !indeterminate || self.retries != Retries::Never;
        if reply.is_retriable() && may_repeat && !sending.is_miscounted {
            if sending.maybe_written {
                io.core.figures.fault("requests repeated blindly");
            }
            self.refresh(io);
            return;
        }
        let sending = self.sending.remove(at);
        self.end(&sending, history, io);
    }

    fn end(&mut self, sending: &Sending, history: &mut History, io: &mut ClientIo<'_>) {
        // Two batches that were in flight together are abandoned together.
        let other = self.sending.iter().position(|it| it.partition == sending.partition);
        if let Some(other) = other.map(|at| self.sending.remove(at)) {
            self.end(&Sending { maybe_written: true, ..other }, history, io);
        }
        if let Some(number) = sending.number {
            let is_over = sending.maybe_written || sending.is_miscounted;
            self.numbers.give_up(sending.partition, number, is_over);
        }
        let outcome = if sending.maybe_written { Outcome::Info } else { Outcome::Fail };
        history.complete(sending.op, io.core.now_us() * 1_000, outcome);
        let name = if sending.maybe_written { "produce unknown" } else { "produce failed" };
        io.core.figures.operation(name);
    }
}

/// Whether a broker has rejected the batch's sequence number or epoch.
pub(super) fn is_about_numbers(reply: &Reply) -> bool {
    let Reply::Refused(failure) = reply else { return false };
    matches!(failure.code, ErrorCode::OutOfOrderSequence | ErrorCode::InvalidProducerEpoch)
}

/// Builds a batch with these values.
pub(super) fn build(
    values: &[Value],
    number: Option<Number>,
    is_transactional: bool,
    core: &mut Core,
) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    if let Some(Number { producer, sequence }) = number {
        builder.set_producer(producer.producer_id, producer.epoch, sequence);
    }
    if is_transactional {
        builder.set_transactional();
    }
    let padding = if core.chance(100) { PADDING_MAX * 8 } else { PADDING_MAX };
    for value in values {
        let mut bytes = value.to_be_bytes().to_vec();
        let padding = usize::try_from(core.draw(0, padding)).expect("a few bytes");
        bytes.resize(8 + padding, 0xa5);
        // Some producers mistakenly send timestamps in microseconds.
        let unit = if core.now_ms().is_multiple_of(50) { 1000 } else { 1 };
        // Transactional records have keys, because they may go to a compacted topic.
        let key = [(value % TRANSACTIONAL_KEYS).to_le_bytes()[0]];
        let key = is_transactional.then_some(&key[..]);
        builder.push(timestamp_ms(core) * unit, key, Some(&bytes), &[]);
    }
    builder.build().expect("a few small records are a batch")
}

/// Builds a batch in which each record has one of a few keys, and either a value or a tombstone.
fn build_keyed(values: &[Value], number: Option<Number>, core: &mut Core) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    if let Some(Number { producer, sequence }) = number {
        builder.set_producer(producer.producer_id, producer.epoch, sequence);
    }
    for value in values {
        // Keys go out of use over time, so that a tombstone that a replica has missed is not
        // overwritten.
        let key = (core.now_us() / SECOND + core.draw(0, KEYS - 1)).to_be_bytes();
        let bytes = value
            .to_be_bytes()
            .repeat(usize::try_from(core.draw(1, 40)).expect("the number is small"));
        let is_removal = core.chance(200);
        builder.push(timestamp_ms(core), Some(&key), (!is_removal).then_some(&bytes), &[]);
    }
    builder.build().expect("a few small records are a batch")
}

fn timestamp_ms(core: &Core) -> i64 {
    i64::try_from(super::super::world::EPOCH_MS + core.now_ms()).expect("the time fits in an i64")
}
