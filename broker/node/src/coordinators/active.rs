//! An active coordinator: its state machine, its uncommitted decisions, and the requests that wait
//! for them.
//!
//! The decisions of one host wake-up are packed into few batches, and a decision is never split.
//! Responses are sent in decision order, once the high watermark has passed them.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Instant,
};

use tidemark_coordinator::{Now, Record, Token, decision};
use tidemark_partitions::{
    shard::{self, AppendRequest, ProduceOutcome},
    view::PartitionView,
};
use tidemark_protocol::{
    Compression, ErrorCode, Failure, LeaderEpoch, Offset,
    batch::{Batch, BatchBuilder, RecordHeader},
    messages::{Acks, Durability},
};
use tidemark_runtime::metrics::Protocol;
use tokio::sync::oneshot;

use super::{Coordinator, DecisionOf, Reply};

/// Batches that may be on their way into the log. While there are so many, requests wait, and go
/// together into the next.
const APPENDS_MAX: usize = 32;
/// Requests that may wait for their turn. Beyond it they are refused as `Overloaded`.
const BACKLOG_MAX: usize = 4096;
/// Requests that may wait for their answer: for a commit, or because the machine parks them.
const WAITING_MAX: usize = 32 * 1024;
/// A batch is full for now when it has so many bytes.
const BATCH_BYTES: usize = 1 << 20;

/// A batch of decisions, to be appended at its offset.
#[derive(Debug)]
pub(crate) struct Draft {
    pub view: Arc<PartitionView>,
    leader_epoch: LeaderEpoch,
    base_offset: Offset,
    batch: Batch,
}

impl Draft {
    /// The request to the partition's owner, which answers `reply`.
    pub(crate) fn into_request(
        self,
        queued_at: Instant,
        reply: oneshot::Sender<ProduceOutcome>,
    ) -> AppendRequest {
        AppendRequest {
            partition: self.view.id,
            batches: [self.batch].into(),
            leader_epoch: Some(self.leader_epoch),
            received: None,
            base_offset: Some(self.base_offset),
            transactional_id: None,
            keeps_epoch: false,
            orders_retries: false,
            acks: Acks::All,
            durability: Durability::Topic,
            // Clients have deadlines of their own; the coordinator waits as long as it leads.
            deadline_ms: u64::MAX,
            protocol: Protocol::Native,
            queued_at,
            reply: shard::Reply::Alone(reply),
        }
    }
}

pub struct ActiveCoordinator<C: Coordinator> {
    pub machine: C,
    pub leader_epoch: LeaderEpoch,
    pub view: Arc<PartitionView>,
    /// End of the log, and of what is about to be appended.
    pub next_offset: Offset,
    /// What goes into the next batch.
    records: Vec<Record>,
    records_bytes: usize,
    /// Batches that are complete and not sent yet: base offset and bytes.
    complete: Vec<(Offset, Vec<Record>)>,
    appends: usize,
    held: VecDeque<Held<C>>,
    /// Those that wait for the commit of the decisions below an offset.
    watchers: Vec<(Offset, oneshot::Sender<()>)>,
    waiting: HashMap<Token, Waiting<C>>,
    next_token: Token,
    /// When the last records were sent.
    written_ms: u64,
    backlog: VecDeque<(C::Request, Reply<C>)>,
    pub(crate) wake_at_ms: Option<u64>,
}

/// A request that the machine has been given, and whose answer is not committed yet.
struct Waiting<C: Coordinator> {
    reply: Reply<C>,
    is_repeatable: bool,
}

/// Answers and effects that wait for a commit.
struct Held<C: Coordinator> {
    end_offset: Offset,
    replies: Vec<decision::Reply<C::Response>>,
    effects: Vec<C::Effect>,
}

/// Where a machine's own records begin in a log that ends there.
pub(crate) fn first_offset(log_end_offset: Offset) -> Offset {
    log_end_offset + 1
}

