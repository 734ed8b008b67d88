//! Divides the partitions that follow one leader among the open streams to it.
//!
//! Invariant: a partition keeps its stream until all are reopened, so its positions arrive in order. Those of each
//! topic are assigned in turn. A hash would often give two of a few busy ones the same stream.

use std::sync::{Mutex, MutexGuard, PoisonError};

use foldhash::{HashMap, HashSet};
use tidemark_partitions::{
    registry::PartitionRegistry,
    shard::{OwnPosition, Urgency},
};
use tidemark_protocol::{TopicId, TopicPartition};

use super::outbox::Outbox;

/// The positions that wait to be sent to one leader.
#[derive(Debug)]
pub(super) struct Routes {
    /// One for each stream that may be opened.
    pub(super) outboxes: Vec<Outbox<OwnPosition>>,
    assigned: Mutex<Assigned>,
}

#[derive(Debug, Default)]
struct Assigned {
    open: usize,
    /// Empty unless several streams are open.
    streams: HashMap<TopicPartition, usize>,
    /// Counts the partitions of each topic, from the number of all partitions before its first.
    turns: HashMap<TopicId, usize>,
}

impl Assigned {
    fn stream_of(&mut self, partition: TopicPartition) -> usize {
        if self.open <= 1 {
            return 0;
        }
        let count = self.streams.len();
        *self.streams.entry(partition).or_insert_with(|| {
            let turn = self.turns.entry(partition.topic_id).and_modify(|it| *it += 1);
            *turn.or_insert(count) % self.open
        })
    }
}

impl Routes {
    pub(super) fn new(streams: usize) -> Self {
        let outboxes = std::iter::repeat_with(Outbox::default).take(streams).collect();
        Self { outboxes, assigned: Mutex::default() }
    }

    /// See [`Outbox::put_with`]. While no stream is open, positions wait in the first outbox.
    pub(super) fn put(
        &self,
        urgency: Urgency,
        partition: TopicPartition,
        position: OwnPosition,
        keeps: impl FnOnce(&OwnPosition, &OwnPosition) -> bool,
    ) {
        let mut assigned = self.lock();
        let index = assigned.stream_of(partition);
        self.outboxes[index].put_with(urgency, partition, position, keeps);
    }

    /// Forgets the partitions that have left this broker, once they may be half of all.
    pub(super) fn forget_removed(&self, partitions: &PartitionRegistry) {
        let Assigned { streams, turns, .. } = &mut *self.lock();
        if streams.len() > 2 * partitions.count() {
            streams.retain(|id, _| partitions.get(*id).is_some());
            let topics: HashSet<_> = streams.keys().map(|id| id.topic_id).collect();
            turns.retain(|id, _| topics.contains(id));
        }
    }

    /// Drops all positions, so the caller has to ask every partition for a new one.
    pub(super) fn reset(&self, open: usize) {
        assert!(open <= self.outboxes.len(), "{open} streams are too many");
        let mut assigned = self.lock();
        *assigned = Assigned { open, ..Assigned::default() };
        self.outboxes.iter().for_each(Outbox::clear);
    }

    fn lock(&self) -> MutexGuard<'_, Assigned> {
        self.assigned.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{TopicId, messages::Position};

    use super::*;

    /// Reports these partitions, and returns those that each stream would send.
    fn sent(routes: &Routes, partitions: &[u32]) -> Vec<Vec<u32>> {
        let position = Position {
            leader_epoch: 1,
            round: 1,
            fetch_offset: 0,
            flushed_offset: 0,
            last_fetched_epoch: None,
            log_start_offset: 0,
        };
        for partition in partitions {
            let (id, own) =
                ((TopicId([7; 16]), *partition), OwnPosition { position, unconfirmed_end: 0 });
            routes.put(Urgency::Now, id.into(), own, |_, _| false);
        }
        let taken = routes.outboxes.iter().map(|outbox| outbox.take_those(|_| true));
        taken.map(|all| all.iter().map(|(id, _)| id.partition).collect()).collect()
    }

    #[test]
    fn another_topic_does_not_make_two_partitions_share_a_stream() {
        let mut assigned = Assigned { open: 2, ..Assigned::default() };
        let ids = [(7, 0), (8, 0), (7, 3)].map(|(topic, it)| (TopicId([topic; 16]), it).into());
        assert_eq!(ids.map(|id| assigned.stream_of(id)), [0, 1, 1]);
    }

    #[test]
    fn partitions_are_spread_evenly_over_the_open_streams_and_stay_there() {
        let routes = Routes::new(3);
        assert_eq!(sent(&routes, &[0, 3]), [vec![0, 3], vec![], vec![]]);
        routes.reset(3);
        assert_eq!(sent(&routes, &[0, 3, 3, 6, 9]), [vec![0, 9], vec![3], vec![6]]);
        assert_eq!(sent(&routes, &[6, 3]), [vec![], vec![3], vec![6]]);
        routes.reset(2);
        assert_eq!(sent(&routes, &[6, 3, 0]), [vec![0, 6], vec![3], vec![]]);
    }
}
