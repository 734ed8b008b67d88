//! The inputs, outputs and configuration of a replica. Plain values, no decisions.
//!
//! The caller carries out [`Effect`]s in order. An effect that has an outcome ([`Effect::Append`],
//! [`Effect::Truncate`], [`Effect::StartAt`]) is the last of its step, and its outcome is the
//! next event.

use tidemark_protocol::{
    BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionEpoch,
    messages::{Acks, Durability, Position, ReplicaRefusal},
};

/// Identifies a produce request while it waits. The caller chooses it and gets it back in
/// [`Effect::Reply`].
pub type Token = u64;

/// When the records of a topic count as stored: the topic setting `durability`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StorageDurability {
    /// On stable storage. Records are readable and acknowledged only once they are flushed.
    #[default]
    Disk,
    /// In the log, flushed or not. A machine that loses power may lose acknowledged records.
    Memory,
}

/// The broker that this replica is on, and the settings of the topic and the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub broker_id: BrokerId,
    pub durability: StorageDurability,
    /// Fewest in-sync replicas with which records are committed; at least 1. If the partition has
    /// fewer replicas than this, all of them must be in sync.
    pub min_insync_replicas: u16,
    /// A follower that has not caught up for this long is removed from the in-sync replicas.
    pub replica_lag_ms: u64,
}

/// The topic settings that decide when a record is committed. They may change while a replica is
/// open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    pub durability: StorageDurability,
    /// At least 1, see [`Config::min_insync_replicas`].
    pub min_insync_replicas: u16,
}

impl Config {
    pub fn settings(&self) -> Settings {
        let Self { durability, min_insync_replicas, .. } = *self;
        Settings { durability, min_insync_replicas }
    }
}

/// A broker in one run of its process. After a restart the broker has a new epoch, and nothing that
/// it reported in an earlier run is valid any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
}

/// A replica of the partition, as the metadata describes its broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaBroker {
    pub id: BrokerId,
    /// The epoch with which the broker is registered.
    pub broker_epoch: BrokerEpoch,
    /// Registered, not fenced and not shutting down: the replica may join the in-sync set.
    pub eligible: bool,
    /// It has begun a controlled shutdown, and has not started since.
    pub is_stopped: bool,
}

impl ReplicaBroker {
    pub fn replica_id(&self) -> ReplicaId {
        ReplicaId { broker_id: self.id, broker_epoch: self.broker_epoch }
    }
}

/// The state of the partition in the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// A member of `isr`.
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// In order of preference. This broker is one of them.
    pub replicas: Vec<ReplicaBroker>,
    /// The committed in-sync replicas: a subset of `replicas`.
    pub isr: Vec<BrokerId>,
    /// Eligible leader replicas (KIP-966): not in sync, but electable, because they were in sync
    /// when the in-sync set became smaller than the minimum.
    pub elr: Vec<BrokerId>,
}

/// The state of the local log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// Only committed records are ever deleted, so the high watermark is at least here.
    pub log_start_offset: Offset,
    pub log_end_offset: Offset,
    /// Exclusive end of what is on stable storage; at most `log_end_offset`.
    pub flushed_offset: Offset,
    /// The newest epoch in the log's history.
    pub last_epoch: Option<LeaderEpoch>,
    /// The first record that is known to be damaged, if there is one.
    pub damaged_from: Option<Offset>,
}

/// Where a leader epoch ends in a log: the newest epoch that is not above the requested one, and
/// the offset after its last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    pub epoch: LeaderEpoch,
    pub end_offset: Offset,
}

