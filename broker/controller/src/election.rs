//! Elections that compare logs, for partitions whose ISR has no member that can lead. See
//! `docs/design/elections.md`.
//!
//! The metadata only says which replicas once had every committed record. Any one of them may have
//! lost some since, without knowing it. So a node asks the replicas for the state of their logs,
//! [`Comparison`] chooses among them, and the controller commits that choice as [`ElectCompared`] if
//! the partition has not changed meanwhile.

use std::{cmp::Reverse, sync::Arc};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerEpoch, BrokerId, ErrorCode, Failure, LeaderEpoch, Offset, PartitionEpoch, TopicPartition,
    messages::ReplicaLog,
};

use crate::{
    image::{Broker, Image, Partition},
    settings::{TopicConfig, TopicDurability},
};

/// A replica's broker with its log, or the reason why that is unknown. The error `UnsupportedApi`
/// stands for a broker of an earlier release.
pub type LogReport = (BrokerId, Result<ReplicaLog, Failure>);

/// Commits the outcome of comparisons. An election whose partition or broker has changed since is
/// skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ElectCompared {
    pub elections: Vec<Choice>,
}

impl ElectCompared {
    pub const fn new(elections: Vec<Choice>) -> Self {
        Self { elections }
    }
}

/// The replica that a comparison has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Choice {
    pub partition: TopicPartition,
    /// The partition epoch that the comparison was based on.
    pub partition_epoch: PartitionEpoch,
    pub leader: BrokerId,
    /// The run of the broker whose log was compared.
    pub broker_epoch: BrokerEpoch,
    /// The leader may lack committed records, and the metadata records that loss as accepted.
    pub is_unclean: bool,
    /// The replicas that were live during the comparison, as `live_replicas` returns them.
    live_replicas: u64,
}

impl Choice {
    /// Whether the controller would still commit it.
    pub fn applies_to(&self, image: &Image) -> bool {
        let is_same_run = |it: &Broker| it.epoch == self.broker_epoch && it.is_readable();
        let is_unchanged = |it: &Arc<Partition>| {
            it.partition_epoch == self.partition_epoch && it.replicas.contains(&self.leader)
        };
        // A replica that has returned since the comparison may have the records that would be lost.
        let has_seen_all = |it: &Arc<Partition>| {
            !self.is_unclean || live_replicas(image, it) & !self.live_replicas == 0
        };
        image.broker(self.leader).is_some_and(is_same_run)
            && image
                .partition(self.partition)
                .is_some_and(|it| is_unchanged(it) && has_seen_all(it))
    }
}

/// One bit for each position in the partition's replicas, which is set if that broker can lead. A
/// reassignment has at most twice the 32 replicas of a partition.
fn live_replicas(image: &Image, partition: &Partition) -> u64 {
    let live = (0..u64::BITS).zip(&partition.replicas).filter(|(_, id)| image.is_eligible(**id));
    live.map(|(position, _)| 1 << position).sum()
}

impl Partition {
    /// The replicas that had every committed record, in order of preference.
    #[doc(hidden)]
    pub fn candidates(&self) -> Vec<BrokerId> {
        let is_candidate = |id: &BrokerId| {
            self.isr.contains(id) || self.elr.contains(id) || self.last_known_leader == Some(*id)
        };
        self.replicas.iter().copied().filter(is_candidate).collect()
    }
}

impl Image {
    /// Whether the partition lacks a leader that accepts records, and a comparison may find one.
    #[doc(hidden)]
    pub fn needs_comparison(&self, id: TopicPartition) -> bool {
        let Ok((topic, partition)) = self.require_partition(id) else { return false };
        self.may_elect(&topic.config, partition)
    }

