//! The oracles' model of the cluster: every replica's content as it was appended, everything ever
//! committed, and the agreed metadata. Each step adds its changes; the sibling modules check the
//! properties.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    ops::Range,
};

use bytes::Bytes;
use tidemark_broker::simulation::ReplicaSnapshot;
use tidemark_protocol::{BrokerId, LeaderEpoch, NodeId, Offset, TopicPartition};
use tidemark_replication::FollowerStatus;

use super::{
    Claims, CommittedOffsets, Generations, GroupDeliveries, Verdict,
    appends::Appends,
    bounds, candidate_completeness, commit_immutable,
    deletions::{self, Trims},
    epochs, leader_completeness, log_matching,
    marks::Held,
    metadata::Metadata,
    min_isr_gate,
    no_loss::Acknowledged,
    quorum_superset,
    raft::Raft,
    recovery, require,
    scan::Scan,
    single_leader,
    unclean_exclusion::Loss,
    watermark,
};
use crate::sim::figures::Figures;

/// A replica of a partition.
pub type ReplicaKey = (NodeId, TopicPartition);

/// The fingerprint of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    pub epoch: LeaderEpoch,
    /// Hash of the batch's content and of the record's position in it.
    pub hash: u64,
}

/// The state of a replica after a step.
#[derive(Clone, Debug)]
pub struct Observed {
    pub partition: TopicPartition,
    pub log_start_offset: Offset,
    pub log_end_offset: Offset,
    pub flushed_offset: Offset,
    /// End of the range in which compaction has dropped tombstones.
    pub removals_end: Offset,
    pub high_watermark: Offset,
    /// The high watermark that readers see.
    pub shown_watermark: Offset,
    pub led: Option<Led>,
    pub followed: Option<(BrokerId, LeaderEpoch)>,
}

/// The state of a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Led {
    pub epoch: LeaderEpoch,
    pub isr: Vec<BrokerId>,
    /// The ISR, including the replicas that the leader has proposed to add.
    pub maximal_isr: Vec<BrokerId>,
    pub min_insync_replicas: usize,
    pub is_watermark_known: bool,
}

impl fmt::Display for Observed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partition, log_start_offset: start, log_end_offset: end, .. } = self;
        let topic = &partition.topic_id.to_string()[..8];
        write!(out, "{topic}/{} {start}..{end}", partition.partition)?;
        write!(out, " flushed {} watermark {}", self.flushed_offset, self.high_watermark)?;
        match (&self.led, self.followed) {
            (Some(led), _) => write!(
                out,
                " leads {} isr {:?} maximal {:?} min {}",
                led.epoch, led.isr, led.maximal_isr, led.min_insync_replicas
            ),
            (None, Some((leader, epoch))) => write!(out, " follows {leader} in {epoch}"),
            (None, None) => Ok(()),
        }
    }
}

impl Observed {
    /// A replica that this leader has proposed for the ISR.
    pub fn joiner(&self) -> Option<BrokerId> {
        let led = self.led.as_ref()?;
        led.maximal_isr.iter().find(|id| !led.isr.contains(id)).copied()
    }

    /// Builds the observation from a broker's snapshot of a replica.
    pub fn of(node: NodeId, replica: &ReplicaSnapshot, followers: &[FollowerStatus]) -> Self {
        let members = |is_in: fn(&FollowerStatus) -> bool| {
            let others = followers.iter().filter(|follower| is_in(follower)).map(|it| it.id);
            std::iter::once(node).chain(others).collect::<Vec<_>>()
        };
        let led = replica.led.map(|epoch| Led {
            epoch,
            isr: members(|follower| follower.is_in_sync),
            maximal_isr: members(|follower| follower.is_in_sync || follower.is_proposed),
            min_insync_replicas: usize::from(replica.min_insync_replicas).min(followers.len() + 1),
            is_watermark_known: replica.is_watermark_known,
        });
        Self {
            partition: replica.partition,
            log_start_offset: replica.log_start_offset,
            log_end_offset: replica.log_end_offset,
            flushed_offset: replica.flushed_offset,
            removals_end: replica.removals_end,
            high_watermark: replica.high_watermark,
            shown_watermark: replica.shown_watermark,
            led,
            followed: replica.followed,
        }
    }
}

