//! The leader: accepts records, answers its followers, and advances the high watermark. Which
//! replicas are in sync is decided in [`crate::isr`].
//!
//! ```text
//!            log start        high watermark      flushed        log end
//!   durable: ───┴──── readable ─────┴────────────────┘              │     watermark ≤ flushed of every in-sync replica
//!   memory:  ───┴──── readable ────────────────────────────────────┘     watermark ≤ log end of every in-sync replica
//! ```

use tidemark_protocol::{
    ErrorCode, LeaderEpoch, Offset, PartitionEpoch,
    messages::{Acks, Durability, ReplicaRefusal},
};

use crate::{
    core::Core,
    event::{
        Assignment, Effect, Event, FetchId, FollowerFetch, Produced, Receipt, ReplicaId,
        StorageDurability, Token,
    },
    handover::Handover,
    isr::PendingIsr,
    parked::{PARKED_PRODUCES_MAX, Parked, Request, Wait},
    progress::{InSync, PositionKind, Progress, stored_offset},
};

/// The high watermark also waits for a follower that is not in sync but had the whole log this
/// recently. Otherwise the watermark would stay ahead of that follower under steady load, and it
/// could never join the in-sync set.
const NEARLY_CAUGHT_UP_MS: u64 = 1_000;

#[derive(Debug)]
pub(crate) struct Leader {
    pub(crate) epoch: LeaderEpoch,
    pub(crate) partition_epoch: PartitionEpoch,
    /// The leader epoch start offset (LESO): the log end offset when this replica became the
    /// leader.
    pub(crate) start_offset: Offset,
    pub(crate) me: ReplicaId,
    /// All other replicas.
    pub(crate) followers: Vec<Progress>,
    pub(crate) pending_isr: Option<PendingIsr>,
    /// No change of the in-sync set is proposed before this time.
    pub(crate) propose_at_ms: u64,
    pub(crate) handover: Option<Handover>,
    /// A controlled shutdown has left the ISR below its minimum, and it has not recovered since.
    pub(crate) misses_stopped_replica: bool,
    parked: Parked,
}

impl Leader {
    /// Becomes the leader, with the log as `core` knows it. What a leader of an older epoch knew of
    /// its followers is not valid any more.
    pub(crate) fn begin(
        core: &mut Core,
        assignment: &Assignment,
        effects: &mut Vec<Effect>,
    ) -> Self {
        let epoch = assignment.leader_epoch;
        let start_offset = core.log.log_end_offset;
        let mut leader = Self {
            epoch,
            partition_epoch: assignment.partition_epoch,
            start_offset,
            me: ReplicaId { broker_id: core.config.broker_id, broker_epoch: 0 },
            followers: Vec::new(),
            pending_isr: None,
            propose_at_ms: 0,
            handover: None,
            misses_stopped_replica: false,
            parked: Parked::new(),
        };
        leader.set_replicas(core, assignment);
        core.log.last_epoch = Some(epoch);
        effects.push(Effect::AssignEpoch { epoch, start_offset });
        leader.advance(core, effects);
        core.request_flush_if_behind(effects);
        leader.propose_isr(core, effects);
        leader
    }

    /// The leader epoch is the same; replicas, in-sync set or settings may have changed.
    pub(crate) fn reassigned(
        &mut self,
        core: &mut Core,
        assignment: &Assignment,
        effects: &mut Vec<Effect>,
    ) {
        self.set_replicas(core, assignment);
        self.advance(core, effects);
        self.propose_isr(core, effects);
    }

    pub(crate) fn admit(&self, core: &Core, acks: Acks) -> Result<(), ErrorCode> {
        let needs_minimum = match acks {
            Acks::All => true,
            Acks::Leader => self.misses_stopped_replica,
            Acks::None => false,
        };
        if needs_minimum && self.isr_size() < self.min_insync(core) {
            return Err(ErrorCode::NotEnoughReplicas);
        }
        if acks != Acks::None && self.parked.len() >= PARKED_PRODUCES_MAX {
            return Err(ErrorCode::Overloaded);
        }
        Ok(())
    }