    /// The partitions that [need a comparison](Self::needs_comparison), except for some that were the
    /// same in `before`.
    #[doc(hidden)]
    pub fn new_comparisons(&self, before: &Self) -> Vec<TopicPartition> {
        let topics = if Arc::ptr_eq(&self.brokers, &before.brokers) {
            self.topics_unshared(before)
        } else {
            self.topics_by_id().collect()
        };
        let needed = topics.into_iter().flat_map(|topic| {
            let all = (0..).zip(&topic.partitions);
            all.filter(|(_, partition)| self.may_elect(&topic.config, partition))
                .map(|(partition, _)| TopicPartition { topic_id: topic.id, partition })
        });
        needed.collect()
    }

    fn may_elect(&self, config: &TopicConfig, partition: &Partition) -> bool {
        if self.has_writable_leader(partition) {
            return false;
        }
        let others = if config.unclean_leader_election {
            partition.replicas.clone()
        } else {
            partition.candidates()
        };
        others.into_iter().any(|id| partition.leader != Some(id) && self.is_readable(id))
    }

    /// Whether a broker is registered, and neither fenced nor stopping.
    #[doc(hidden)]
    pub fn is_readable(&self, id: BrokerId) -> bool {
        self.broker(id).is_some_and(Broker::is_readable)
    }
}

/// The logs of one partition's replicas.
#[derive(Debug)]
pub struct Comparison<'a> {
    image: &'a Image,
    id: TopicPartition,
    config: &'a TopicConfig,
    partition: &'a Partition,
    candidates: Vec<BrokerId>,
    /// The reports that are current, in order of preference.
    logs: Vec<Reported>,
    /// The live brokers of earlier releases, which cannot report.
    unsupported: Vec<BrokerId>,
    /// Exclusive end of the records that some replica knows to be committed.
    committed: Offset,
}

#[derive(Clone, Copy, Debug)]
struct Reported {
    broker: BrokerId,
    log: ReplicaLog,
}

impl Reported {
    /// Of two candidates, the one with the higher position has every record that was committed and
    /// that the other has.
    fn position(&self) -> (Option<LeaderEpoch>, Offset) {
        (self.log.last_epoch, self.log.log_end_offset)
    }

    fn is_intact(&self) -> bool {
        self.log.corrupt.is_none()
    }

    /// Whether the newest records of the log can be read.
    fn has_intact_end(&self) -> bool {
        self.log.corrupt.is_none_or(|(start, end)| start == end || end < self.log.log_end_offset)
    }

    /// Whether the replica has found damage that may have shortened its log.
    fn may_be_short(&self) -> bool {
        self.log.corrupt.is_some_and(|(_, end)| end >= self.log.log_end_offset)
    }

    /// Whether no record of the log is corrupt, or another of `logs` reaches past its corruption.
    fn is_repairable(&self, logs: &[Self]) -> bool {
        let Some((_, end)) = self.log.corrupt.filter(|(start, end)| start < end) else {
            return true;
        };
        let covers = |other: &Self| other.broker != self.broker && other.log.log_end_offset >= end;
        self.has_intact_end() && logs.iter().any(covers)
    }
}

impl<'a> Comparison<'a> {
    /// Ignores reports from another run of a broker, or from another leader epoch: in an older epoch
    /// the log may still have grown.
    pub fn new(
        image: &'a Image,
        id: TopicPartition,
        reports: &[LogReport],
    ) -> Result<Self, Failure> {
        let (topic, partition) = image.require_partition(id)?;
        let (mut logs, mut unsupported) = (Vec::new(), Vec::new());
        let brokers = partition.replicas.iter().filter_map(|id| image.broker(*id));
        for broker in brokers.filter(|broker| broker.is_readable()) {
            match reports.iter().find(|(id, _)| *id == broker.id).map(|(_, report)| report) {
                Some(Ok(log))
                    if log.broker_epoch == broker.epoch
                        && log.leader_epoch == partition.leader_epoch =>
                {
                    logs.push(Reported { broker: broker.id, log: *log });
                }
                Some(Err(failure)) if failure.code == ErrorCode::UnsupportedApi => {
                    unsupported.push(broker.id);
                }
                _ => {}
            }
        }
        let committed = logs.iter().map(|it| it.log.committed_offset).max().unwrap_or(0);
        let mut candidates = partition.candidates();
        if !partition.elr.is_empty() {
            // The controller has removed it from the ELR, and its log cannot be compared.
            candidates.retain(|id| Self::is_listed(partition, *id) || !unsupported.contains(id));
        }
        let config = &topic.config;
        Ok(Self { image, id, config, partition, candidates, logs, unsupported, committed })
    }

