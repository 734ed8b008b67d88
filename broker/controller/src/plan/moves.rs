//! Plans replica moves off draining brokers, and chooses the brokers that get replicas: by racks first,
//! and then by their numbers of replicas. The same image gives the same plan.

use std::collections::BTreeMap;

use tidemark_protocol::{BrokerId, TopicId, TopicPartition};

use crate::{
    command::ReassignPartition,
    image::{Image, Partition},
    leader_racks::LeaderRacks,
};

/// Most partitions at a time whose running move gets another destination.
const REDIRECTED_MAX: usize = 50;

/// Moves for [`crate::Command::Reassign`], and partitions that are left over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moves {
    pub changes: Vec<ReassignPartition>,
    /// Whether further moves are due after these.
    pub has_more: bool,
    /// Partitions that no broker can take.
    pub stuck: Vec<TopicPartition>,
}

impl Moves {
    /// Keeps the first `moves_max` moves.
    pub(super) fn at_most(mut self, moves_max: usize) -> Self {
        self.has_more |= self.changes.len() > moves_max;
        self.changes.truncate(moves_max);
        self.stuck.truncate(moves_max);
        self
    }
}

/// Replicas and leaders per broker, as they will be after all running and planned moves.
pub(super) struct PlannedLoad<'a> {
    image: &'a Image,
    /// Contains the brokers that may get replicas.
    all: Counts,
    /// The same for single topics, where a plan needs it.
    topics: BTreeMap<TopicId, Counts>,
}

/// Replicas and leaders per broker.
#[derive(Clone)]
struct Counts {
    replicas: BTreeMap<BrokerId, u32>,
    leaders: BTreeMap<BrokerId, u32>,
}

impl Counts {
    fn count(&mut self, replicas: &[BrokerId], by: i32) {
        for (place, id) in replicas.iter().enumerate() {
            let counts = [Some(&mut self.replicas), (place == 0).then_some(&mut self.leaders)];
            for count in counts.into_iter().flatten().filter_map(|counts| counts.get_mut(id)) {
                *count = count.saturating_add_signed(by);
            }
        }
    }
}

impl<'a> PlannedLoad<'a> {
    /// Also counts the topics of `selected` by themselves.
    pub(super) fn of(image: &'a Image, selected: &[TopicPartition]) -> Self {
        let none: BTreeMap<_, _> =
            image.assignable_brokers().map(|broker| (broker.id, 0)).collect();
        let none = Counts { replicas: none.clone(), leaders: none };
        let mut topics = BTreeMap::new();
        for id in selected {
            topics.entry(id.topic_id).or_insert_with(|| none.clone());
        }
        let mut load = Self { image, all: none, topics };
        for (id, partition) in partitions(image) {
            let target: Vec<_> = partition.target_replicas().collect();
            load.count(id.topic_id, &target, 1);
        }
        load
    }

    pub(super) fn count(&mut self, topic: TopicId, replicas: &[BrokerId], by: i32) {
        self.all.count(replicas, by);
        if let Some(counts) = self.topics.get_mut(&topic) {
            counts.count(replicas, by);
        }
    }

    /// Replicas on the broker, of the topic and in all; `None` if it may not get any.
    fn replica_counts(&self, topic: TopicId, broker: BrokerId) -> Option<(u32, u32)> {
        let of_topic = self.topics.get(&topic).and_then(|counts| counts.replicas.get(&broker));
        Some((of_topic.copied().unwrap_or(0), *self.all.replicas.get(&broker)?))
    }

    /// Partitions that the broker leads, of the topic and in all; `None` if it may not get
    /// replicas.
    fn leader_counts(&self, topic: TopicId, broker: BrokerId) -> Option<(u32, u32)> {
        let of_topic = self.topics.get(&topic).and_then(|counts| counts.leaders.get(&broker));
        Some((of_topic.copied().unwrap_or(0), *self.all.leaders.get(&broker)?))
    }

    /// Number of the replicas that are in the broker's rack.
    fn in_rack(&self, replicas: &[BrokerId], broker: BrokerId) -> usize {
        let rack = self.image.rack_of(broker);
        replicas.iter().filter(|id| self.image.rack_of(**id) == rack).count()
    }