/// An input to the replica. The time is passed beside it, see [`crate::Replica::step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The metadata changed. It decides the replica's role and the rule by which records are
    /// committed. Versions may be skipped and one may come twice, but an older one never follows a
    /// newer one.
    ///
    /// `settings` and `assignment` must be from the same version: the minimum of one version with
    /// the in-sync set of another would commit records that electable replicas lack.
    Assigned { assignment: Assignment, settings: Settings, log: LogState },
    /// Leader: the log appended the batches of a produce request. Sent in offset order, after
    /// [`crate::Replica::admit`].
    Produced(Produced),
    /// Leader: a produce request repeats batches that are already in the log. It is answered as the
    /// first request would have been. Sent after [`crate::Replica::admit`].
    Repeated(Produced),
    /// Everything below `end_offset` is on stable storage.
    Flushed { end_offset: Offset },
    /// Leader: a follower sent its position. A replica that does not lead refuses it.
    FollowerFetched(FollowerFetch),
    /// Leader: the follower's stream is closed.
    FollowerLost { follower: ReplicaId },
    /// Leader: the controller's response to the [`IsrChange`] that was based on this epoch. After
    /// `Ok` the leader waits for the metadata, which shows that the change was carried out.
    IsrAnswered { partition_epoch: PartitionEpoch, answer: Result<(), ErrorCode> },
    /// Leader: pass the leadership to this in-sync replica, unless that takes until the deadline. The caller
    /// holds back produce requests meanwhile; see [`HandoverState`].
    HandOver { successor: BrokerId, deadline_ms: u64 },
    /// The broker is about to stop. A leader hands over to any in-sync replica. From now on, this replica
    /// acknowledges only committed records, also if it leads again.
    Leave { deadline_ms: u64 },
    /// Leader: make the followers that wait send their positions again.
    RecallFetches,
    /// These brokers, which may include this one, cannot append to the partition. Each event replaces the last.
    FullBrokers(Vec<BrokerId>),
    /// Follower: the leader's response to a position.
    Fetched(Fetched),
    /// Follower: the outcome of [`Effect::Append`].
    Appended { end_offset: Offset, last_epoch: LeaderEpoch },
    /// Follower: the outcome of [`Effect::Truncate`] and [`Effect::StartAt`].
    Truncated { log: LogState },
    /// Follower: an append or a truncation was not carried out (a bad batch, a full disk), and the
    /// log is unchanged. If the log itself failed, [`Event::StorageFailed`] is sent instead.
    EffectRefused,
    /// The log start was raised: by retention, by a user's request or for [`Effect::SetLogStart`].
    LogStartMoved { offset: Offset },
    /// Follower: a new stream to this broker is open.
    LeaderConnected { leader: BrokerId },
    /// Time passed. Every event expires deadlines; this one does nothing else.
    Tick,
    /// The log failed and takes no more writes. Final: only a restart recovers it.
    StorageFailed,
    /// The replica is closed: it was deleted, or the broker is shutting down. Final. Every waiting
    /// request is answered with `reason`.
    Stop { reason: ErrorCode },
}

/// A successful append, and the produce request that it came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Produced {
    pub token: Token,
    /// With [`Acks::None`] there is no reply.
    pub acks: Acks,
    /// The durability that the request asks for. With [`Acks::All`], [`Durability::Topic`] means
    /// the setting of the topic. With [`Acks::Leader`] a copy in memory is enough, unless this is
    /// [`Durability::Disk`].
    pub durability: Durability,
    /// When to stop waiting, in milliseconds on the clock of [`crate::Replica::step`].
    pub deadline_ms: u64,
    /// The first appended offset: the log end offset before the append.
    pub base_offset: Offset,
    /// The log end offset after the append.
    pub end_offset: Offset,
}

/// A follower's position, and where its last epoch ends in the leader's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerFetch {
    /// The identity that the follower gave when it opened its stream.
    pub follower: ReplicaId,
    pub position: Position,
    /// Where the position's `last_fetched_epoch` ends in the leader's log. `None`: the position has
    /// no such epoch, or the history does not reach it.
    pub epoch_end: Option<EpochEnd>,
}

/// A leader's response to one of this replica's positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetched {
    pub leader_epoch: LeaderEpoch,
    pub round: u64,
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
    /// The leader's batches may lack tombstones below this offset.
    pub removals_end: Offset,
    pub answer: Answer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// At least one batch. The caller holds the batches until [`Effect::Append`] asks for them.
    Batches,
    /// No new batches, only the high watermark and the log start. The fetch stays open.
    Watermark,
    /// The logs differ. `leader` says where an epoch ends in the leader's log, `own` where the same
    /// epoch ends in ours; `None` if our history does not reach it.
    Diverging {
        leader: EpochEnd,
        own: Option<EpochEnd>,
    },
    /// Our position is outside the leader's log.
    OutOfRange {
        log_start_offset: Offset,
        log_end_offset: Offset,
    },
    Error {
        code: ErrorCode,
    },
}

/// Identifies the position that a response belongs to. A response to another run, epoch or round of
/// the follower must never be taken for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchId {
    pub follower: ReplicaId,
    pub leader_epoch: LeaderEpoch,
    pub round: u64,
}

impl FetchId {
    pub fn new(follower: ReplicaId, position: &Position) -> Self {
        Self { follower, leader_epoch: position.leader_epoch, round: position.round }
    }
}