    /// The election that needs no operator: a clean one, or else an unclean one if the topic allows it.
    pub fn automatic(&self) -> Result<Choice, Failure> {
        match self.clean() {
            Err(_) if self.config.unclean_leader_election => self.unclean(),
            outcome => outcome,
        }
    }

    /// A replica that has every committed record although one disk may be faulty, or the reason why
    /// none is known.
    pub fn clean(&self) -> Result<Choice, Failure> {
        if let Some(leader) = self.partition.leader.filter(|id| self.image.is_eligible(*id)) {
            return Err(no_choice(format!("broker {leader} leads the partition")));
        }
        let present = self.present();
        let is_known_complete = |it: &&Reported| {
            it.log.is_clean && Self::is_listed(self.partition, it.broker) && self.has_committed(it)
        };
        let complete = || present.iter().filter(is_known_complete);
        let writable = || complete().filter(|it| self.image.is_eligible(it.broker));
        let leader = self.best(writable().filter(|it| it.is_intact()));
        if let Some(leader) = leader.or_else(|| self.unsupported_candidate()) {
            return Ok(self.choice(leader, false));
        }
        let refusal = match self.compare(&present) {
            Ok(choice) if self.partition.leader != Some(choice.leader) => return Ok(choice),
            Ok(choice) => no_choice(format!(
                "no replica is known to have all records of the read-only leader, broker {}",
                choice.leader
            )),
            Err(refusal) => refusal,
        };
        // A read-only broker does not replace a last leader that may return, which would then have
        // to copy from a failing disk.
        let last = self.partition.leader.or(self.partition.last_known_leader);
        let readable = complete().filter(|it| last.is_none_or(|last| last == it.broker));
        let leader = self.best(writable()).or_else(|| self.best(readable));
        let leader = leader.filter(|id| self.partition.leader != Some(*id));
        leader.map(|leader| self.choice(leader, false)).ok_or(refusal)
    }

    /// The most complete live replica. The choice is clean if there is a clean one that accepts records.
    pub fn unclean(&self) -> Result<Choice, Failure> {
        let clean = self.clean();
        if self.image.has_writable_leader(self.partition)
            || clean.as_ref().is_ok_and(|it| self.image.is_eligible(it.leader))
        {
            return clean;
        }
        let readable = clean.ok().or_else(|| self.read_only_replica());
        // A replica that is being added can still copy from a read-only one.
        let can_be_copied = readable.is_some() || self.partition.leader.is_some();
        let is_excluded = |id: &BrokerId| can_be_copied && self.partition.adding.contains(id);
        let replicas = self.partition.replicas.iter().copied();
        let live: Vec<_> =
            replicas.filter(|id| self.image.is_eligible(*id) && !is_excluded(id)).collect();
        match self.most_complete(&live)? {
            Some(leader) => Ok(self.choice(leader, true)),
            None => readable.ok_or_else(|| {
                let replicas = list(&self.partition.replicas);
                no_choice(format!("no replica is alive; start one on {replicas}"))
            }),
        }
    }

    /// An unclean election of the given replica. A partition that has a leader gets one only if a
    /// follower has committed records that the leader lacks.
    pub fn unclean_to(&self, leader: BrokerId) -> Result<Choice, Failure> {
        if self.image.has_writable_leader(self.partition)
            && !self.logs.iter().any(|it| it.log.refuses_truncation)
        {
            let message = "the partition has a leader, and needs no unclean election; use \
                           `tidemark partition transfer-leader`";
            return Err(no_choice(message.to_owned()));
        }
        if !self.partition.replicas.contains(&leader) || !self.image.is_eligible(leader) {
            return Err(no_choice(format!(
                "broker {leader} has no replica, or is not alive; the replicas are on {}",
                list(&self.partition.replicas)
            )));
        }
        Ok(self.choice(leader, true))
    }