impl<C: Coordinator> ActiveCoordinator<C> {
    /// A machine that has read the whole log, and decided `first` at [`first_offset`]. An opening
    /// comes before it.
    pub fn new(
        machine: C,
        first: DecisionOf<C>,
        view: Arc<PartitionView>,
        leader_epoch: LeaderEpoch,
    ) -> Self {
        let opening = Record::opening(leader_epoch);
        let mut led = Self {
            machine,
            leader_epoch,
            view,
            next_offset: first.base_offset,
            records_bytes: opening.bytes(),
            records: vec![opening],
            complete: Vec::new(),
            appends: 0,
            held: VecDeque::new(),
            watchers: Vec::new(),
            waiting: HashMap::new(),
            next_token: 0,
            written_ms: 0,
            backlog: VecDeque::new(),
            wake_at_ms: None,
        };
        led.take(first);
        led.examine_transactions();
        led
    }

    /// Has the machine decide the request, now or when there is room.
    pub fn request(&mut self, now: Now, request: C::Request, reply: Reply<C>) {
        if self.appends >= APPENDS_MAX || !self.backlog.is_empty() {
            if self.backlog.len() < BACKLOG_MAX {
                self.backlog.push_back((request, reply));
            } else {
                refuse_overloaded::<C>(reply);
            }
            return;
        }
        self.decide(now, request, reply);
    }

    fn decide(&mut self, now: Now, request: C::Request, reply: Reply<C>) {
        if self.waiting.len() >= WAITING_MAX {
            refuse_overloaded::<C>(reply);
            return;
        }
        if let Some((producer, step)) = C::transaction_step(&request)
            && let Err(failure) =
                self.view.admit_step(producer, step, self.machine.started_transactions())
        {
            // An error: the request was given up.
            return drop(reply.send(Err(failure)));
        }
        let token = self.next_token;
        self.next_token += 1;
        self.waiting.insert(token, Waiting { reply, is_repeatable: C::is_repeatable(&request) });
        let age_ms = now.mono_ms.saturating_sub(self.written_ms);
        // What is gathered already is written later than this, and is proof enough.
        if self.records.is_empty() && self.machine.reserve_proof(&request, age_ms) {
            let proof = Record::opening(self.leader_epoch);
            self.records_bytes += proof.bytes();
            self.records.push(proof);
            self.next_offset += 1;
        }
        let decision = self.machine.handle(now, token, request);
        self.take(decision);
        self.examine_transactions();
    }

    /// Publishes which unconfirmed transactions are open.
    fn examine_transactions(&self) {
        let unconfirmed = &self.view.unconfirmed;
        if unconfirmed.end() > 0 {
            let open = self.machine.started_transactions();
            unconfirmed.examine(self.leader_epoch, open, self.next_offset);
        }
    }

    pub(crate) fn on_timer(&mut self, now: Now) {
        let decision = self.machine.on_timer(now);
        self.take(decision);
        self.examine_transactions();
    }

    pub(crate) fn on_metadata_view(&mut self, metadata_view: &C::MetadataView) {
        let decision = self.machine.on_metadata_view(metadata_view);
        self.take(decision);
    }

    /// An append has succeeded: there is room for what waits.
    pub(crate) fn appended(&mut self, now: Now) {
        self.appends -= 1;
        while self.appends < APPENDS_MAX
            && let Some((request, reply)) = self.backlog.pop_front()
        {
            self.decide(now, request, reply);
        }
    }

    fn take(&mut self, decision: DecisionOf<C>) {
        assert!(
            decision.base_offset == self.next_offset,
            "{} decided for offset {}, the log ends at {}",
            C::TOPIC,
            decision.base_offset,
            self.next_offset
        );
        self.next_offset = decision.end_offset();
        self.wake_at_ms = decision.wake_at_ms;
        let bytes: usize = decision.records.iter().map(Record::bytes).sum();
        if self.records_bytes + bytes > BATCH_BYTES {
            self.complete_batch(decision.base_offset);
        }
        self.records_bytes += bytes;
        self.records.extend(decision.records);
        if !decision.replies.is_empty() || !decision.effects.is_empty() {
            self.held.push_back(Held {
                end_offset: self.next_offset,
                replies: decision.replies,
                effects: decision.effects,
            });
        }
    }

