//! The replica state machine: tracks the role and dispatches events to it. The replication protocol
//! itself is in the roles, [`crate::leader`] and [`crate::follower`].

use tidemark_protocol::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionEpoch,
    messages::{Acks, ReplicaRefusal},
};

use crate::{
    committed::Committed,
    core::Core,
    event::{
        Assignment, Config, Effect, Event, FetchId, FollowerFetch, FollowerStatus, HandoverState,
        LagOrigin, LogState, StorageDurability,
    },
    follower::{Fallback, Follower, Membership},
    leader::{Leader, reply_error},
    progress::Progress,
};

#[derive(Debug)]
enum Role {
    /// The partition has no leader, as far as this replica knows.
    Idle,
    Leader(Box<Leader>),
    Follower(Follower),
    /// The log failed or the replica was closed. Final. Requests are refused with this code.
    Ended(ErrorCode),
}

/// Identifies a version of the assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Assigned {
    leader: Option<BrokerId>,
    leader_epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
}

/// One replica of one partition. Owned by one thread; time and outcomes come in as arguments.
#[derive(Debug)]
pub struct Replica {
    core: Core,
    assigned: Option<Assigned>,
    role: Role,
}

impl Replica {
    /// A replica that has no role yet.
    ///
    /// # Panics
    /// If `min_insync_replicas` is 0. The controller validates the settings.
    pub fn new(config: Config) -> Self {
        Self { core: Core::new(config), assigned: None, role: Role::Idle }
    }

    /// Whether a produce request with these `acks` may append its records. To be called before the
    /// append, so that an error means that nothing was written.
    pub fn admit(&self, acks: Acks) -> Result<(), ErrorCode> {
        match &self.role {
            Role::Leader(leader) => leader.admit(&self.core, acks),
            _ => Err(self.refusal()),
        }
    }

    /// Notes that a follower is about to stop, which the controller may never learn.
    pub fn follower_stops(&mut self, follower: BrokerId) {
        if let Role::Leader(leader) = &mut self.role {
            leader.follower_stops(follower);
        }
    }

    /// Makes the followers on these brokers the last choice as successors. Call it before [`Event::Leave`].
    pub fn note_unresponsive(&mut self, brokers: &[BrokerId]) {
        if let Role::Leader(leader) = &mut self.role {
            leader.note_unresponsive(brokers);
        }
    }

    /// The number of in-sync replicas, and the fewest with which records are committed. `None` if
    /// this replica does not lead.
    pub fn in_sync(&self) -> Option<(usize, usize)> {
        match &self.role {
            Role::Leader(leader) => Some((leader.isr_size(), leader.min_insync(&self.core))),
            _ => None,
        }
    }

    /// Processes one event and adds the resulting actions to `effects`. `now_ms` is any clock that
    /// does not run backwards; deadlines are on the same clock. Never blocks, never fails.
    ///
    /// # Panics
    /// If the event contradicts earlier ones (a flush beyond the log end, an append that leaves a
    /// gap, metadata that goes back): continuing would acknowledge records that do not exist.
    pub fn step(&mut self, now_ms: u64, event: Event, effects: &mut Vec<Effect>) {
        self.core.now_ms = now_ms;
        let (epoch_before, watermark_before) = (self.leader_epoch(), self.core.high_watermark);
        // These raise a follower's high watermark to its log start, which its leader has not confirmed.
        let is_local = matches!(event, Event::Assigned { .. } | Event::Truncated { .. });
        match &event {
            Event::Leave { deadline_ms } => self.core.leave_by_ms = Some(*deadline_ms),
            Event::FullBrokers(brokers) => self.core.full_brokers.clone_from(brokers),
            _ => {}
        }
        match event {
            _ if matches!(self.role, Role::Ended(_)) => self.refuse(&event, effects),
            Event::Assigned { assignment, settings, log } => {
                let are_new = self.core.set_settings(settings);
                self.assigned(&assignment, log, are_new, effects);
                // A shutdown's handover continues in a new leader epoch.
                if let Role::Leader(leader) = &mut self.role
                    && epoch_before != Some(leader.epoch)
                    && let Some(deadline_ms) = self.core.leave_by_ms
                {
                    leader.step(&mut self.core, Event::Leave { deadline_ms }, effects);
                }
            }
            Event::StorageFailed => self.end(ErrorCode::StorageFailed, effects),
            Event::Stop { reason } => self.end(reason, effects),
            event => match &mut self.role {
                Role::Leader(leader) => leader.step(&mut self.core, event, effects),
                Role::Follower(_) | Role::Idle
                    if matches!(
                        event,
                        Event::Produced(_) | Event::Repeated(_) | Event::FollowerFetched(_)
                    ) =>
                {
                    self.refuse(&event, effects);
                }
                Role::Follower(follower) => follower.step(&mut self.core, &event, effects),
                Role::Idle => self.idle(&event),
                Role::Ended(_) => unreachable!("handled above"),
            },
        }
        if self.core.high_watermark > watermark_before && (!is_local || self.leader().is_some()) {
            self.note_committed();
        }
        self.check_invariants(epoch_before, watermark_before);
    }