    /// The offset to which the chosen replica must raise its log start before it leads. Another
    /// candidate has applied that deletion, so it may have been acknowledged.
    pub fn missed_deletion(&self, choice: &Choice) -> Option<Offset> {
        let own = self.logs.iter().find(|it| it.broker == choice.leader)?.log;
        let intact = self.present().into_iter().filter(Reported::is_intact);
        let start = intact.map(|it| it.log.log_start_offset).max()?.min(own.log_end_offset);
        let can_delete = self.partition.leader.is_none() && self.image.is_eligible(choice.leader);
        (can_delete && start > own.log_start_offset).then_some(start)
    }

    /// Chooses among candidates of which none is known to be complete and intact.
    fn compare(&self, present: &[Reported]) -> Result<Choice, Failure> {
        let is_memory = self.config.durability == TopicDurability::Memory;
        // With one faulty disk, one of any two candidates is complete. Records that were never
        // fsynced may be missing from all of them.
        let needed = if is_memory { self.candidates.len() } else { self.candidates.len().min(2) };
        if present.is_empty() || present.len() < needed {
            return Err(self.too_few(present));
        }
        if is_memory && !present.iter().any(|it| it.log.is_clean && !it.may_be_short()) {
            let brokers = self.logs.iter().map(|it| it.broker);
            let live: Vec<_> = brokers.filter(|id| self.image.is_eligible(*id)).collect();
            if let Some(leader) = self.most_complete(&live)? {
                return Ok(self.choice(leader, true));
            }
        }
        let is_any_intact = present.iter().any(Reported::is_intact);
        let highest = present.iter().map(Reported::position).max();
        let is_usable = |it: &&Reported| {
            if is_any_intact {
                return it.is_repairable(present);
            }
            // Several disks are faulty, so a shorter log is not complete just because it is another.
            !it.may_be_short()
                && (Some(it.position()) == highest || present.len() == self.candidates.len())
        };
        let usable = || present.iter().filter(is_usable);
        if let Some(leader) = self.best(usable().filter(|it| self.has_committed(it))) {
            return Ok(self.choice(leader, false));
        }
        let names = list(&present.iter().map(|it| it.broker).collect::<Vec<_>>());
        Err(no_choice(if usable().next().is_some() {
            let committed = self.committed;
            format!(
                "records were committed up to offset {committed}, but {names} cannot supply them"
            )
        } else {
            format!("the newest records are corrupt or missing on {names}")
        }))
    }

    fn too_few(&self, present: &[Reported]) -> Failure {
        let is_absent = |id: &BrokerId| present.iter().all(|it| it.broker != *id);
        let absent: Vec<_> = self.candidates.iter().copied().filter(is_absent).collect();
        no_choice(match (present.first(), &absent[..]) {
            (None, []) => {
                "every replica that had all committed records has lost its data".to_owned()
            }
            (None, _) => format!("only {} had all committed records", list(&absent)),
            (Some(first), _) => format!(
                "broker {} may have lost records, and its log must be compared with that of {}",
                first.broker,
                list(&absent)
            ),
        })
    }

