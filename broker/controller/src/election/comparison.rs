//! Chooses a leader from the reports of a partition's replicas, or says why there is none.

use tidemark_protocol::{BrokerId, ErrorCode, Failure, Offset, TopicPartition};

use super::{
    Choice, LogReport, live_replicas,
    replica::{Condition, Replica, Standing},
    table::{Evidence, Table},
    unclean,
};
use crate::{
    image::{Image, Partition},
    settings::TopicConfig,
};

/// The logs of one partition's replicas.
#[derive(Debug)]
pub struct Comparison<'a> {
    image: &'a Image,
    id: TopicPartition,
    config: &'a TopicConfig,
    partition: &'a Partition,
    table: Table,
    evidence: Evidence,
    /// The highest log start of an intact candidate.
    deleted: Offset,
    /// Exclusive end of the records that some replica knows to be committed.
    committed: Offset,
}

impl<'a> Comparison<'a> {
    /// Ignores reports from another run of a broker, or from another leader epoch.
    pub fn new(
        image: &'a Image,
        id: TopicPartition,
        reports: &[LogReport],
    ) -> Result<Self, Failure> {
        let (topic, partition) = image.require_partition(id)?;
        let brokers = partition.replicas.iter().filter_map(|id| image.broker(*id));
        let live = brokers.filter(|broker| broker.is_readable());
        let mut replicas: Vec<_> = live.map(|it| Replica::new(partition, it, reports)).collect();
        for index in 0..replicas.len() {
            replicas[index].condition = replicas[index].condition_among(&replicas);
        }
        let mut absent = partition.candidates();
        for replica in &replicas {
            if replica.is_described() || replica.standing == Standing::Outsider {
                absent.retain(|id| *id != replica.broker);
            }
        }
        let config = &topic.config;
        let table = Table { replicas, absent, durability: config.durability };
        let intact = table.compared().filter(|it| it.is_intact());
        let deleted = intact.map(|it| it.log.log_start_offset).max().unwrap_or(0);
        // Only committed records are deleted. A log that has deleted all of them may have no epoch.
        let known = table.replicas.iter().map(|it| it.log.committed_offset);
        let committed = known.fold(deleted, Offset::max);
        let evidence = table.evidence();
        Ok(Self { image, id, config, partition, table, evidence, deleted, committed })
    }

    /// The election that needs no operator: a clean one, or else an unclean one if the topic allows it.
    pub fn automatic(&self) -> Result<Choice, Failure> {
        match self.clean() {
            Err(_) if self.config.unclean_leader_election => self.unclean(),
            outcome => outcome,
        }
    }

    /// A replica that has every committed record although one disk may be faulty, or the reason why
    /// none is known. The choice is unclean only if the topic has lost records that it does not fsync.
    pub fn clean(&self) -> Result<Choice, Failure> {
        if let Some(leader) = self.partition.leader.filter(|id| self.image.is_eligible(*id)) {
            return Err(no_choice(format!("broker {leader} leads the partition")));
        }
        let is_unclean = self.evidence == Evidence::Unflushed;
        if is_unclean && let Some(leader) = self.most_complete_if_writable() {
            return Ok(self.checked_choice(leader, true));
        }
        let admitted = self.table.admitted(self.evidence);
        let mut complete: Vec<_> =
            admitted.filter(|(_, it)| it.may_reach(self.committed)).collect();
        // An election confirms no transaction, so such a leader would need an operator. Its disk is the
        // faulty one, so the intact log has every committed record.
        if complete.iter().any(|(_, it)| it.is_intact() && !it.log.is_unconfirmed) {
            complete.retain(|(_, it)| {
                it.condition != Condition::Shortened || !it.log.has_unconfirmed_transactions
            });
        }
        match complete.into_iter().max_by_key(|(reason, it)| (*reason, it.rank())) {
            Some((_, best)) if self.partition.leader != Some(best.broker) => {
                Ok(self.checked_choice(best, is_unclean))
            }
            best => Err(no_choice(self.why_no_leader(best.map(|(_, it)| it.broker)))),
        }
    }

    /// The most complete live replica. The choice is clean if there is a clean one that accepts records.
    pub fn unclean(&self) -> Result<Choice, Failure> {
        let clean = self.clean();
        if self.image.has_writable_leader(self.partition)
            || self.evidence == Evidence::OldMetadata
            || clean.as_ref().is_ok_and(|it| self.image.is_eligible(it.leader))
        {
            return clean;
        }
        let read_only = clean.ok().or_else(|| self.trusted_read_only());
        let mut writable = self.writable();
        if read_only.is_some() || self.partition.leader.is_some() {
            // A replica that is being added can still copy from the read-only one.
            writable.retain(|it| !self.partition.adding.contains(&it.broker));
        }
        let leader = if let Some(silent) = writable.iter().find(|it| !it.is_described()) {
            let message = format!(
                "broker {} is alive, but has not described its log; retry, or stop that broker",
                silent.broker
            );
            return Err(Failure::new(ErrorCode::NotReady, message));
        } else {
            self.most_complete(&writable)
        };
        leader.map(|it| self.checked_choice(it, true)).or(read_only).ok_or_else(|| {
            no_choice(if writable.is_empty() {
                format!("no replica is alive; start one on {}", list(&self.partition.replicas))
            } else {
                self.future_epochs()
            })
        })
    }