/// A proposed change of the in-sync replicas: a compare-and-swap on the partition epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrChange {
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the change is based on.
    pub partition_epoch: PartitionEpoch,
    /// The whole new set, the leader first.
    pub isr: Vec<ReplicaId>,
    /// The member of `isr` that is to lead instead.
    pub successor: Option<BrokerId>,
}

/// How far a planned change of leader is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverState {
    None,
    /// The followers catch up, and then the controller decides. Produce requests must wait.
    Draining,
    /// The deadline has passed, and writes continue. The controller may still elect the successor.
    Undecided,
}

/// An action that the caller must carry out, in the order given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Readers may see everything below `offset`. The offset only goes back on a follower that is
    /// about to truncate.
    SetHighWatermark { offset: Offset },
    /// Answer a produce request. There is exactly one reply for each [`Event::Produced`] and
    /// [`Event::Repeated`] whose acks are not none.
    Reply { token: Token, outcome: ProduceOutcome },
    /// Flush everything below `end_offset`. Requests are cumulative: one flush up to the highest
    /// offset satisfies all of them, and [`Event::Flushed`] reports it.
    RequestFlush { end_offset: Offset },
    /// Leader: add this epoch to the log's epoch history before anything else is appended.
    AssignEpoch { epoch: LeaderEpoch, start_offset: Offset },
    /// Leader: send the change to the controller. The same change may be sent more than once.
    AlterIsr(IsrChange),
    /// Leader: send the batches from `offset` on, with the high watermark from before they are
    /// read.
    Serve { to: FetchId, offset: Offset },
    /// Leader: the follower has every record; send it only the new high watermark and log start.
    ShareWatermark { to: FetchId, high_watermark: Offset, log_start_offset: Offset },
    /// Leader: refuse this position.
    Refuse { to: FetchId, refusal: ReplicaRefusal },
    /// Follower: send this position to the leader.
    Fetch { leader: BrokerId, position: Position },
    /// Follower: append the batches that came with this event, if they continue the log, are
    /// intact, and have epochs from the log's last one to `leader_epoch`. Before that, record in
    /// the log that tombstones below `removals_end` may be missing; 0 if none are.
    Append { leader_epoch: LeaderEpoch, removals_end: Offset },
    /// Follower: remove everything from `offset` on, and every leader epoch that starts there or
    /// later.
    Truncate { offset: Offset },
    /// Follower: delete everything and continue with an empty log at `offset`.
    StartAt { offset: Offset },
    /// Follower: the leader has deleted everything below `offset`; do the same and report it with
    /// [`Event::LogStartMoved`].
    SetLogStart { offset: Offset },
}

/// The result of a produce request. An error never means that the records are gone: they are in the
/// log and may still be committed.
pub type ProduceOutcome = Result<Receipt, ErrorCode>;

/// Where the records were when the reply was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    pub base_offset: Offset,
    pub end_offset: Offset,
    /// The epoch in which the records were appended.
    pub leader_epoch: LeaderEpoch,
    /// [`Durability::Disk`] or [`Durability::Memory`], never [`Durability::Topic`].
    pub durability: Durability,
    /// Replicas known to hold the records in memory, the leader included.
    pub replicas_memory: u16,
    /// Replicas known to hold the records on stable storage, the leader included.
    pub replicas_durable: u16,
}

/// What a leader knows of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerStatus {
    pub id: BrokerId,
    /// Whether it has reported in this leader epoch; until then the offsets are 0.
    pub is_known: bool,
    pub is_in_sync: bool,
    /// In the set that was proposed last, but not in sync yet.
    pub is_proposed: bool,
    pub log_end_offset: Offset,
    pub flushed_offset: Offset,
    /// When it is last known to have had the whole log, on the clock of [`crate::Replica::step`].
    /// `None`: never in this leader epoch. A follower whose offset equals the leader's has it now,
    /// even if this is older.
    pub caught_up_ms: Option<u64>,
}

/// The point from which a follower's lag is measured. It is for monitoring, and decides nothing.
///
/// A leader knows nothing from before its epoch, so the lag of a follower that was already behind
/// or down then is a lower bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LagOrigin {
    /// The follower's last reported log end, or else the leader's when it began to track the
    /// follower.
    pub offset: Offset,
    /// When the follower last had the whole log, or else when the leader began to track it.
    pub at_ms: u64,
}