    fn note_committed(&mut self) {
        if let Some(assigned) = self.assigned
            && self.core.config.durability == StorageDurability::Disk
        {
            let committed = Committed::new(self.core.high_watermark, assigned.leader_epoch);
            self.core.committed.advance(committed);
        }
    }

    /// Exclusive end of what readers may see.
    pub fn high_watermark(&self) -> Offset {
        self.core.high_watermark
    }

    /// Whether this replica leads and its high watermark is at least as high as readers may have
    /// seen it under an earlier leader. Until then it cannot answer requests for the latest offset.
    pub fn is_watermark_known(&self) -> bool {
        self.leader().is_some_and(|leader| leader.is_watermark_known(&self.core))
    }

    /// Exclusive end of what is known to be on this broker's stable storage.
    pub fn flushed_offset(&self) -> Offset {
        self.core.log.flushed_offset
    }

    pub fn log_end_offset(&self) -> Offset {
        self.core.log.log_end_offset
    }

    /// The epoch this replica leads in; `None` when it does not lead.
    pub fn leader_epoch(&self) -> Option<LeaderEpoch> {
        self.leader().map(|leader| leader.epoch)
    }

    /// Whether the log failed or the replica was closed. It then does nothing any more.
    pub fn has_ended(&self) -> bool {
        matches!(self.role, Role::Ended(_))
    }

    /// The leader that this replica follows, and the leader's epoch.
    pub fn following(&self) -> Option<(BrokerId, LeaderEpoch)> {
        match &self.role {
            Role::Follower(follower) => Some((follower.leader, follower.epoch)),
            _ => None,
        }
    }

    /// What a leader knows of its followers. Empty if this replica does not lead.
    pub fn followers(&self) -> impl Iterator<Item = FollowerStatus> {
        let followers = self.leader().map_or(&[][..], |leader| &leader.followers);
        followers.iter().map(Progress::status)
    }

    /// Like [`Self::followers`], with the origin of each one's lag.
    pub fn followers_with_lag(&self) -> impl Iterator<Item = (FollowerStatus, LagOrigin)> {
        let followers = self.leader().map_or(&[][..], |leader| &leader.followers);
        followers.iter().map(|follower| (follower.status(), follower.lag_origin()))
    }

    /// Compaction may drop tombstones below this offset. A follower that is copying this log has
    /// yet to read those after its own log end: without them it would keep records that were
    /// removed. A replica that does not lead waits for no follower, and a leader only for those
    /// that reported in this epoch: a follower that starts too far behind deletes its log and
    /// copies the leader's.
    pub fn removals_max(&self) -> Offset {
        self.leader().map_or(Offset::MAX, Leader::removals_max)
    }

    pub fn config(&self) -> &Config {
        &self.core.config
    }

    pub fn handover_state(&self) -> HandoverState {
        self.leader().map_or(HandoverState::None, Leader::handover_state)
    }

    /// Produce requests that wait.
    pub fn parked_count(&self) -> usize {
        self.leader().map_or(0, Leader::parked_count)
    }