    pub(crate) fn step(&mut self, core: &mut Core, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Produced(produced) => self.produced(core, produced, effects),
            Event::Repeated(produced) => self.repeated(core, produced, effects),
            Event::Flushed { end_offset } => {
                core.flushed(end_offset);
                self.advance(core, effects);
            }
            Event::FollowerFetched(fetch) => self.follower_fetched(core, &fetch, effects),
            Event::FollowerLost { follower } => {
                let same = |known: &&mut Progress| known.broker.replica_id() == follower;
                if let Some(known) = self.followers.iter_mut().find(same) {
                    known.disconnected();
                    self.advance(core, effects);
                }
            }
            Event::IsrAnswered { partition_epoch, answer } => {
                self.isr_answered(core, partition_epoch, answer);
                self.advance(core, effects);
            }
            Event::HandOver { successor, deadline_ms } => {
                self.hand_over(core, Some(successor), deadline_ms);
            }
            Event::Leave { deadline_ms } => {
                self.handover = None;
                self.hand_over(core, None, deadline_ms);
            }
            Event::RecallFetches => self.end_fetches(Progress::end_fetch, effects),
            Event::FullBrokers(_) => self.advance(core, effects),
            Event::LogStartMoved { offset } => {
                core.log_start_moved(offset);
                self.share_offsets(core, effects);
            }
            Event::Tick => {
                self.advance(core, effects);
                // These followers have not reported the new log start.
                self.end_fetches(|follower| follower.expire_fetch(core.now_ms), effects);
            }
            // Late responses of the leader that this replica followed before.
            Event::Fetched(_) | Event::LeaderConnected { .. } => {}
            outcome @ (Event::Appended { .. } | Event::Truncated { .. } | Event::EffectRefused) => {
                panic!("{outcome:?} was not requested");
            }
            Event::Assigned { .. } | Event::StorageFailed | Event::Stop { .. } => {
                unreachable!("roles are changed elsewhere")
            }
        }
        self.expire(core, effects);
        self.propose_isr(core, effects);
    }

    /// Answers every waiting request with `reason`. The records stay in the log.
    pub(crate) fn resign(&mut self, reason: ErrorCode, effects: &mut Vec<Effect>) {
        self.parked.drain(|request| effects.push(reply_error(request.token, reason)));
    }

    pub(crate) fn parked_count(&self) -> usize {
        self.parked.len()
    }

    /// Whether the high watermark is at least as high as readers may have seen it under an earlier
    /// leader.
    pub(crate) fn is_watermark_known(&self, core: &Core) -> bool {
        core.high_watermark >= self.start_offset
    }

    /// See [`crate::Replica::is_caught_up`].
    pub(crate) fn is_caught_up(&self, core: &Core, fetch: &FollowerFetch) -> bool {
        let position = &fetch.position;
        let stored =
            stored_offset(core.config.durability, position.fetch_offset, position.flushed_offset);
        self.find_follower(fetch).is_ok()
            && compare(core, fetch).is_ok()
            && stored >= core.high_watermark.max(self.start_offset)
    }

    /// See [`crate::Replica::removals_max`].
    pub(crate) fn removals_max(&self) -> Offset {
        self.followers.iter().filter_map(Progress::reported_end).min().unwrap_or(Offset::MAX)
    }

    /// See [`crate::Replica::replicated_log_start`].
    pub(crate) fn replicated_log_start(&self, core: &Core) -> Offset {
        let starts = self.followers.iter().filter_map(Progress::electable_log_start);
        starts.fold(core.log.log_start_offset, Offset::min)
    }

    pub(crate) fn next_deadline_ms(&self, core: &Core) -> Option<u64> {
        let parked = self.parked.next_deadline_ms();
        if self.followers.is_empty() {
            return parked;
        }
        let waits = self.followers.iter().filter(|follower| !follower.is_in_sync());
        let waits = waits.filter_map(|follower| {
            let (durability, end) = (core.config.durability, core.log.log_end_offset);
            follower.falls_behind_at_ms(durability, end, nearly_ms(core))
        });
        // Followers that have fallen behind already do not hold back the watermark.
        let waits = waits.filter(|at_ms| *at_ms > core.now_ms).min();
        let fetches = self.followers.iter().filter_map(Progress::fetch_expires_ms).min();
        let handover = self.handover.map(|handover| handover.next_deadline_ms(core.now_ms));
        [parked, waits, fetches, handover, self.next_isr_ms(core)].into_iter().flatten().min()
    }

    fn produced(&mut self, core: &mut Core, produced: Produced, effects: &mut Vec<Effect>) {
        let Produced { base_offset, end_offset, .. } = produced;
        let before = core.log.log_end_offset;
        assert!(base_offset < end_offset, "an empty append at {base_offset}");
        assert!(base_offset == before, "appended at {base_offset}, the log ended at {before}");
        core.log.log_end_offset = end_offset;
        let durability = core.config.durability;
        for follower in &mut self.followers {
            follower.leader_appended(durability, before, end_offset, core.now_ms);
        }
        self.await_acks(core, produced, effects);
        self.serve_ahead(core, effects);
        self.serve(core, effects);
        self.advance(core, effects);
    }

    /// The records are in the log, but may not be replicated or flushed as far as the request asks:
    /// it waits like the first request.
    fn repeated(&mut self, core: &mut Core, produced: Produced, effects: &mut Vec<Effect>) {
        let (end_offset, log_end) = (produced.end_offset, core.log.log_end_offset);
        assert!(end_offset <= log_end, "repeats up to {end_offset}, the log ended at {log_end}");
        self.await_acks(core, produced, effects);
        self.advance(core, effects);
    }

    /// Answers the request if the append is enough for it, and parks it otherwise.
    fn await_acks(&mut self, core: &Core, produced: Produced, effects: &mut Vec<Effect>) {
        let Produced { token, acks, base_offset, end_offset, deadline_ms, .. } = produced;
        let acks =
            if acks == Acks::Leader && self.may_be_replaced(core) { Acks::All } else { acks };
        let wait = wait_for(acks, produced.durability);
        if core.log.flushed_offset < end_offset
            && (core.config.durability == StorageDurability::Disk
                || matches!(wait, Some(Wait::Flushed | Wait::CommittedAndFlushed)))
        {
            effects.push(Effect::RequestFlush { end_offset });
        }
        let request = Request { token, base_offset, end_offset, deadline_ms };
        match wait {
            Some(wait) => self.parked.park(wait, request),
            None if acks != Acks::None => {
                effects.push(reply_receipt(self.epoch, core, &self.followers, request));
            }
            None => {}
        }
    }

    /// Sends new batches to the followers that wait for them.
    fn serve(&mut self, core: &Core, effects: &mut Vec<Effect>) {
        let behind = |follower: &&mut Progress| follower.log_end() < core.log.log_end_offset;
        for follower in self.followers.iter_mut().filter(behind) {
            if let Some(round) = follower.take_fetch(core) {
                let to = fetch_id(follower, self.epoch, round);
                effects.push(Effect::Serve { to, offset: follower.log_end() });
            }
        }
    }

    /// Sends new batches to the distant followers that have not asked for them yet.
    fn serve_ahead(&mut self, core: &Core, effects: &mut Vec<Effect>) {
        for follower in &mut self.followers {
            if let Some(round) = follower.serve_ahead(core) {
                let to = fetch_id(follower, self.epoch, round);
                effects.push(Effect::Serve { to, offset: follower.log_end() });
            }
        }
    }

    /// Sends the high watermark and the log start to the followers that wait and do not know them.
    fn share_offsets(&mut self, core: &Core, effects: &mut Vec<Effect>) {
        let (high_watermark, log_start_offset) = (core.high_watermark, core.log.log_start_offset);
        for follower in &mut self.followers {
            if let Some(round) = follower.send_offsets(core) {
                let to = fetch_id(follower, self.epoch, round);
                effects.push(Effect::ShareWatermark { to, high_watermark, log_start_offset });
            }
        }
    }

    /// Makes the followers fetch again whose open fetch `end` ends.
    fn end_fetches(
        &mut self,
        end: impl Fn(&mut Progress) -> Option<u64>,
        effects: &mut Vec<Effect>,
    ) {
        for follower in &mut self.followers {
            if let Some(round) = end(follower) {
                let refusal = ReplicaRefusal::Error { code: ErrorCode::Timeout };
                effects.push(Effect::Refuse { to: fetch_id(follower, self.epoch, round), refusal });
            }
        }
    }

    fn follower_fetched(
        &mut self,
        core: &mut Core,
        fetch: &FollowerFetch,
        effects: &mut Vec<Effect>,
    ) {
        let FollowerFetch { follower, position, .. } = fetch;
        let to = FetchId::new(*follower, position);
        let index = match self.find_follower(fetch) {
            Ok(index) => index,
            Err(code) => {
                effects.push(Effect::Refuse { to, refusal: ReplicaRefusal::Error { code } });
                return;
            }
        };
        let durability = core.config.durability;
        let log_end = core.log.log_end_offset;
        let follower = &mut self.followers[index];
        match follower.classify(position, core.now_ms) {
            PositionKind::Ignored => return,
            PositionKind::Report => follower.accept(position),
            PositionKind::Fetch => {
                if let Err(refusal) = compare(core, fetch) {
                    effects.push(Effect::Refuse { to, refusal });
                    return;
                }
                follower.accept(position);
                follower.hold_fetch();
            }
        }
        follower.measure(durability, log_end, core.now_ms);
        self.serve(core, effects);
        self.advance(core, effects);
        // This follower has only just begun to wait, so it may have missed earlier changes.
        self.share_offsets(core, effects);
    }

    /// The index of the follower, if its position is valid for this leader epoch.
    fn find_follower(&self, fetch: &FollowerFetch) -> Result<usize, ErrorCode> {
        let FollowerFetch { follower: from, position, .. } = fetch;
        if position.leader_epoch < self.epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        let known = self.followers.iter().position(|known| known.broker.id == from.broker_id);
        // The replica or its epoch is newer than this leader's metadata (KAFKA-13837).
        let Some(index) = known.filter(|_| position.leader_epoch == self.epoch) else {
            return Err(ErrorCode::UnknownLeaderEpoch);
        };
        if self.followers[index].broker.broker_epoch != from.broker_epoch {
            return Err(ErrorCode::StaleBrokerEpoch);
        }
        if position.flushed_offset > position.fetch_offset
            || position.log_start_offset > position.fetch_offset
        {
            return Err(ErrorCode::InvalidRequest);
        }
        Ok(index)
    }

    /// Advances the high watermark as far as possible, and answers the requests that waited for it.
    fn advance(&mut self, core: &mut Core, effects: &mut Vec<Effect>) {
        let committed = self.committed_offset(core);
        if committed > core.high_watermark {
            core.high_watermark = committed;
            effects.push(Effect::SetHighWatermark { offset: committed });
            self.share_offsets(core, effects);
        }
        let is_below_min = self.maximal_isr_size() < self.min_insync(core);
        let Self { parked, followers, epoch, .. } = self;
        parked.release(core.high_watermark, core.log.flushed_offset, |wait, request| {
            effects.push(if wait.is_for_commit() && is_below_min {
                reply_error(request.token, ErrorCode::NotEnoughReplicasAfterAppend)
            } else {
                reply_receipt(*epoch, core, followers, request)
            });
        });
    }

    /// Answers the requests whose deadline has passed.
    fn expire(&mut self, core: &Core, effects: &mut Vec<Effect>) {
        let is_below_min = self.isr_size() < self.min_insync(core);
        self.parked.expire(core.now_ms, |wait, request| {
            let code = if wait.is_for_commit() && is_below_min {
                ErrorCode::NotEnoughReplicasAfterAppend
            } else {
                ErrorCode::Timeout
            };
            effects.push(reply_error(request.token, code));
        });
    }

    /// Exclusive end of what every in-sync replica, committed or proposed, holds as durably as the
    /// topic asks.
    fn committed_offset(&self, core: &Core) -> Offset {
        if self.isr_size() < self.min_insync(core) {
            return core.high_watermark;
        }
        let durability = core.config.durability;
        let held_back = self.followers.iter().filter(|follower| {
            follower.is_in_sync()
                || follower.in_sync == InSync::Proposed
                || is_nearly_there(follower, core)
        });
        held_back
            .map(|follower| follower.stored_offset(durability))
            .fold(core.stored_offset(), Offset::min)
    }
}