/// The model's copy of a replica.
#[derive(Clone, Debug, Default)]
pub struct ReplicaState {
    /// The incarnation of the node in which the replica was last observed.
    pub incarnation: u64,
    pub is_running: bool,
    pub start: Offset,
    /// The fingerprint of each record, or `None` where the record is damaged.
    pub marks: VecDeque<Option<Mark>>,
    pub flushed: Offset,
    pub removals_end: Offset,
    pub high_watermark: Offset,
    pub led: Option<Led>,
    /// The replica matches the committed records up to this offset.
    pub agrees_to: Offset,
    /// The number of marks that were found missing. If it is 0, none is missing.
    pub damaged: usize,
    /// Set from the time that the node is removed from the partition's replicas until the replica
    /// is in sync again. The broker deletes the log when it learns of the removal, even if it is a
    /// replica again by then, and may be killed halfway.
    pub may_be_gone: bool,
    /// The target of a truncation that was interrupted by the end of the process. The next process
    /// completes it.
    pub cut: Option<Offset>,
}

impl ReplicaState {
    pub fn end(&self) -> Offset {
        self.start + self.marks.len() as u64
    }

    pub fn mark(&self, offset: Offset) -> Option<Mark> {
        let at = offset.checked_sub(self.start)?;
        self.marks.get(usize::try_from(at).ok()?).copied().flatten()
    }

    fn is_damaged(&self, offset: Offset) -> bool {
        let at = offset.checked_sub(self.start).and_then(|at| usize::try_from(at).ok());
        at.is_some_and(|at| self.marks.get(at) == Some(&None))
    }

    fn truncate(&mut self, end: Offset) {
        let keep = end.saturating_sub(self.start);
        self.marks.truncate(usize::try_from(keep).expect("the log fits in memory"));
        self.agrees_to = self.agrees_to.min(end);
    }

    fn begin_at(&mut self, start: Offset) {
        let gone = start.saturating_sub(self.start);
        let gone = usize::try_from(gone).expect("the log fits in memory").min(self.marks.len());
        self.marks.drain(..gone);
        self.start = start;
        self.agrees_to = self.agrees_to.max(start);
    }
}

/// The committed records of one partition.
#[derive(Clone, Debug, Default)]
pub struct CommittedLog {
    /// The fingerprint of each record, or `None` if no replica could read it when it was
    /// committed. Only a partition that may have lost data has such records.
    marks: Vec<Option<Mark>>,
}

impl CommittedLog {
    /// The highest high watermark that any leader has reached.
    pub fn end(&self) -> Offset {
        self.marks.len() as u64
    }

    pub fn mark(&self, offset: Offset) -> Option<Mark> {
        self.marks.get(usize::try_from(offset).ok()?).copied().flatten()
    }

    pub(super) fn push(&mut self, mark: Option<Mark>) {
        self.marks.push(mark);
    }
}