    /// The replica among `live` that is most likely to have every committed record.
    fn most_complete(&self, live: &[BrokerId]) -> Result<Option<BrokerId>, Failure> {
        if live.iter().any(|id| self.unsupported.contains(id)) {
            let last = self.partition.last_known_leader;
            let likely = last.iter().chain(&self.candidates).chain(live);
            return Ok(likely.copied().find(|id| live.contains(id)));
        }
        if let Some(silent) = live.iter().find(|id| self.logs.iter().all(|it| it.broker != **id)) {
            let message = format!(
                "broker {silent} is alive, but has not described its log; retry, or stop that broker"
            );
            return Err(Failure::new(ErrorCode::NotReady, message));
        }
        let logs = || self.logs.iter().filter(|it| live.contains(&it.broker));
        // Only committed records are deleted. A log that has deleted all of them may have no epoch.
        let starts = self.present().into_iter().map(|it| it.log.log_start_offset);
        let committed = starts.fold(self.committed, Offset::max);
        // A replica outside the ISR may have a higher epoch and still lack committed records.
        let likelihood = |it: &&Reported| {
            let was_written = it.log.last_epoch.is_some() || it.log.log_end_offset > 0;
            let is_candidate = self.candidates.contains(&it.broker) && was_written;
            let is_last = self.partition.last_known_leader == Some(it.broker);
            let intact_end = it.log.corrupt.map_or(it.log.log_end_offset, |(start, _)| start);
            let end = if it.has_intact_end() { it.log.log_end_offset } else { intact_end };
            let rank = (is_candidate && !it.may_be_short(), it.log.last_epoch, end);
            (end.min(committed), rank, it.is_intact(), is_last, self.preference(it.broker))
        };
        let Some(likely) = logs().max_by_key(likelihood) else { return Ok(None) };
        // Within one epoch, a longer log contains a shorter one.
        let extends = |it: &&Reported| {
            it.log.last_epoch == likely.log.last_epoch
                && it.log.log_end_offset > likely.log.log_end_offset
                && it.has_intact_end()
        };
        Ok(self.best(logs().filter(extends)).or(Some(likely.broker)))
    }

    /// A read-only candidate that is known to be complete, for a partition without any leader.
    fn read_only_replica(&self) -> Option<Choice> {
        let is_complete =
            |it: &&Reported| it.log.is_clean && self.partition.elr.contains(&it.broker);
        let leader = self.best(self.logs.iter().filter(is_complete));
        leader.filter(|_| self.partition.leader.is_none()).map(|it| self.choice(it, false))
    }

    /// A candidate of an earlier release. It is in the ELR only if it has had no unclean shutdown.
    fn unsupported_candidate(&self) -> Option<BrokerId> {
        let may_lead = |id: &BrokerId| self.unsupported.contains(id) && self.image.is_eligible(*id);
        self.candidates.iter().copied().find(may_lead)
    }

    fn best<'b>(&self, logs: impl Iterator<Item = &'b Reported>) -> Option<BrokerId> {
        let rank = |it: &&Reported| {
            let is_writable = self.image.is_eligible(it.broker);
            let start = it.log.log_start_offset;
            (it.position(), is_writable, it.is_intact(), start, self.preference(it.broker))
        };
        logs.max_by_key(rank).map(|it| it.broker)
    }

    fn preference(&self, id: BrokerId) -> Reverse<Option<usize>> {
        Reverse(self.partition.replicas.iter().position(|replica| *replica == id))
    }

    /// The candidates that have reported.
    fn present(&self) -> Vec<Reported> {
        self.logs.iter().copied().filter(|it| self.candidates.contains(&it.broker)).collect()
    }

    fn has_committed(&self, reported: &Reported) -> bool {
        reported.log.log_end_offset >= self.committed
    }

    fn is_listed(partition: &Partition, id: BrokerId) -> bool {
        partition.isr.contains(&id) || partition.elr.contains(&id)
    }

    fn choice(&self, leader: BrokerId, is_unclean: bool) -> Choice {
        let broker_epoch = self.image.broker(leader).expect("only live brokers are chosen").epoch;
        let partition_epoch = self.partition.partition_epoch;
        let live_replicas = live_replicas(self.image, self.partition);
        Choice {
            partition: self.id,
            partition_epoch,
            leader,
            broker_epoch,
            is_unclean,
            live_replicas,
        }
    }
}

fn no_choice(message: String) -> Failure {
    Failure::new(ErrorCode::IneligibleReplica, message)
}

/// For example "broker 2" or "brokers 1, 3".
fn list(brokers: &[BrokerId]) -> String {
    let ids: Vec<_> = brokers.iter().map(ToString::to_string).collect();
    format!("broker{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
}