/// Whether the high watermark waits for this follower although it is not in sync.
fn is_nearly_there(follower: &Progress, core: &Core) -> bool {
    let (durability, end) = (core.config.durability, core.log.log_end_offset);
    follower.broker.eligible
        && follower.is_known
        && !core.is_only_other_full(follower.broker.id)
        && follower.is_caught_up(durability, end, nearly_ms(core), core.now_ms)
}

fn nearly_ms(core: &Core) -> u64 {
    core.config.replica_lag_ms.min(NEARLY_CAUGHT_UP_MS)
}

/// Checks that the follower's log is a prefix of the leader's.
fn compare(core: &Core, fetch: &FollowerFetch) -> Result<(), ReplicaRefusal> {
    let FollowerFetch { position, epoch_end, .. } = fetch;
    let (log_start_offset, log_end_offset) = (core.log.log_start_offset, core.log.log_end_offset);
    let out_of_range = ReplicaRefusal::OutOfRange { log_start_offset, log_end_offset };
    // First of all: below the log start there is no epoch history to compare with (KAFKA-12996).
    if position.fetch_offset < log_start_offset {
        return Err(out_of_range);
    }
    if let Some(last_fetched_epoch) = position.last_fetched_epoch {
        let Some(end) = *epoch_end else { return Err(out_of_range) };
        if end.epoch < last_fetched_epoch || end.end_offset < position.fetch_offset {
            let (epoch, end_offset) = (end.epoch, end.end_offset);
            return Err(ReplicaRefusal::Diverging { epoch, end_offset });
        }
        // This leader has deleted all the records that the follower has, and with them the history
        // that would show whether they were the same. The follower must start over with an empty
        // log: if it only trimmed its log, the epoch of the deleted records would remain its last
        // one, and could contradict the history of a leader that has not deleted them yet.
        let is_proven =
            last_fetched_epoch == position.leader_epoch || end.end_offset > log_start_offset;
        if !is_proven && position.log_start_offset < log_start_offset {
            return Err(out_of_range);
        }
    }
    if position.fetch_offset > log_end_offset { Err(out_of_range) } else { Ok(()) }
}