/// Everything that the oracles know about the cluster.
#[derive(Debug, Default)]
pub struct Model {
    pub replicas: BTreeMap<ReplicaKey, ReplicaState>,
    pub committed_logs: BTreeMap<TopicPartition, CommittedLog>,
    pub metadata: Metadata,
    pub raft: Raft,
    pub loss: Loss,
    pub levels: super::levels::Levels,
    pub acknowledged: Acknowledged,
    /// The leader epochs in which each replica has followed.
    pub(super) followed: BTreeSet<(ReplicaKey, LeaderEpoch)>,
    pub(super) leaders: single_leader::Leaders,
    pub(super) observers: epochs::Observers,
    /// Partitions that may lose data, because they have `durability=memory` and have lost more
    /// replicas than that tolerates.
    pub lossy: BTreeSet<TopicPartition>,
    /// Partitions whose last complete replica lost its disk.
    pub lost: BTreeSet<TopicPartition>,
    /// Partitions with a replica whose disk was replaced.
    pub wiped: BTreeSet<TopicPartition>,
    /// Nodes whose disk was replaced without the controller knowing it yet.
    pub replaced: BTreeSet<NodeId>,
    /// Nodes with a failed flush since their process started.
    pub unsynced: BTreeSet<NodeId>,
    /// The offsets that were unflushed at a failed flush, or at the loss of a checkpoint. If they are
    /// quarantined, they stay so in the next process.
    unflushed: BTreeMap<ReplicaKey, Range<Offset>>,
    /// Replicas with damaged data on disk.
    pub damaged: BTreeSet<ReplicaKey>,
    /// The offsets at which a damaged replica does not count as a copy, whether or not its broker
    /// has detected the damage.
    pub(super) corrupt_ranges: BTreeMap<ReplicaKey, Range<Offset>>,
    /// Whether the run's faults always leave an intact copy of every record, so that damage never
    /// justifies a loss.
    pub(super) keeps_a_copy: bool,
    /// Partitions for which the operator has requested an unclean election.
    pub unclean: BTreeSet<TopicPartition>,
    pub trims: Trims,
    pub(super) unreported: super::health::Unreported,
    pub appends: Appends,
    /// The committed records, decoded.
    pub scan: Scan,
    /// How far any replica of a partition has been compacted, or is about to be. Below that offset
    /// a log may differ from what was appended (S24 says what it must contain), and other replicas
    /// may have received the compacted records.
    pub compacted: BTreeMap<TopicPartition, Offset>,
    /// Replicas with a new log start offset, which is checked after the committed records have been
    /// scanned.
    pub begun: Vec<(ReplicaKey, Offset)>,
    pub claims: Claims,
    pub generations: Generations,
    pub deliveries: GroupDeliveries,
    pub offsets: CommittedOffsets,
}

impl Model {
    pub fn new(keeps_a_copy: bool) -> Self {
        Self { keeps_a_copy, ..Self::default() }
    }

    /// Records a replica after a step. `read` returns the batches between two offsets.
    pub fn observe(
        &mut self,
        node: NodeId,
        incarnation: u64,
        seen: &Observed,
        read: impl FnOnce(Offset, Offset) -> Bytes,
        figures: &mut Figures,
    ) -> Verdict {
        let partition = seen.partition;
        let key = (node, partition);
        figures.check("states of replicas");
        bounds::check(node, seen)?;
        self.followed.extend(seen.followed.map(|(_, epoch)| (key, epoch)));
        self.agree(key);
        let replica = self.replicas.entry(key).or_default();
        if seen.log_start_offset > replica.start {
            self.begun.push((key, seen.log_start_offset));
        }
        let reopened = replica.incarnation != incarnation || !replica.is_running;
        if reopened {
            // After a restart the whole log is read again, to check its recovery (S26).
            let readable = read(seen.log_start_offset, seen.log_end_offset);
            self.opened(key, incarnation, seen, readable, figures)?;
        } else {
            self.observe_open_log(key, seen, read, figures)?;
        }
        let replica = self.replicas.get_mut(&key).expect("it was inserted or found above");
        let led_before = std::mem::replace(&mut replica.led, seen.led.clone());
        let watermark_before = std::mem::replace(&mut replica.high_watermark, seen.high_watermark);
        replica.flushed = seen.flushed_offset;
        replica.removals_end = seen.removals_end;
        if !reopened {
            watermark::check(key, &led_before, watermark_before, seen)?;
            min_isr_gate::check(key, &led_before, watermark_before, seen)?;
        }
        self.after(key, led_before.as_ref(), seen, figures)
    }

