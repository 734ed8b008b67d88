//! A fetch session (KIP-227): the partitions that a consumer fetches, kept between requests.
//!
//! An incremental request lists only the partitions whose fetch offset has changed, and its
//! response only those with records, an error or new offsets. The session watches its partitions,
//! so idle ones are not even read.

use std::collections::{HashMap, hash_map};

use tidemark_partitions::reads::{FetchSet, Slot};
use tidemark_protocol::{
    LeaderEpoch, Offset,
    kafka::messages::FetchRequest,
    messages::{FetchPartition, FetchedPartition},
};
use tidemark_runtime::memory::Lease;
use tidemark_security::access::Identity;
use tidemark_service::{Guarded, fetch::Fetched};

use super::request::{TopicKey, wanted_partition};

/// Estimated memory for a partition: its entries here, in the set, in the partition's list of
/// waiters, and in a response.
const PARTITION_BYTES: usize = 512;

#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: i32,
    /// The epoch that the next request must have.
    pub(super) epoch: i32,
    pub(super) uses_topic_ids: bool,
    /// The principal for which the partitions were authorized.
    pub(super) identity: Identity,
    pub(super) set: FetchSet,
    slots: HashMap<(TopicKey, i32), Slot>,
    /// Indexed by slot.
    entries: Vec<Option<Entry>>,
    bytes: usize,
    /// Covers the most that `bytes` has been, because the collections keep their capacity.
    lease: Lease,
}