fn fetch_id(follower: &Progress, leader_epoch: LeaderEpoch, round: u64) -> FetchId {
    FetchId { follower: follower.broker.replica_id(), leader_epoch, round }
}

/// What a request waits for. `None`: the append is enough.
fn wait_for(acks: Acks, durability: Durability) -> Option<Wait> {
    match (acks, durability) {
        (Acks::None, _) | (Acks::Leader, Durability::Topic | Durability::Memory) => None,
        (Acks::Leader, Durability::Disk) => Some(Wait::Flushed),
        (Acks::All, Durability::Disk) => Some(Wait::CommittedAndFlushed),
        // The high watermark already includes the topic's durability. A request cannot ask for
        // less: records that are acknowledged with acks=all are readable.
        (Acks::All, Durability::Topic | Durability::Memory) => Some(Wait::Committed),
    }
}

fn reply_receipt(
    leader_epoch: LeaderEpoch,
    core: &Core,
    followers: &[Progress],
    request: Request,
) -> Effect {
    let Request { token, base_offset, end_offset, .. } = request;
    let durable = end_offset <= core.log.flushed_offset;
    let count = |holds: fn(&Progress, Offset) -> bool| {
        let holders = followers.iter().filter(|follower| holds(follower, end_offset)).count();
        u16::try_from(holders).expect("replicas are few")
    };
    let receipt = Receipt {
        base_offset,
        end_offset,
        leader_epoch,
        durability: if durable { Durability::Disk } else { Durability::Memory },
        replicas_memory: 1 + count(Progress::holds_in_memory),
        replicas_durable: u16::from(durable) + count(Progress::holds_on_disk),
    };
    Effect::Reply { token, outcome: Ok(receipt) }
}

pub(crate) fn reply_error(token: Token, code: ErrorCode) -> Effect {
    Effect::Reply { token, outcome: Err(code) }
}