    /// Handles a log that a new process opened.
    fn opened(
        &mut self,
        key: ReplicaKey,
        incarnation: u64,
        seen: &Observed,
        readable: Bytes,
        figures: &mut Figures,
    ) -> Verdict {
        let (node, partition) = key;
        let start = seen.log_start_offset;
        self.appends.record(partition, readable.clone(), self.committed_end(partition));
        let mut held = Held::read(readable, (start, seen.log_end_offset));
        self.trust(key, start, &mut held);
        let replica = &self.replicas[&key];
        if self.is_required(key) {
            recovery::check(&self.leaders, key, replica, seen, &held.marks)?;
            let is_whole = recovery::is_whole(replica, seen, self.committed_end(partition));
            require(is_whole || self.damaged.contains(&key), "S26", || {
                format!("node {node} had {partition} flushed to {}: {seen}", replica.flushed)
            })?;
            if replica.cut.is_some() && seen.log_end_offset < replica.end() {
                log_matching::check_truncation(self, key, seen)?;
            }
        }
        self.check_readable(key, start, &held)?;
        let marks = held.marks;
        let damaged = marks.iter().filter(|mark| mark.is_none()).count();
        if damaged > 0 {
            figures.happened("damaged replicas found");
        }
        let may_be_gone = self.replicas[&key].may_be_gone;
        let opened = ReplicaState {
            incarnation,
            is_running: true,
            start,
            marks,
            damaged,
            ..ReplicaState::default()
        };
        self.replicas.insert(key, ReplicaState { agrees_to: start, may_be_gone, ..opened });
        Ok(())
    }

    /// Handles a log that stayed open. It may have been truncated, reset to a new start, appended
    /// to and trimmed, in this order.
    fn observe_open_log(
        &mut self,
        key: ReplicaKey,
        seen: &Observed,
        read: impl FnOnce(Offset, Offset) -> Bytes,
        figures: &mut Figures,
    ) -> Verdict {
        let replica = &self.replicas[&key];
        if seen.log_end_offset < replica.end() {
            figures.happened("truncations");
            if log_matching::misses_removals(self, key) {
                figures.happened("started over behind removals");
            }
            if replica.damaged > 0 || self.damaged.contains(&key) {
                figures.happened("truncations of damaged replicas");
            }
            log_matching::check_truncation(self, key, seen)?;
        }
        let replica = self.replicas.get_mut(&key).expect("it was inserted or found above");
        if seen.log_end_offset < replica.end() {
            replica.truncate(seen.log_end_offset);
        }
        if seen.log_start_offset > replica.end() {
            figures.happened("started over");
            replica.marks.clear();
            replica.start = seen.log_start_offset;
            replica.agrees_to = seen.log_start_offset;
        }
        let from = replica.end();
        if seen.log_end_offset > from {
            let end = seen.log_end_offset;
            let appended = read(from, end);
            self.appends.record(key.1, appended.clone(), self.committed_end(key.1));
            let mut held = Held::read(appended, (from, end));
            self.trust(key, from, &mut held);
            let replica = &self.replicas[&key];
            epochs::check_appended(key, replica, &held.marks)?;
            single_leader::check(&mut self.leaders, key, seen, from, &held.marks)?;
            self.check_readable(key, from, &held)?;
            let marks = held.marks;
            let replica = self.replicas.get_mut(&key).expect("it was inserted or found above");
            replica.damaged += marks.iter().filter(|mark| mark.is_none()).count();
            replica.marks.extend(marks);
        }
        if seen.led.is_some() && seen.log_start_offset > self.committed_end(key.1) {
            // Retention has deleted records in the step in which they were committed.
            commit_immutable::advance(self, key, seen)?;
        }
        let replica = self.replicas.get_mut(&key).expect("it was inserted or found above");
        replica.begin_at(seen.log_start_offset);
        Ok(())
    }