#[derive(Debug)]
struct Entry {
    topic: TopicKey,
    last_fetched_epoch: Option<LeaderEpoch>,
    /// What the client was last told. `None` at first, and after an error or a redirect.
    reported: Option<Reported>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reported {
    high_watermark: Offset,
    last_stable_offset: Option<Offset>,
    log_start_offset: Offset,
    /// Not sent, but a new epoch must keep the partition queued for the next divergence check.
    leader_epoch: LeaderEpoch,
}

impl Reported {
    fn of(found: &FetchedPartition) -> Self {
        Self {
            high_watermark: found.high_watermark,
            last_stable_offset: found.stable.as_ref().map(|stable| stable.last_stable_offset),
            log_start_offset: found.log_start_offset,
            leader_epoch: found.leader_epoch,
        }
    }
}

impl Session {
    pub(super) fn new(broker: &Guarded, id: i32, uses_topic_ids: bool) -> Self {
        let mut set = FetchSet::default();
        set.watch();
        Self {
            id,
            epoch: 0,
            uses_topic_ids,
            identity: broker.caller().identity.clone(),
            set,
            slots: HashMap::new(),
            entries: Vec::new(),
            bytes: 0,
            lease: broker.memory.fetch_sessions.charge(0),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Applies a request and queues the partitions that have to be read for it. Returns `false` if
    /// the memory budget has no room for its new partitions; the session must then be dropped.
    pub(super) fn apply(&mut self, broker: &Guarded, request: &FetchRequest) -> bool {
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        // These go first: unlike the partitions of the request, they were not just served.
        self.set.enqueue_changed();
        let image = broker.image();
        for listed in &request.topics {
            let topic = TopicKey::new(&listed.topic, listed.topic_id.into_bytes());
            let id = topic.resolve(broker, &image, self.uses_topic_ids);
            for partition in &listed.partitions {
                let epoch = partition.last_fetched_epoch.try_into().ok();
                let wanted = wanted_partition(id, partition);
                if !self.upsert((topic.clone(), partition.partition), wanted, epoch) {
                    return false;
                }
            }
        }
        self.forget(request);
        if !self.uses_topic_ids {
            self.resolve_failed(broker);
        }
        true
    }

    fn upsert(
        &mut self,
        key: (TopicKey, i32),
        wanted: FetchPartition,
        last_fetched_epoch: Option<LeaderEpoch>,
    ) -> bool {
        match self.slots.entry(key) {
            hash_map::Entry::Occupied(known) => {
                let slot = *known.get();
                self.set.update(slot, wanted);
                self.entry_mut(slot).last_fetched_epoch = last_fetched_epoch;
            }
            hash_map::Entry::Vacant(new) => {
                let topic = new.key().0.clone();
                self.bytes += PARTITION_BYTES + topic.name.len();
                if !self.lease.try_grow(self.bytes) {
                    return false;
                }
                let slot = *new.insert(self.set.insert(wanted)) as usize;
                if slot == self.entries.len() {
                    self.entries.push(None);
                }
                self.entries[slot] = Some(Entry { topic, last_fetched_epoch, reported: None });
            }
        }
        true
    }

    fn forget(&mut self, request: &FetchRequest) {
        let mut removed = Vec::new();
        for listed in &request.forgotten_topics_data {
            let topic = TopicKey::new(&listed.topic, listed.topic_id.into_bytes());
            for &index in &listed.partitions {
                if let Some(slot) = self.slots.remove(&(topic.clone(), index)) {
                    self.entries[slot as usize] = None;
                    self.bytes -= PARTITION_BYTES + topic.name.len();
                    removed.push(slot);
                }
            }
        }
        self.set.remove(&removed);
    }

    /// Looks up the names of the partitions that failed: their topic may exist or be visible by now.
    fn resolve_failed(&mut self, broker: &Guarded) {
        let image = broker.image();
        for place in 0..self.set.queue().len() {
            let slot = self.set.queue()[place];
            if self.set.view(slot).is_none_or(|view| view.is_deleted()) {
                let mut wanted = self.set.wanted(slot).clone();
                wanted.partition.topic_id = self.entry(slot).topic.resolve(broker, &image, false);
                self.set.update(slot, wanted);
            }
        }
    }

    /// The queued partitions, in order.
    pub(super) fn wanted(&self) -> Vec<FetchPartition> {
        self.set.queue().iter().map(|&slot| self.set.wanted(slot).clone()).collect()
    }

    /// The last fetched epochs of the queued partitions, by place.
    pub(super) fn last_fetched_epochs(&self) -> Vec<(usize, LeaderEpoch)> {
        let epochs = self.set.queue().iter().map(|&slot| self.entry(slot).last_fetched_epoch);
        epochs.enumerate().filter_map(|(place, epoch)| Some((place, epoch?))).collect()
    }

    pub(super) fn topic(&self, place: usize) -> &TopicKey {
        &self.entry(self.set.queue()[place]).topic
    }

    /// Whether the response has to include the partition at `place`. Assumes that it then does.
    pub(super) fn report(&mut self, place: usize, fetched: &Fetched) -> bool {
        let found = fetched.response.partitions[place].as_ref().ok().map(Reported::of);
        let found = found.filter(|_| !fetched.redirects.contains_key(&place));
        let entry = self.entry_mut(self.set.queue()[place]);
        let before = std::mem::replace(&mut entry.reported, found);
        found.is_none() || found != before || !fetched.payload[place].is_empty()
    }

    /// Prepares the queue for the next request. It keeps the partitions that were in the response
    /// or have unread records. Those that were served go last, so that none starves when
    /// responses are full.
    pub(super) fn requeue(&mut self, included: &[bool], fetched: &Fetched) {
        let has_unread = |slot: Slot| {
            let reported = self.entry(slot).reported;
            reported.is_some_and(|it| self.set.wanted(slot).offset < it.high_watermark)
        };
        let (mut waiting, mut served) = (Vec::new(), Vec::new());
        for (place, &slot) in self.set.queue().iter().enumerate() {
            if !fetched.payload[place].is_empty() {
                served.push(slot);
            } else if included[place] || has_unread(slot) {
                waiting.push(slot);
            }
        }
        self.set.set_queue(waiting.into_iter().chain(served));
    }

    fn entry(&self, slot: Slot) -> &Entry {
        self.entries[slot as usize].as_ref().expect("the slot is in use")
    }

    fn entry_mut(&mut self, slot: Slot) -> &mut Entry {
        self.entries[slot as usize].as_mut().expect("the slot is in use")
    }
}
