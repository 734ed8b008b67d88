//! Plans replica moves off draining brokers, or from brokers with many replicas to brokers with
//! few. It minimizes the number of moves, and never reduces the number of racks that a partition
//! spans. The same image gives the same plan.

use std::collections::BTreeMap;

use tidemark_protocol::{BrokerId, TopicId, TopicPartition};

use crate::{
    command::ReassignPartition,
    image::{Image, Partition},
};

/// Most passes over all partitions for one plan. A few suffice; the next plan finds what is left.
const ROUNDS_MAX: usize = 10;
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
pub(super) struct PlannedLoad {
    /// Contains the brokers that may get replicas.
    all: Counts,
    /// The same for single topics, where a plan needs it.
    topics: BTreeMap<TopicId, Counts>,
    racks: BTreeMap<BrokerId, Option<String>>,
    /// Replicas per broker if they were spread evenly: between `fewest` and `most`, which differ by
    /// at most one.
    fewest: u32,
    most: u32,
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

impl PlannedLoad {
    /// Also counts the topics of `selected` by themselves.
    pub(super) fn of(image: &Image, selected: &[TopicPartition]) -> Self {
        let none: BTreeMap<_, _> =
            image.assignable_brokers().map(|broker| (broker.id, 0)).collect();
        let none = Counts { replicas: none.clone(), leaders: none };
        let mut topics = BTreeMap::new();
        for id in selected {
            topics.entry(id.topic_id).or_insert_with(|| none.clone());
        }
        let racks = image.brokers().map(|broker| (broker.id, broker.rack.clone())).collect();
        let mut load = Self { all: none, topics, racks, fewest: 0, most: 0 };
        for (id, partition) in partitions(image) {
            let target: Vec<_> = partition.target_replicas().collect();
            load.count(id.topic_id, &target, 1);
        }
        let total: u32 = load.all.replicas.values().sum();
        let brokers = u32::try_from(load.all.replicas.len())
            .expect("there are no more brokers than broker ids");
        load.fewest = total / brokers.max(1);
        load.most = total.div_ceil(brokers.max(1));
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
        let rack = self.racks.get(&broker);
        replicas.iter().filter(|id| self.racks.get(id) == rack).count()
    }

    /// The benefit of moving a replica between two brokers; `None` if a later plan would have to
    /// undo the move. Only a broker with fewer replicas of the same topic qualifies, so that a new
    /// broker gets some partitions of each topic, not all of one.
    fn gain(&self, topic: TopicId, from: BrokerId, to: BrokerId) -> Option<u32> {
        let ((gives_here, gives), (takes_here, takes)) =
            (self.replica_counts(topic, from)?, self.replica_counts(topic, to)?);
        let is_needed = (gives > self.most && takes < self.most)
            || (gives > self.fewest && takes < self.fewest);
        (is_needed && gives_here > takes_here).then(|| gives - takes)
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
        free.min_by_key(|id| {
            let led = leads.then(|| self.leader_counts(topic, *id));
            (self.in_rack(others, *id), led, self.replica_counts(topic, *id))
        })
    }

    /// Chooses the replica to remove if there are too many: by racks first, then by load. Of equal
    /// ones, the last; never the preferred leader.
    pub(super) fn choose_removal(&self, topic: TopicId, replicas: &[BrokerId]) -> Option<usize> {
        let key = |id| (self.in_rack(replicas, id), self.replica_counts(topic, id));
        (1..replicas.len()).max_by_key(|at| key(replicas[*at]))
    }

    /// Moves the broker that leads fewest partitions to the front, if that evens out leaders.
    /// `replicas` must not be counted at the moment.
    pub(super) fn put_leader_first(&self, topic: TopicId, replicas: &mut [BrokerId]) {
        let led = |at: usize| self.leader_counts(topic, replicas[at]);
        let may_lead = (0..replicas.len()).filter_map(|at| Some((led(at)?, at)));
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
        load.count(id.topic_id, &before, -1);
        load.count(id.topic_id, &target, 1);
        moves.changes.push(ReassignPartition { partition: id, replicas: Some(target) });
    }
    moves
}

/// Plans at most `moves_max` moves of `selected` partitions, so that the numbers of replicas and
/// leaders per broker differ by at most one. Other partitions count, but do not move.
pub fn balance(image: &Image, selected: &[TopicPartition], moves_max: usize) -> Moves {
    let mut load = PlannedLoad::of(image, selected);
    let mut idle: Vec<_> = existing(image, selected)
        .filter(|(_, partition)| !partition.is_reassigning())
        .map(|(id, partition)| (id, partition.replicas.clone()))
        .collect();
    repeat(&mut idle, |id, replicas| {
        let Some(improved) = improved(&load, id.topic_id, replicas) else { return false };
        load.count(id.topic_id, replicas, -1);
        load.count(id.topic_id, &improved, 1);
        *replicas = improved;
        true
    });
    // Another order of preference moves no data.
    repeat(&mut idle, |id, replicas| {
        let first = replicas.first().copied();
        load.count(id.topic_id, replicas, -1);
        load.put_leader_first(id.topic_id, replicas);
        load.count(id.topic_id, replicas, 1);
        replicas.first().copied() != first
    });
    let is_new = |(id, replicas): &(TopicPartition, Vec<_>)| {
        image.partition(*id).is_some_and(|partition| partition.replicas != *replicas)
    };
    let change = |(partition, target)| ReassignPartition { partition, replicas: Some(target) };
    let changes = idle.into_iter().filter(is_new).map(change).collect();
    Moves { changes, ..Moves::default() }.at_most(moves_max)
}

/// Repeats passes over the partitions until `improve` changes none of them.
fn repeat(
    partitions: &mut [(TopicPartition, Vec<BrokerId>)],
    mut improve: impl FnMut(TopicPartition, &mut Vec<BrokerId>) -> bool,
) {
    for _ in 0..ROUNDS_MAX {
        let mut has_changed = false;
        for (id, replicas) in &mut *partitions {
            has_changed |= improve(*id, replicas);
        }
        if !has_changed {
            return;
        }
    }
}

/// Moves one of the replicas from a broker with too many to one with too few, if there is such a
/// pair and the partition stays in as many racks.
fn improved(load: &PlannedLoad, topic: TopicId, replicas: &[BrokerId]) -> Option<Vec<BrokerId>> {
    let mut best: Option<((u32, u8), usize, BrokerId)> = None;
    for (place, from) in replicas.iter().copied().enumerate() {
        let others: Vec<_> = replicas.iter().copied().filter(|id| *id != from).collect();
        for to in load.all.replicas.keys().copied().filter(|id| !replicas.contains(id)) {
            let is_in_as_many_racks = load.in_rack(&others, to) <= load.in_rack(&others, from);
            let gain = load.gain(topic, from, to).filter(|_| is_in_as_many_racks);
            let Some(gain) = gain else { continue };
            let even_leaders = match place {
                0 if load.all.leaders[&from] >= load.all.leaders[&to] + 2 => 2,
                0 => 0,
                _ => 1,
            };
            // Keeps the first of equals, to change the order of preference as little as possible.
            if best.is_none_or(|(known, _, _)| known < (gain, even_leaders)) {
                best = Some(((gain, even_leaders), place, to));
            }
        }
    }
    let (_, place, to) = best?;
    let mut target = replicas.to_vec();
    target[place] = to;
    Some(target)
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