    /// Replaces records that compaction may have removed or merged with the committed ones. It uses
    /// the replica's earlier records instead if committed records may have been lost.
    pub(super) fn trust(&self, key: ReplicaKey, from: Offset, held: &mut Held) {
        let Some(committed_log) = self.committed_logs.get(&key.1) else { return };
        let Some(&until) = self.compacted.get(&key.1) else { return };
        let earlier = |offset| self.replicas.get(&key)?.mark(offset);
        let committed = 0..until.min(committed_log.end());
        held.trust(from, committed.map(|offset| committed_log.mark(offset)));
        if self.may_have_lost_data(key.1) {
            held.trust(from, (0..until).map(earlier));
        }
    }

    /// Whether a node is required to have this replica. It is not required to have logs that were
    /// deleted, although a process that starts with older metadata still looks for them.
    pub(super) fn is_required(&self, key: ReplicaKey) -> bool {
        let (node, partition) = key;
        let assigned = self.metadata.partition(partition);
        let is_replica = assigned.is_some_and(|it| it.replicas.contains(&node));
        let is_known = |replica: &ReplicaState| replica.incarnation > 0 && !replica.may_be_gone;
        is_replica && self.replicas.get(&key).is_some_and(is_known)
    }

    /// Clears a node's fsync failure when a new process starts, and remembers which offsets were
    /// left unflushed.
    pub fn syncs_again(&mut self, node: NodeId) {
        if self.unsynced.remove(&node) {
            self.note_unflushed(node);
        }
    }

    /// The next process cannot know that these offsets were never durable, so it may quarantine them.
    pub fn note_unflushed(&mut self, node: NodeId) {
        let own = self.replicas.iter().filter(|(key, _)| key.0 == node);
        let unflushed = own.map(|(key, replica)| (*key, replica.flushed..replica.end()));
        // What an earlier process has left stays, if this one has flushed all its records.
        self.unflushed.extend(unflushed.filter(|(_, offsets)| !offsets.is_empty()));
    }

    /// Checks that a log's unreadable records are justified, either by a damaged disk or by
    /// [records that were never durable](Self::note_unflushed).
    fn check_readable(&self, key: ReplicaKey, from: Offset, held: &Held) -> Verdict {
        let Some(fault) = &held.fault else { return Ok(()) };
        let (node, partition) = key;
        let durable = self.replicas.get(&key).map_or(0, |replica| replica.flushed);
        let hole = from + held.readable();
        let is_unflushed = (self.unsynced.contains(&node) && hole >= durable)
            || self.unflushed.get(&key).is_some_and(|offsets| offsets.contains(&hole));
        let is_excused = !self.is_required(key) || self.damaged.contains(&key) || is_unflushed;
        require(is_excused, "S26", || format!("node {node} cannot read {partition}: {fault}"))
    }

    /// Updates everything that depends on a replica's state.
    fn after(
        &mut self,
        key: ReplicaKey,
        led_before: Option<&Led>,
        seen: &Observed,
        figures: &mut Figures,
    ) -> Verdict {
        let (_, partition) = key;
        let truth_before = self.committed_end(partition);
        if seen.led.is_some() {
            commit_immutable::advance(self, key, seen)?;
        } else if led_before.is_some() && seen.followed.is_none() {
            // A shard may commit and close in one step.
            let last = Observed { led: led_before.cloned(), ..seen.clone() };
            commit_immutable::advance(self, key, &last)?;
        }
        self.agree(key);
        log_matching::check(self, key)?;
        if let Some(led) = &seen.led {
            if led_before.map(|led| led.epoch) != Some(led.epoch) {
                figures.happened("leaderships begun");
                leader_completeness::check(self, key)?;
            }
            deletions::check_leader(self, partition)?;
            quorum_superset::check(self, key, led)?;
            quorum_superset::check_joiners(self, key, led)?;
        }
        if self.committed_end(partition) > truth_before {
            figures.check("commits");
            candidate_completeness::check_partition(self, partition)?;
        }
        Ok(())
    }