    /// What has been gathered is a batch, which ends at `end`.
    fn complete_batch(&mut self, end: Offset) {
        if self.records.is_empty() {
            return;
        }
        let records = std::mem::take(&mut self.records);
        self.records_bytes = 0;
        self.complete.push((end - records.len() as u64, records));
    }

    /// What was decided since the last call, in order. All of it is appended, or the coordinator
    /// ends.
    pub(crate) fn drafts(&mut self, now: Now) -> Result<Vec<Draft>, Failure> {
        self.complete_batch(self.next_offset);
        if !self.complete.is_empty() {
            self.written_ms = now.mono_ms;
        }
        let mut drafts = Vec::with_capacity(self.complete.len());
        for (base_offset, records) in std::mem::take(&mut self.complete) {
            let (view, leader_epoch) = (Arc::clone(&self.view), self.leader_epoch);
            let batch = batch(&self.machine, &records, now.wall_ms)?;
            drafts.push(Draft { view, leader_epoch, base_offset, batch });
            self.appends += 1;
        }
        Ok(drafts)
    }

    /// Gets a value when all decisions so far are committed, and an error if the coordinator ends first.
    pub fn watch_commit(&mut self) -> oneshot::Receiver<()> {
        let (done, committed) = oneshot::channel();
        self.watchers.push((self.next_offset, done));
        committed
    }

    /// Gives what is committed: answers at once, effects to the caller.
    pub fn release(&mut self) -> Vec<C::Effect> {
        let committed = self.view.high_watermark();
        // Only now: a leadership that has ended shows before anything else of the log does, and
        // what is committed then may be another leader's records at the same offsets.
        if self.view.leader_epoch(Some(self.leader_epoch)).is_err() {
            return Vec::new();
        }
        for (_, done) in self.watchers.extract_if(.., |(end, _)| *end <= committed) {
            // An error: the caller has given up.
            done.send(()).ok();
        }
        let mut effects = Vec::new();
        while self.held.front().is_some_and(|held| held.end_offset <= committed)
            && let Some(held) = self.held.pop_front()
        {
            for decision::Reply { token, outcome } in held.replies {
                if let Some(Waiting { reply, .. }) = self.waiting.remove(&token) {
                    // An error: the caller has given up.
                    drop(reply.send(outcome));
                }
            }
            effects.extend(held.effects);
        }
        effects
    }

    /// Ends it. The requests that wait get `why`, except those that must not be sent again.
    pub fn end(self, why: &Failure) {
        let message = format!("{}; the change may have taken effect", why.message);
        let in_doubt = Failure::new(ErrorCode::NotLeaderAfterAppend, message);
        for Waiting { reply, is_repeatable } in self.waiting.into_values() {
            drop(reply.send(Err(if is_repeatable { why } else { &in_doubt }.clone())));
        }
        for (_, reply) in self.backlog {
            drop(reply.send(Err(why.clone())));
        }
    }
}

fn batch(machine: &impl Coordinator, records: &[Record], wall_ms: i64) -> Result<Batch, Failure> {
    let bytes = records.iter().map(Record::bytes).sum::<usize>();
    let mut builder = BatchBuilder::with_capacity(Compression::None, bytes + 32 * records.len());
    for record in records {
        let header =
            machine.header(record).map(|key| RecordHeader { key: key.into(), value: None });
        builder.push(wall_ms, Some(&record.key), record.value.as_deref(), header.as_slice());
    }
    let built = builder.build().and_then(|mut bytes| Batch::parse(&mut bytes));
    built.map_err(|error| {
        let message =
            format!("cannot build a batch from {} coordinator records: {error}", records.len());
        Failure::new(ErrorCode::TooLarge, message)
    })
}

fn refuse_overloaded<C: Coordinator>(reply: Reply<C>) {
    let message = format!("too many requests are queued for a coordinator of {}", C::TOPIC);
    drop(reply.send(Err(Failure::new(ErrorCode::Overloaded, message))));
}

#[cfg(test)]
mod tests;
