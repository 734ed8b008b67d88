//! Ghost state: tracks which replicas actually hold every committed record, which the image does
//! not show. It assumes the worst case: records are committed whenever possible, a killed broker loses
//! all records that it had not fsynced, and whenever all other candidates are complete, some that it had.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::{
    Answer, Command, Election, Image, Partition, RegisterBroker, TopicDurability,
    election::{Choice, Comparison, LogReport},
};
use tidemark_protocol::{BrokerId, TopicPartition, messages::ReplicaLog};

#[derive(Default)]
pub(crate) struct Ghost(BTreeMap<TopicPartition, Holders>);

#[derive(Clone, Debug, Default)]
struct Holders {
    complete: BTreeSet<BrokerId>,
    /// Killed since they were last in the ISR.
    killed: BTreeSet<BrokerId>,
    /// More than one disk has lost records, so nothing is promised until the next commit.
    is_void: bool,
}

impl Ghost {
    /// Checks the effects of a command, and updates the replicas.
    pub(crate) fn follow(
        &mut self,
        before: &Image,
        command: &Command,
        answer: &Answer,
        after: &Image,
    ) {
        if let (Command::AlterPartitions(command), Answer::PartitionsAltered(outcomes)) =
            (command, answer)
        {
            for (change, outcome) in command.changes.iter().zip(outcomes) {
                let id = TopicPartition { topic_id: change.topic_id, partition: change.partition };
                let (Some(old), Ok(state)) = (before.partition(id), outcome) else { continue };
                assert_eq!(
                    change.partition_epoch, old.partition_epoch,
                    "not based on the previous state"
                );
                assert_eq!(Some(command.broker_id), old.leader);
                for member in &change.isr {
                    let epoch = before.broker(member.id).map(|broker| broker.epoch);
                    assert_eq!(Some(member.broker_epoch), epoch, "another run of {}", member.id);
                }
                assert_eq!(after.partition(id).map(|now| now.isr.clone()), Some(state.isr.clone()));
            }
        }
        self.0.retain(|id, _| after.partition(*id).is_some());
        for topic in after.topics() {
            for (partition, now) in (0..).zip(&topic.partitions) {
                let id = TopicPartition { topic_id: topic.id, partition };
                let may_be_unclean = topic.config.unclean_leader_election
                    || matches!(command, Command::ElectLeaders(c) if c.election == Election::Unclean);
                let holders = self.0.entry(id).or_default();
                match (before.partition(id), command) {
                    // All replicas of an empty log are complete.
                    (None, _) => holders.complete.extend(&now.replicas),
                    (Some(old), Command::RegisterBroker(run)) => {
                        holders.restart(before, run, old, topic.config.durability);
                        holders.check(command, old, now, may_be_unclean);
                    }
                    (Some(old), _) => holders.check(command, old, now, may_be_unclean),
                }
                holders.commit(now, now.isr.len() >= now.min_insync_replicas(&topic.config));
            }
        }
    }

    /// The elections that need no operator. Checks that each clean one chooses a complete replica.
    pub(crate) fn compare_logs(&self, image: &Image) -> Vec<Choice> {
        let compare = |id: TopicPartition| {
            let holders = &self.0[&id];
            let reports = holders.reports(image, image.partition(id).unwrap());
            let choice = Comparison::new(image, id, &reports).unwrap().automatic().ok()?;
            let is_complete = holders.complete.contains(&choice.leader);
            assert!(
                is_complete || choice.is_unclean || holders.is_void,
                "{choice:?} of {holders:?}"
            );
            Some(choice)
        };
        image.new_comparisons(&Image::default()).into_iter().filter_map(compare).collect()
    }

    /// Updates the replicas after such elections.
    pub(crate) fn follow_elections(&mut self, choices: &[Choice], after: &Image) {
        for choice in choices {
            let topic = after.topic_by_id(choice.partition.topic_id).unwrap();
            let now = after.partition(choice.partition).unwrap();
            assert_eq!(now.leader, Some(choice.leader));
            let holders = self.0.get_mut(&choice.partition).unwrap();
            holders.lead(choice.leader);
            holders.commit(now, now.isr.len() >= now.min_insync_replicas(&topic.config));
        }
    }
}

impl Holders {
    /// A broker that restarts may have lost records.
    fn restart(
        &mut self,
        before: &Image,
        run: &RegisterBroker,
        old: &Partition,
        durability: TopicDurability,
    ) {
        let (id, known) = (run.broker_id, before.broker(run.broker_id));
        let is_wiped = known.is_none_or(|broker| broker.directory != run.directory);
        if !is_wiped && known.is_some_and(|broker| Some(broker.epoch) == run.previous_broker_epoch)
        {
            return;
        }
        self.killed.insert(id);
        let candidates = old.candidates();
        let others = || candidates.iter().filter(|other| **other != id);
        let are_others_complete = others().all(|other| self.complete.contains(other));
        if is_wiped || durability == TopicDurability::Memory {
            self.is_void |= candidates.contains(&id) && !are_others_complete;
            self.complete.remove(&id);
        } else if are_others_complete && others().count() > 0 {
            self.complete.remove(&id);
        }
    }

    fn reports(&self, image: &Image, partition: &Partition) -> Vec<LogReport> {
        let report = |id: &BrokerId| {
            let mut log = ReplicaLog::default();
            log.broker_epoch = image.broker(*id).unwrap().epoch;
            log.leader_epoch = partition.leader_epoch;
            log.log_end_offset = u64::from(self.complete.contains(id));
            log.is_clean = !self.killed.contains(id);
            (*id, Ok(log))
        };
        partition.replicas.iter().map(report).collect()
    }

    /// All in-sync replicas must be complete, and so must eligible ones that were not killed.
    fn check(&mut self, command: &Command, old: &Partition, now: &Partition, may_be_unclean: bool) {
        if let Command::AlterPartitions(_) = command {
            // The leader confirms that the replicas it adds are complete.
            self.complete.extend(now.isr.iter().filter(|id| !old.isr.contains(id)));
        }
        let is_asked_for = matches!(command, Command::Reassign(_));
        if old.is_reassigning() && !now.is_reassigning() && !is_asked_for {
            assert_eq!(now.isr, now.replicas, "complete too early: {old:?}");
        }
        // A reassignment can remove the candidate with which another was to be compared.
        self.is_void |=
            is_asked_for && now.candidates().iter().any(|id| !self.complete.contains(id));
        if let Some(leader) = now.leader.filter(|_| old.leader != now.leader) {
            let is_excused = may_be_unclean || self.is_void || old.replicas.len() == 1;
            assert!(is_excused || self.complete.contains(&leader), "{self:?}: {old:?} {now:?}");
            self.lead(leader);
        }
        for id in now.isr.iter().chain(now.elr.iter().filter(|id| !self.killed.contains(id))) {
            assert!(
                self.is_void || self.complete.contains(id),
                "{id} of {self:?}: {old:?} {now:?}"
            );
        }
        self.complete.retain(|id| now.replicas.contains(id));
    }

    /// From now on the leader's log counts.
    fn lead(&mut self, leader: BrokerId) {
        if !self.complete.contains(&leader) {
            self.complete = [leader].into();
        }
    }

    fn commit(&mut self, now: &Partition, has_enough: bool) {
        if has_enough {
            (self.complete, self.is_void) = Default::default();
        }
        self.complete.extend(&now.isr);
        self.killed.retain(|id| !now.isr.contains(id));
    }
}
