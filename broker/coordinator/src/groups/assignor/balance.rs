//! Assigns equal numbers of partitions, with or without stickiness.
//!
//! 1. Every member keeps those of its previous partitions to which it is still subscribed.
//! 2. Unassigned partitions go to the subscriber with the fewest.
//! 3. Partitions move one at a time from the most loaded members to members that have at least two
//!    fewer.
//!
//! Every move improves the balance, so the last step terminates. If all members have the same
//! subscription, a member loses only the partitions beyond its share.
//!
//! Members with the same subscription form a class, ordered by load, so the least loaded member is
//! the first of some class.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
};

use tidemark_protocol::{TopicId, TopicPartition};

use super::Candidate;
use crate::topics::{Topic, Topics};

/// How many partitions of a member are compared for one move, so that a move does not cost more for a
/// member with many.
const MOVES_COMPARED_MAX: usize = 16;

/// A partition of a member. The order is that in which the member would rather keep them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Held {
    is_new: bool,
    /// Whether no replica is in the member's rack.
    is_far: bool,
    partition: TopicPartition,
}

/// Whether previous targets count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Previous {
    Keep,
    Ignore,
}

pub(super) fn assign(
    members: &[Candidate<'_>],
    topics: &Topics,
    previous: Previous,
) -> Vec<BTreeSet<TopicPartition>> {
    let nothing = BTreeSet::new();
    let mut balance = Balance::new(members, topics);
    balance.before = match previous {
        Previous::Keep => members.iter().map(|member| member.before).collect(),
        Previous::Ignore => vec![&nothing; members.len()],
    };
    balance.keep_previous();
    balance.assign_free();
    while balance.move_surplus() {}
    balance.assigned.iter().map(|held| held.iter().map(|it| it.partition).collect()).collect()
}

/// An assignment under construction.
struct Balance<'a> {
    members: &'a [Candidate<'a>],
    topics: Vec<&'a Topic>,
    /// Position of each member when sorted by [`Candidate::order`]. It breaks ties.
    rank: Vec<usize>,
    class_of: Vec<usize>,
    /// For each class its members, as load and rank.
    classes: Vec<BTreeSet<(usize, usize)>>,
    /// The classes that are subscribed to each topic.
    classes_of: BTreeMap<TopicId, Vec<usize>>,
    by_rank: Vec<usize>,
    /// The previous target of each member; empty if it does not count.
    before: Vec<&'a BTreeSet<TopicPartition>>,
    assigned: Vec<BTreeSet<Held>>,
}