    /// Handles a process that was killed during a step. Records below its high watermark count as
    /// committed, because other nodes may have learned of them. Records that it appended in that
    /// step are ignored.
    pub fn died(&mut self, node: NodeId, seen: &Observed) -> Verdict {
        let key = (node, seen.partition);
        self.followed.extend(seen.followed.map(|(_, epoch)| (key, epoch)));
        let Some(replica) = self.replicas.get(&key) else { return Ok(()) };
        let epoch = |led: &Option<Led>| led.as_ref().map(|led| led.epoch);
        // A leader can commit records and then resign in the same step, because its disk fails.
        let has_resigned = seen.led.is_none() && seen.followed.is_none();
        let led = if has_resigned { replica.led.clone() } else { seen.led.clone() };
        if led.is_none() || epoch(&replica.led) != epoch(&led) {
            return Ok(());
        }
        let high_watermark = seen.high_watermark.min(replica.end());
        commit_immutable::advance(self, key, &Observed { high_watermark, led, ..seen.clone() })
    }

    /// Handles the end of a process. Its logs stay as they were until the next one opens them.
    pub fn ended(&mut self, node: NodeId) {
        for (_, replica) in self.replicas.range_mut((node, first())..=(node, last())) {
            replica.is_running = false;
            replica.led = None;
        }
    }

    /// Records that a truncation to `cut` is incomplete on the disk of a node that is down.
    pub fn is_being_cut(&mut self, key: ReplicaKey, cut: Offset) {
        if let Some(replica) = self.replicas.get_mut(&key) {
            replica.cut = Some(replica.cut.map_or(cut, |before| before.min(cut)));
        }
    }

    /// Forgets a deleted log. A log under the same name is a new one.
    pub fn removed(&mut self, key: ReplicaKey) {
        self.replicas.remove(&key);
        self.damaged.remove(&key);
        self.corrupt_ranges.remove(&key);
    }

    /// The replicas on a node's disk, whether or not the node is running.
    pub fn kept_by(&self, node: NodeId) -> Vec<TopicPartition> {
        self.replicas.range((node, first())..=(node, last())).map(|((_, id), _)| *id).collect()
    }

    /// The replicas that a node's running process has opened.
    pub fn held_by(&self, node: NodeId) -> Vec<TopicPartition> {
        let held = self.replicas.range((node, first())..=(node, last()));
        held.filter(|(_, replica)| replica.is_running).map(|((_, id), _)| *id).collect()
    }

    /// Whether a partition may have lost committed records, because it suffered more faults than
    /// its durability tolerates.
    pub fn may_have_lost_data(&self, partition: TopicPartition) -> bool {
        self.lossy.contains(&partition) || self.lost.contains(&partition)
    }

    pub fn committed_end(&self, partition: TopicPartition) -> Offset {
        self.committed_logs.get(&partition).map_or(0, CommittedLog::end)
    }

    /// Compares the new part of a replica with the committed records.
    pub(super) fn agree(&mut self, key: ReplicaKey) {
        let Some(committed_log) = self.committed_logs.get(&key.1) else { return };
        let Some(replica) = self.replicas.get_mut(&key) else { return };
        let until = committed_log.end().min(replica.end());
        while replica.agrees_to < until {
            let at = replica.agrees_to;
            let is_known =
                at >= replica.start && !replica.is_damaged(at) && committed_log.mark(at).is_some();
            if is_known && replica.mark(at) != committed_log.mark(at) {
                break;
            }
            replica.agrees_to += 1;
        }
    }

    /// Whether a replica has all committed records.
    pub fn is_complete(&mut self, key: ReplicaKey) -> bool {
        self.agree(key);
        let end = self.committed_end(key.1);
        self.replicas.get(&key).is_some_and(|replica| replica.agrees_to >= end)
    }
}

fn first() -> TopicPartition {
    TopicPartition { topic_id: tidemark_protocol::TopicId([0; 16]), partition: 0 }
}

fn last() -> TopicPartition {
    TopicPartition { topic_id: tidemark_protocol::TopicId([0xff; 16]), partition: u32::MAX }
}