    /// When to send [`Event::Tick`] at the latest, if there is no other event. The tick may have no
    /// effect.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        match &self.role {
            Role::Leader(leader) => leader.next_deadline_ms(&self.core),
            Role::Follower(follower) => follower.next_deadline_ms(),
            Role::Idle | Role::Ended(_) => None,
        }
    }

    fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    fn assigned(
        &mut self,
        assignment: &Assignment,
        log: LogState,
        are_settings_new: bool,
        effects: &mut Vec<Effect>,
    ) {
        self.check_assignment(assignment);
        let is_busy = matches!(&self.role, Role::Follower(follower) if follower.is_busy());
        assert!(!is_busy, "the outcome of an effect is missing: {self:?}");
        let Assignment { leader, leader_epoch, partition_epoch, .. } = *assignment;
        let is_same = self
            .assigned
            .is_some_and(|known| known.leader == leader && known.leader_epoch == leader_epoch);
        self.assigned = Some(Assigned { leader, leader_epoch, partition_epoch });
        let core = &mut self.core;
        core.set_log(log);
        assert!(core.high_watermark <= log.log_end_offset, "committed records are gone");
        // Only committed records are ever deleted.
        core.high_watermark = core.high_watermark.max(log.log_start_offset);
        if are_settings_new && is_same {
            core.request_flush_if_behind(effects);
        }
        match std::mem::replace(&mut self.role, Role::Idle) {
            Role::Leader(mut leading) if is_same => {
                leading.reassigned(core, assignment, effects);
                self.role = Role::Leader(leading);
                return;
            }
            Role::Follower(mut follower) if is_same => {
                let membership = Membership::of(core.config.broker_id, assignment);
                follower.reassigned(core, membership, effects);
                self.role = Role::Follower(follower);
                return;
            }
            same if is_same => {
                self.role = same;
                return;
            }
            Role::Leader(mut leading) => {
                // A request that was appended in an older epoch gets no receipt in this one: a
                // receipt names the epoch of the append, and whether those records survived is
                // unknown.
                leading.resign(ErrorCode::NotLeaderAfterAppend, effects);
            }
            Role::Follower(_) | Role::Idle | Role::Ended(_) => {}
        }
        effects.push(Effect::SetHighWatermark { offset: core.high_watermark });
        self.role = match leader {
            Some(id) if id == core.config.broker_id => {
                let leading = Leader::begin(core, assignment, effects);
                Role::Leader(Box::new(leading))
            }
            Some(id) => {
                let membership = Membership::of(core.config.broker_id, assignment);
                Role::Follower(Follower::begin(core, id, leader_epoch, membership, effects))
            }
            None => Role::Idle,
        };
    }

    fn check_assignment(&self, assignment: &Assignment) {
        let Assignment { leader, replicas, isr, .. } = assignment;
        let is_replica = |id: &BrokerId| replicas.iter().any(|broker| broker.id == *id);
        assert!(is_replica(&self.core.config.broker_id), "not a replica here: {assignment:?}");
        assert!(isr.iter().all(is_replica), "stray isr: {assignment:?}");
        assert!(leader.as_ref().is_none_or(is_replica), "stray leader: {assignment:?}");
        if let Some(known) = self.assigned {
            let goes_on = assignment.partition_epoch >= known.partition_epoch
                && assignment.leader_epoch >= known.leader_epoch;
            assert!(goes_on, "the metadata went back from {known:?} to {assignment:?}");
        }
    }

    /// Handles an event while there is no leader.
    fn idle(&mut self, event: &Event) {
        match *event {
            Event::Flushed { end_offset } if self.assigned.is_some() => {
                self.core.flushed(end_offset);
            }
            Event::LogStartMoved { offset } => self.core.log_start_moved(offset),
            _ => {}
        }
    }

    /// Refuses requests that only a leader can serve, and ignores every other event.
    fn refuse(&self, event: &Event, effects: &mut Vec<Effect>) {
        match event {
            // This replica stopped leading during the append: whether the records survive is
            // unknown.
            Event::Produced(produced) | Event::Repeated(produced)
                if produced.acks != Acks::None =>
            {
                effects.push(reply_error(produced.token, after_append(self.refusal())));
            }
            Event::FollowerFetched(fetch) => effects.push(Effect::Refuse {
                to: FetchId::new(fetch.follower, &fetch.position),
                refusal: ReplicaRefusal::Error { code: self.refusal() },
            }),
            _ => {}
        }
    }

    fn end(&mut self, reason: ErrorCode, effects: &mut Vec<Effect>) {
        if let Role::Leader(leader) = &mut self.role {
            leader.resign(after_append(reason), effects);
        }
        self.role = Role::Ended(reason);
    }

    fn refusal(&self) -> ErrorCode {
        match self.role {
            Role::Ended(reason) => reason,
            Role::Idle | Role::Follower(_) | Role::Leader(_) => ErrorCode::NotLeader,
        }
    }

    /// Cheap enough to stay on: a few comparisons after every event.
    fn check_invariants(&self, epoch_before: Option<LeaderEpoch>, watermark_before: Offset) {
        let Core { log, high_watermark, .. } = &self.core;
        assert!(*high_watermark <= log.log_end_offset, "watermark past the log end: {self:?}");
        assert!(log.flushed_offset <= log.log_end_offset, "flushed past the log end: {self:?}");
        let still_leads = epoch_before.is_some() && self.leader_epoch() == epoch_before;
        assert!(
            !still_leads || *high_watermark >= watermark_before,
            "watermark went back: {self:?}"
        );
    }

    /// What this replica knows to be committed. It belongs into the log's checkpoint.
    pub fn committed(&self) -> Option<Committed> {
        self.core.committed.known()
    }

    /// Restores what [`Self::committed`] returned in an earlier run, before the first event.
    pub fn restore_committed(&mut self, committed: Committed) {
        self.core.committed.restore(committed);
    }

    /// Lets this replica truncate the records that were committed before `loss_epoch`, the epoch of the
    /// partition's last unclean election. Call it before each [`Event::Assigned`] of such a partition.
    pub fn accept_loss(&mut self, loss_epoch: LeaderEpoch) {
        self.core.committed.accept_loss(loss_epoch);
    }

    /// The offset to which the leader wants this follower to truncate, if that would remove
    /// committed records.
    pub fn refused_truncation(&self) -> Option<Offset> {
        match &self.role {
            Role::Follower(follower) => follower.refused_truncation,
            _ => None,
        }
    }

    /// The lowest log start of all replicas that could be elected, this one included: a deletion
    /// below it survives a failover. `None` if this replica does not lead.
    pub fn replicated_log_start(&self) -> Option<Offset> {
        self.leader().map(|leader| leader.replicated_log_start(&self.core))
    }

    /// Whether this replica leads, and the position shows that the follower has stored enough of its
    /// log to join the ISR.
    pub fn is_caught_up(&self, fetch: &FollowerFetch) -> bool {
        self.leader().is_some_and(|leader| leader.is_caught_up(&self.core, fetch))
    }

    /// Whether this replica would refuse to truncate its log to `offset`, because that would remove
    /// committed records whose loss is not [accepted](Self::accept_loss).
    pub fn is_protected(&self, offset: Offset) -> bool {
        self.core.committed.forbids(offset, self.core.log.log_end_offset)
    }

    /// Whether this is a follower that holds back its position because of damage. Only then can a
    /// [`Fallback`] have an effect.
    pub fn awaits_repair(&self) -> bool {
        matches!(&self.role, Role::Follower(follower) if follower.awaits_repair(&self.core))
    }

    /// Whether this is a follower whose log differs from its leader's, so that it gets no batches and
    /// no log start until it has truncated.
    pub fn is_diverging(&self) -> bool {
        matches!(&self.role, Role::Follower(follower) if follower.is_diverging)
    }

    /// Like [`Self::step`], after an attempt to repair the log. `fallback` is for damage that cannot
    /// be repaired, and counts only in the leader epoch that it names.
    pub fn repair_tried(
        &mut self,
        now_ms: u64,
        damaged_from: Option<Offset>,
        fallback: Option<(LeaderEpoch, Fallback)>,
        effects: &mut Vec<Effect>,
    ) {
        (self.core.now_ms, self.core.log.damaged_from) = (now_ms, damaged_from);
        if let Role::Follower(follower) = &mut self.role {
            let fallback = fallback.filter(|(epoch, _)| *epoch == follower.epoch);
            follower.repair_tried(&mut self.core, fallback.map(|(_, it)| it), effects);
        }
    }

    pub fn log_start_offset(&self) -> Offset {
        self.core.log.log_start_offset
    }
}

/// The error for a request whose records are in the log when this replica stops leading for
/// `reason`. It must not claim that nothing was appended.
fn after_append(reason: ErrorCode) -> ErrorCode {
    match reason {
        ErrorCode::NotLeader | ErrorCode::NotReady => ErrorCode::NotLeaderAfterAppend,
        // After a disk failure nothing more is known, and a deleted topic has nothing to commit.
        other => other,
    }
}