impl<'a> Balance<'a> {
    fn new(members: &'a [Candidate<'a>], topics: &'a Topics) -> Self {
        let mut by_rank: Vec<usize> = (0..members.len()).collect();
        by_rank.sort_by_key(|member| members[*member].order);
        let mut rank = vec![0; members.len()];
        for (place, member) in by_rank.iter().enumerate() {
            rank[*member] = place;
        }
        let mut known: BTreeMap<&BTreeSet<TopicId>, usize> = BTreeMap::new();
        let mut classes: Vec<BTreeSet<(usize, usize)>> = Vec::new();
        let mut classes_of: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
        let mut class_of = vec![0; members.len()];
        for member in by_rank.iter().copied() {
            let class = *known.entry(&members[member].topics).or_insert_with(|| {
                for topic in &members[member].topics {
                    classes_of.entry(*topic).or_default().push(classes.len());
                }
                classes.push(BTreeSet::new());
                classes.len() - 1
            });
            class_of[member] = class;
            classes[class].insert((0, rank[member]));
        }
        let topics = classes_of.keys().filter_map(|id| topics.get(*id)).collect();
        let assigned = vec![BTreeSet::new(); members.len()];
        let before = Vec::new();
        Self { members, topics, rank, class_of, classes, classes_of, by_rank, before, assigned }
    }

    fn assign(&mut self, partition: TopicPartition, to: usize) {
        let is_new = !self.before[to].contains(&partition);
        let held = Held { is_new, is_far: !self.is_near(&partition, to), partition };
        self.change_assigned(to, |assigned| assigned.insert(held));
    }

    fn unassign(&mut self, held: &Held, from: usize) {
        self.change_assigned(from, |assigned| assigned.remove(held));
    }

    /// Changes a member's partitions and its place in its class.
    fn change_assigned(&mut self, member: usize, change: impl FnOnce(&mut BTreeSet<Held>) -> bool) {
        let (class, rank) = (self.class_of[member], self.rank[member]);
        self.classes[class].remove(&(self.assigned[member].len(), rank));
        let changed = change(&mut self.assigned[member]);
        assert!(changed, "a partition has one owner");
        self.classes[class].insert((self.assigned[member].len(), rank));
    }

    /// Every member keeps its previous partitions that exist and that it is subscribed to.
    fn keep_previous(&mut self) {
        let mut taken = BTreeSet::new();
        for member in self.by_rank.clone() {
            for partition in self.before[member] {
                let subscribed = self.members[member].topics.contains(&partition.topic_id);
                let exists = self
                    .topics
                    .binary_search_by_key(&partition.topic_id, |topic| topic.id)
                    .is_ok_and(|at| partition.partition < self.topics[at].partitions);
                if subscribed && exists && taken.insert(*partition) {
                    self.assign(*partition, member);
                }
            }
        }
    }

    /// Gives free partitions to the members with the fewest. Partitions that can go to a member in
    /// a rack with a replica come first, as long as that member does not exceed its share.
    fn assign_free(&mut self) {
        let taken: BTreeSet<_> = self.assigned.iter().flatten().map(|it| it.partition).collect();
        let topics = self.topics.clone();
        let free = topics.iter().flat_map(|topic| {
            topic.iter_partitions().filter(|one| !taken.contains(one)).map(move |one| (*topic, one))
        });
        let mut free: Vec<_> = free.collect();
        if self.members.iter().any(|member| member.rack.is_some()) {
            let total: usize = topics.iter().map(|topic| topic.partitions as usize).sum();
            let share = total.div_ceil(self.members.len());
            free.retain(|(topic, partition)| match self.least_in_rack(topic, *partition, share) {
                Some(member) => {
                    self.assign(*partition, member);
                    false
                }
                None => true,
            });
        }
        for (topic, partition) in free {
            let member = self.least_of(topic.id).expect("topics have subscribers here");
            self.assign(partition, member);
        }
    }

    /// The subscriber with the fewest partitions, and fewer than `share`, in a rack with a replica.
    fn least_in_rack(
        &self,
        topic: &Topic,
        partition: TopicPartition,
        share: usize,
    ) -> Option<usize> {
        let classes = self.classes_of[&topic.id].iter();
        let in_rack = classes.filter_map(|class| {
            self.classes[*class].iter().take_while(|(load, _)| *load < share).find(|(_, rank)| {
                let rack = self.members[self.by_rank[*rank]].rack;
                rack.is_some_and(|rack| topic.is_in_rack(partition.partition, rack))
            })
        });
        in_rack.min().map(|(_, rank)| self.by_rank[*rank])
    }

    fn least_of(&self, topic: TopicId) -> Option<usize> {
        let classes = self.classes_of.get(&topic)?.iter();
        let least = classes.filter_map(|class| self.classes[*class].first()).min()?;
        Some(self.by_rank[least.1])
    }

    /// Moves one partition from the most loaded member that has a surplus. Returns whether there was
    /// one.
    fn move_surplus(&mut self) -> bool {
        let mut by_load: Vec<_> = self.classes.iter().map(|class| class.iter().rev()).collect();
        let mut heads: BinaryHeap<_> = by_load
            .iter_mut()
            .enumerate()
            .filter_map(|(class, members)| Some((*members.next()?, class)))
            .collect();
        let least = self.classes.iter().filter_map(|class| Some(class.first()?.0)).min();
        let mut found = None;
        while let Some(((load, rank), class)) = heads.pop() {
            if least.is_none_or(|least| load < least + 2) {
                break;
            }
            let member = self.by_rank[rank];
            found = self.surplus(member).map(|(held, to)| (member, held, to));
            if found.is_some() {
                break;
            }
            heads.extend(by_load[class].next().map(|next| (*next, class)));
        }
        let Some((from, held, to)) = found else { return false };
        self.unassign(&held, from);
        self.assign(held.partition, to);
        true
    }

    /// The best partition to move away from `member`, and the member that gets it, which has the
    /// fewest among the candidates. Prefers partitions that `member` did not have before, then
    /// those far from it and near to the new owner, then the last one.
    fn surplus(&self, member: usize) -> Option<(Held, usize)> {
        let load = |member: usize| self.assigned[member].len();
        let moves = self.assigned[member].iter().rev().filter_map(|held| {
            let taker = self.least_of(held.partition.topic_id)?;
            (load(taker) + 1 < load(member)).then_some((*held, taker))
        });
        moves.take(MOVES_COMPARED_MAX).max_by_key(|(held, taker)| {
            let is_near = self.is_near(&held.partition, *taker);
            (Reverse(load(*taker)), held.is_new, held.is_far, is_near, held.partition)
        })
    }

    /// Whether a replica of the partition is in the member's rack.
    fn is_near(&self, partition: &TopicPartition, member: usize) -> bool {
        let Some(rack) = self.members[member].rack else { return false };
        let at = self.topics.binary_search_by_key(&partition.topic_id, |topic| topic.id);
        at.is_ok_and(|at| self.topics[at].is_in_rack(partition.partition, rack))
    }
}