    pub(super) fn leader_racks(&self, topic: TopicId) -> LeaderRacks<'a> {
        let topic = self.image.topic_by_id(topic);
        topic.map_or_default(|topic| self.image.leader_racks(topic))
    }

    /// Chooses the candidate that gets a replica next to those on `others`: by racks first, then by
    /// load. Of equal ones, the first.
    pub(super) fn choose_broker(
        &self,
        topic: TopicId,
        candidates: &[BrokerId],
        others: &[BrokerId],
        leads: bool,
    ) -> Option<BrokerId> {
        let free = candidates.iter().copied().filter(|id| !others.contains(id));
        let racks = self.leader_racks(topic);
        free.min_by_key(|id| {
            let (in_rack, led) =
                (self.in_rack(others, *id), leads.then(|| self.leader_counts(topic, *id)));
            let rank = (in_rack == 0).then(|| racks.rank_of(self.image, *id));
            (in_rack, rank, led, self.replica_counts(topic, *id))
        })
    }

    /// Chooses the replica to remove if there are too many: by racks first, then by load. Of equal
    /// ones, the last; never the preferred leader.
    pub(super) fn choose_removal(&self, topic: TopicId, replicas: &[BrokerId]) -> Option<usize> {
        let rank = |id| self.leader_racks(topic).rank_of(self.image, id);
        let key = |id| (self.in_rack(replicas, id), rank(id), self.replica_counts(topic, id));
        (1..replicas.len()).max_by_key(|at| key(replicas[*at]))
    }

    /// Moves the broker that leads fewest partitions to the front, if that evens out leaders.
    /// `leader_racks` comes first. `replicas` must not be counted at the moment.
    pub(super) fn put_leader_first(&self, topic: TopicId, replicas: &mut [BrokerId]) {
        let racks = self.leader_racks(topic);
        racks.sort(self.image, replicas);
        let rank = |at: usize| racks.rank_of(self.image, replicas[at]);
        let led = |at: usize| self.leader_counts(topic, replicas[at]);
        let may_lead = (0..replicas.len()).filter_map(|at| Some(((rank(at), led(at)?), at)));
        match may_lead.min() {
            // If the preferred leader is not alive now, it keeps its place until it is back.
            Some((_, at)) if led(0).is_some() => replicas[..=at].rotate_right(1),
            _ => {}
        }
    }
}

/// Begins to move at most `moves_max` partitions off draining brokers. Partitions that are moving
/// already are left alone, unless they are moving to a draining broker: then they get another
/// destination.
pub fn drain(image: &Image, moves_max: usize) -> Moves {
    drain_partitions(image, partitions(image), moves_max)
}

/// Like [`drain`], for the given partitions only.
pub(crate) fn drain_partitions<'a>(
    image: &Image,
    partitions: impl Iterator<Item = (TopicPartition, &'a Partition)>,
    moves_max: usize,
) -> Moves {
    let mut moves = Moves::default();
    let leaves = |id: &BrokerId| image.broker(*id).is_some_and(|broker| broker.draining);
    if !image.brokers().any(|broker| broker.draining) {
        return moves;
    }
    let mut load = PlannedLoad::of(image, &[]);
    let open: Vec<_> = image.assignable_brokers().map(|broker| broker.id).collect();
    let (mut begun, mut redirected) = (0, 0);
    for (id, partition) in partitions {
        let mut target: Vec<_> = partition.target_replicas().collect();
        if !target.iter().any(leaves) {
            continue;
        }
        // Replicas that are in sync already stay until the others are, too: until then they may be
        // needed.
        let has_arrived = |id: &BrokerId| partition.is_reassigning() && partition.isr.contains(id);
        let is_redirected = partition.adding.iter().any(|id| leaves(id) && !has_arrived(id));
        let leaves = |id: &BrokerId| leaves(id) && !(is_redirected && has_arrived(id));
        let (count, most) = if is_redirected {
            (&mut redirected, moves_max.max(REDIRECTED_MAX))
        } else {
            (&mut begun, moves_max)
        };
        if *count == most {
            moves.has_more = true;
            continue;
        }
        let before = target.clone();
        for place in 0..target.len() {
            if !leaves(&target[place]) {
                continue;
            }
            let gone = target[place];
            let others: Vec<_> = target.iter().copied().filter(|id| *id != gone).collect();
            let Some(choose_broker) = load.choose_broker(id.topic_id, &open, &others, place == 0)
            else {
                break;
            };
            target[place] = choose_broker;
        }
        if target.iter().any(leaves) {
            moves.stuck.push(id);
            continue;
        }
        if partition.is_reassigning() && !is_redirected {
            continue;
        }
        *count += 1;
        load.leader_racks(id.topic_id).sort(image, &mut target);
        load.count(id.topic_id, &before, -1);
        load.count(id.topic_id, &target, 1);
        moves.changes.push(ReassignPartition { partition: id, replicas: Some(target) });
    }
    moves
}

/// The `selected` partitions that exist.
pub(super) fn existing<'a>(
    image: &'a Image,
    selected: &'a [TopicPartition],
) -> impl Iterator<Item = (TopicPartition, &'a Partition)> {
    selected.iter().filter_map(|id| Some((*id, &**image.partition(*id)?)))
}

fn partitions(image: &Image) -> impl Iterator<Item = (TopicPartition, &Partition)> {
    image.topics().flat_map(|topic| {
        (0..)
            .zip(&topic.partitions)
            .map(|(partition, state)| (TopicPartition { topic_id: topic.id, partition }, &**state))
    })
}