    /// An unclean election of the given replica, whatever its log. A partition that has a leader gets
    /// one only if a follower has committed records that the leader lacks.
    pub fn unclean_to(&self, leader: BrokerId) -> Result<Choice, Failure> {
        if self.image.has_writable_leader(self.partition)
            && !self.table.replicas.iter().any(|it| it.log.refuses_truncation)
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
        let own = self.table.replicas.iter().find(|it| it.broker == choice.leader)?;
        let start = self.deleted.min(own.log.log_end_offset);
        let can_delete = self.partition.leader.is_none() && own.is_writable();
        (can_delete && start > own.log.log_start_offset).then_some(start)
    }

    fn writable(&self) -> Vec<&Replica> {
        self.table.replicas.iter().filter(|it| it.is_writable()).collect()
    }

    /// `None` if the most complete is a candidate on a failed disk. It may lead read-only, and be copied.
    fn most_complete_if_writable(&self) -> Option<&Replica> {
        let admitted = self.table.admitted(self.evidence).map(|(_, it)| it);
        let read_only = admitted.filter(|it| !it.is_writable() && it.may_reach(self.committed));
        let all: Vec<_> = read_only.chain(self.writable()).collect();
        self.most_complete(&all).filter(|best| best.is_writable())
    }

    fn most_complete<'b>(&self, replicas: &[&'b Replica]) -> Option<&'b Replica> {
        unclean::most_complete(replicas, self.committed, self.partition.last_known_leader)
    }

    /// A trusted replica for a partition without any leader, although the last leader may return.
    fn trusted_read_only(&self) -> Option<Choice> {
        let complete = self.table.replicas.iter().filter(|it| {
            it.standing == Standing::Trusted
                && it.position().is_some()
                && it.may_reach(self.committed)
        });
        let best = complete.max_by_key(|it| it.rank()).filter(|_| self.partition.leader.is_none());
        best.map(|it| self.checked_choice(it, false))
    }

    /// `read_only_leader`: the present leader, if no replica is better.
    fn why_no_leader(&self, read_only_leader: Option<BrokerId>) -> String {
        let compared: Vec<_> = self.table.compared().map(|it| it.broker).collect();
        let absent = &self.table.absent;
        match (self.evidence, compared.first(), read_only_leader) {
            (Evidence::OldMetadata, ..) => self.future_epochs(),
            (_, None, _) if absent.is_empty() => {
                "every replica that had all committed records has lost its data".to_owned()
            }
            (_, None, _) => format!("only {} had all committed records", list(absent)),
            (Evidence::TooFew, Some(first), _) => format!(
                "broker {first} may have lost records, and its log must be compared with that of {}",
                list(absent)
            ),
            (_, _, Some(leader)) => format!(
                "no replica is known to have all records of the read-only leader, broker {leader}"
            ),
            _ if self.table.admitted(self.evidence).next().is_some() => format!(
                "records were committed up to offset {}, but {} cannot supply them",
                self.committed,
                list(&compared)
            ),
            _ => format!("the newest records are corrupt or missing on {}", list(&compared)),
        }
    }

    fn future_epochs(&self) -> String {
        let brokers: Vec<_> = self.table.with_future_epoch().map(|it| it.broker).collect();
        format!(
            "the last leader epoch on {} is above the partition's, {}, so the log is corrupt or the \
             metadata is older; name a leader with `tidemark partition elect --unclean --to`",
            list(&brokers),
            self.partition.leader_epoch
        )
    }

    /// Asserts the invariants of [`super`], in their order.
    fn checked_choice(&self, leader: &Replica, is_unclean: bool) -> Choice {
        if !is_unclean {
            let needs_comparison = leader.is_described() && !leader.log.is_clean;
            let is_compared = self.table.compared().count() > 1 || self.table.absent.is_empty();
            assert!(leader.standing != Standing::Outsider, "{leader:?} is no candidate");
            assert!(leader.may_reach(self.committed), "{leader:?} ends before {}", self.committed);
            assert!(is_compared || !needs_comparison, "{leader:?} was not compared");
        }
        let epoch = self.partition.leader_epoch;
        assert!(leader.log.last_epoch <= Some(epoch), "{leader:?} is ahead of epoch {epoch}");
        self.choice(leader.broker, is_unclean)
    }

    fn choice(&self, leader: BrokerId, is_unclean: bool) -> Choice {
        Choice {
            partition: self.id,
            partition_epoch: self.partition.partition_epoch,
            leader,
            broker_epoch: self.image.broker(leader).expect("only live brokers are chosen").epoch,
            is_unclean,
            live_replicas: live_replicas(self.image, self.partition),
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
