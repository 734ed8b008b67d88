//! Keeps a partition's producers within the memory that all replicas on the broker share.
//!
//! A leader refuses new producers at the limit, and every replica evicts idle ones above half of it.
//! The other half is for new producers after a restart, when no producer is known to be idle yet.
//! `docs/design/memory.md` has the rationale.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tidemark_coordinator::{
    ProducerEpoch, ProducerId, ProducerStates,
    limits::PARTITION_PRODUCERS_MAX,
    producer_state::{Producer, is_sequence_before},
};
use tidemark_protocol::{Offset, TimestampMs, batch::BatchHeader, ids::is_keyed_producer};
use tidemark_runtime::memory::state::ProducerMemory;

use crate::refusals::IN_FLIGHT_MS;

/// The memory of one producer in one partition, with its five last batches.
const PRODUCER_BYTES: usize = 400;
/// Most evictions from one partition at a time, because its shard serves nothing meanwhile.
const EVICTIONS_MAX: usize = 100_000;
/// How many times within the idle timeout the committed offset is noted.
const MARKS: u64 = 16;
/// After a log is opened, producers have this long to retry before their timestamps are believed.
const GRACE_MS: u64 = 60_000;

/// One partition's part of the memory.
#[derive(Debug)]
pub(super) struct Limit {
    memory: Arc<ProducerMemory>,
    /// The producers that the memory was charged for, and how many of them are keyed writes.
    charged: (usize, usize),
    /// Monotonic times, and the committed offsets then.
    marks: VecDeque<(u64, Offset)>,
    /// Producers whose last batch is below this offset are idle.
    idle_below: Offset,
    /// The first maintenance of this log, and its end then.
    opened: Option<(u64, Offset)>,
    /// The first refused batch of each producer. An unknown producer may begin at any sequence number,
    /// so a later batch could otherwise overtake it.
    refused: BTreeMap<(ProducerId, ProducerEpoch), Refused>,
    /// Until then, `refused` may lack producers.
    incomplete_until_ms: u64,
    /// Evictions that the stored summary does not reflect.
    pub(super) unsaved_evictions: usize,
}

#[derive(Clone, Copy, Debug)]
struct Refused {
    sequence: i32,
    until_ms: u64,
}

impl Limit {
    pub(super) fn new(memory: Arc<ProducerMemory>) -> Self {
        Self {
            memory,
            charged: (0, 0),
            marks: VecDeque::new(),
            idle_below: 0,
            opened: None,
            refused: BTreeMap::new(),
            incomplete_until_ms: 0,
            unsaved_evictions: 0,
        }
    }

    /// Takes state that was read from a summary, or is about to be read from the log.
    pub(super) fn adopt(&mut self, states: &mut ProducerStates) {
        // No leader with the same limit has more, so it has evicted the surplus as idle.
        let stored = states.producers().len();
        states.set_producers_max(self.producers_max().max(stored).max(PARTITION_PRODUCERS_MAX));
        self.charge(states);
    }

    /// Forgets the times of offsets that a truncation has removed.
    pub(super) fn truncated(&mut self, end: Offset) {
        let noted = self.marks.iter_mut().chain(&mut self.opened).map(|(_, offset)| offset);
        noted.chain([&mut self.idle_below]).for_each(|offset| *offset = end.min(*offset));
    }

    pub(super) fn charged(&self) -> usize {
        self.charged.0
    }

    /// Must be called after every change of the state.
    pub(super) fn charge(&mut self, states: &ProducerStates) {
        self.set_charged(states.producers().len(), states.keyed_count());
    }

    fn set_charged(&mut self, producers: usize, keyed: usize) {
        let new = (producers, keyed);
        let old = std::mem::replace(&mut self.charged, new);
        if old != new {
            // The sum wraps, so adding the difference also subtracts.
            let difference = |new: usize, old| new.wrapping_sub(old).wrapping_mul(PRODUCER_BYTES);
            self.memory.share.used_bytes.fetch_add(difference(new.0, old.0), Relaxed);
            self.memory.keyed_bytes.fetch_add(difference(new.1, old.1), Relaxed);
        }
    }

    /// Whether a leader may append these batches of producers that it does not know.
    pub(super) fn has_room<'a>(
        &self,
        unknown: impl Iterator<Item = &'a BatchHeader>,
        now_ms: u64,
    ) -> bool {
        let (mut bytes, mut has_keyed, mut previous) = (0, false, None);
        for header in unknown {
            if previous.replace(header.producer_id) == Some(header.producer_id) {
                continue;
            }
            if self.may_overtake(header, now_ms) {
                return false;
            }
            bytes += PRODUCER_BYTES;
            has_keyed |= is_keyed_producer(header.producer_id);
        }
        if bytes == 0 {
            return true;
        }
        let share = &self.memory.share;
        // Keyed writes come by the thousand, and must not lock other producers out.
        let has_keyed_room = self.memory.keyed_bytes.load(Relaxed) < share.limit_bytes / 4 * 3;
        share.used() + bytes <= share.limit_bytes && (has_keyed_room || !has_keyed)
    }

    fn may_overtake(&self, header: &BatchHeader, now_ms: u64) -> bool {
        let first = self.refused.get(&(header.producer_id, header.producer_epoch));
        first.is_some_and(|first| is_sequence_before(first.sequence, header.base_sequence))
            || (header.base_sequence > 0 && now_ms < self.incomplete_until_ms)
    }

    /// Notes that these batches were refused. Returns the limit in producers.
    pub(super) fn refuse<'a>(
        &mut self,
        unknown: impl Iterator<Item = &'a BatchHeader>,
        now_ms: u64,
    ) -> usize {
        self.memory.share.refusals.fetch_add(1, Relaxed);
        // The id of a keyed write is used for a single request.
        for header in unknown.filter(|header| !is_keyed_producer(header.producer_id)) {
            if !self.note_refusal(header, now_ms) && !self.may_overtake(header, now_ms) {
                self.incomplete_until_ms = now_ms + IN_FLIGHT_MS;
            }
        }
        self.producers_max()
    }

    /// Notes that a batch must be sent again. Returns `false` if there is no memory for that. Its retry is
    /// then refused too, which counts like any other refusal for lack of memory.
    pub(super) fn await_retry(&mut self, header: &BatchHeader, now_ms: u64) -> bool {
        let is_noted = self.note_refusal(header, now_ms);
        self.memory.share.refusals.fetch_add(u64::from(!is_noted), Relaxed);
        is_noted
    }

    /// Remembers the first refused batch of a producer. Returns `false` if there is no room.
    fn note_refusal(&mut self, header: &BatchHeader, now_ms: u64) -> bool {
        let key = (header.producer_id, header.producer_epoch);
        let note = Refused { sequence: header.base_sequence, until_ms: now_ms + IN_FLIGHT_MS };
        if let Some(known) = self.refused.get_mut(&key) {
            if !is_sequence_before(known.sequence, note.sequence) {
                *known = note;
            }
            return true;
        }
        let has_room = self.memory.refused_count.load(Relaxed) < self.producers_max() / 4;
        if has_room {
            self.memory.refused_count.fetch_add(1, Relaxed);
            self.refused.insert(key, note);
        }
        has_room
    }

    /// Makes room for another producer's refusal, because the log now has a batch of this one.
    pub(super) fn forget_refusal(&mut self, header: &BatchHeader) {
        if self.refused.remove(&(header.producer_id, header.producer_epoch)).is_some() {
            self.memory.refused_count.fetch_sub(1, Relaxed);
        }
    }

    /// When this batch was last refused here, unless an earlier one of its producer was refused too.
    pub(super) fn refused_ms(&self, header: &BatchHeader) -> Option<u64> {
        let first = self.refused.get(&(header.producer_id, header.producer_epoch))?;
        (first.sequence == header.base_sequence).then(|| first.until_ms - IN_FLIGHT_MS)
    }

    /// The limit of the whole broker.
    fn producers_max(&self) -> usize {
        self.memory.share.limit_bytes / PRODUCER_BYTES
    }

    /// Evicts idle producers. `end` is the end of the log.
    pub(super) fn maintain(
        &mut self,
        states: &mut ProducerStates,
        now_ms: u64,
        wall_ms: u64,
        committed: Offset,
        end: Offset,
    ) {
        let notes = self.refused.len();
        self.refused.retain(|_, note| now_ms < note.until_ms);
        self.memory.refused_count.fetch_sub(notes - self.refused.len(), Relaxed);

        let (idle_ms, limit_bytes) = (self.memory.idle_ms, self.memory.share.limit_bytes);
        let last = self.marks.back().copied();
        if last.map_or(self.idle_below, |(_, offset)| offset) < committed
            && last.is_none_or(|(at_ms, _)| at_ms + idle_ms / MARKS <= now_ms)
        {
            self.marks.push_back((now_ms, committed));
        }
        while let Some(&(at_ms, offset)) = self.marks.front()
            && at_ms + idle_ms <= now_ms
        {
            self.marks.pop_front();
            self.idle_below = offset;
        }
        let idle_below = self.idle_below;
        self.evict(states, limit_bytes / 2, EVICTIONS_MAX, |it| it.last_offset < idle_below);

        let (opened_ms, opened_end) = *self.opened.get_or_insert((now_ms, end));
        if opened_ms + GRACE_MS <= now_ms {
            let (below, before_ms) = (opened_end.min(committed), self.idle_before_ms(wall_ms));
            let was_idle = |it: &Producer| it.last_offset < below && it.last_ms < before_ms;
            self.evict(states, limit_bytes / 10 * 7, EVICTIONS_MAX, was_idle);
        }
    }

    /// For batches that were written long before they are read or copied. Well above the limit, evicts
    /// as many producers with old timestamps as were added since there were `before`.
    pub(super) fn replayed(&mut self, states: &mut ProducerStates, before: usize, wall_ms: u64) {
        let ceiling_bytes = self.memory.share.limit_bytes / 4 * 5;
        let (added, before_ms) =
            (self.charged().saturating_sub(before), self.idle_before_ms(wall_ms));
        self.evict(states, ceiling_bytes, added, |it| it.last_ms < before_ms);
    }

    fn idle_before_ms(&self, wall_ms: u64) -> TimestampMs {
        i64::try_from(wall_ms.saturating_sub(self.memory.idle_ms)).unwrap_or(0)
    }

    /// Evicts up to `count_max` idle producers while the broker has more than `target_bytes`.
    fn evict(
        &mut self,
        states: &mut ProducerStates,
        target_bytes: usize,
        count_max: usize,
        is_idle: impl Fn(&Producer) -> bool,
    ) {
        let surplus =
            self.memory.share.used().saturating_sub(target_bytes).div_ceil(PRODUCER_BYTES);
        let evicted = states.evict_oldest(surplus.min(count_max), is_idle);
        if evicted > 0 {
            self.memory.share.evictions.fetch_add(evicted as u64, Relaxed);
            self.unsaved_evictions += evicted;
            self.charge(states);
        }
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        self.set_charged(0, 0);
        self.memory.refused_count.fetch_sub(self.refused.len(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tidemark_coordinator::producer_state::Content;
    use tidemark_protocol::batch::{Batch, BatchBuilder, Compression, with_producer};

    use super::*;
    use crate::producers::Producers;

    const IDLE_MS: u64 = 600_000;
    /// Every batch has the timestamp 0, which is long ago.
    const WALL_MS: u64 = 1 << 40;

    struct Replica {
        limit: Limit,
        states: ProducerStates,
    }

    fn header(producer_id: i64, sequence: i32) -> BatchHeader {
        batch(producer_id, sequence).header
    }

    fn batch(producer_id: i64, sequence: i32) -> Batch {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(0, None, None, &[]);
        Batch::parse(&mut with_producer(&builder.build().unwrap(), producer_id, 0, sequence))
            .unwrap()
    }

    fn memory(producers: usize) -> Arc<ProducerMemory> {
        ProducerMemory::new(producers * PRODUCER_BYTES, IDLE_MS)
    }

    impl Replica {
        fn new(memory: &Arc<ProducerMemory>) -> Self {
            Self { limit: Limit::new(Arc::clone(memory)), states: ProducerStates::new() }
        }

        fn append(&mut self, producers: std::ops::Range<i64>) {
            for id in producers {
                let header =
                    BatchHeader { base_offset: self.states.next_offset(), ..header(id, 0) };
                self.states.replay(&header, Content::Data);
            }
            self.limit.charge(&self.states);
        }

        fn admits(&mut self, producer_id: i64, sequence: i32, now_ms: u64) -> bool {
            let headers = [header(producer_id, sequence)];
            let has_room = self.limit.has_room(headers.iter(), now_ms);
            if !has_room {
                self.limit.refuse(headers.iter(), now_ms);
            }
            has_room
        }

        fn maintain(&mut self, now_ms: u64) -> Vec<i64> {
            let end = self.states.next_offset();
            self.limit.maintain(&mut self.states, now_ms, WALL_MS, end, end);
            self.states.producers().map(|(id, _)| id).collect()
        }
    }

    #[test]
    fn replicas_share_the_limit_and_only_idle_producers_make_room() {
        let memory = memory(8);
        let (mut leader, mut follower) = (Replica::new(&memory), Replica::new(&memory));
        follower.maintain(0);
        follower.append(0..2);
        follower.maintain(1);
        follower.append(2..8);
        assert!(!leader.admits(100, 0, 2));
        assert_eq!(follower.maintain(IDLE_MS).len(), 8, "old timestamps do not count");
        assert_eq!(follower.maintain(IDLE_MS + 1), [2, 3, 4, 5, 6, 7]);
        assert!(leader.admits(100, 0, IDLE_MS + 1));
        assert_eq!(follower.maintain(3 * IDLE_MS), [4, 5, 6, 7], "half of the limit stays");
        drop((leader, follower));
        assert_eq!((memory.share.used(), memory.refused_count.load(Relaxed)), (0, 0));
    }

    #[test]
    fn no_batch_overtakes_a_refused_one() {
        let memory = memory(4);
        let (mut leader, mut other) = (Replica::new(&memory), Replica::new(&memory));
        other.append(0..4);
        // There is memory for a note about the first only.
        assert!(!leader.admits(100, 5, 0) && !leader.admits(101, 0, 0));
        drop(other);
        assert!(!leader.admits(100, 6, 1) && !leader.admits(101, 1, 1));
        assert!(leader.admits(101, 0, 2));
        assert!(!leader.admits(100, 6, IN_FLIGHT_MS) && leader.admits(100, 5, IN_FLIGHT_MS));
        leader.maintain(IN_FLIGHT_MS);
        assert!(leader.admits(100, 6, IN_FLIGHT_MS) && leader.admits(102, 9, IN_FLIGHT_MS));
    }

    #[test]
    fn an_appended_retry_makes_room_for_the_next_refusal() {
        // There is memory for one note.
        let memory = memory(4);
        let mut producers = Producers::new(Arc::clone(&memory), 0);
        for (id, offset) in [(100, 0), (101, 1)] {
            let retried = batch(id, 5);
            assert!(producers.await_retry(&retried.header, 7));
            assert!(!producers.await_retry(&header(200, 5), 7));
            assert_eq!(producers.refused_ms(&retried.header), Some(7));
            producers.appended(&[retried], offset);
        }
        assert_eq!(memory.share.refusals.load(Relaxed), 2);
    }

    #[test]
    fn stored_state_above_the_limit_loads_and_shrinks_after_a_grace_period() {
        let mut replica = Replica::new(&memory(10));
        replica.append(0..50);
        assert_eq!(replica.maintain(0).len(), 50);
        assert_eq!(replica.maintain(GRACE_MS - 1).len(), 50);
        assert_eq!(replica.maintain(GRACE_MS), (43..50).collect::<Vec<_>>());
    }

    #[test]
    fn replaying_old_batches_stops_growing_above_the_limit() {
        let mut replica = Replica::new(&memory(8));
        for id in 0..100 {
            let before = replica.limit.charged();
            replica.append(id..id + 1);
            replica.limit.replayed(&mut replica.states, before, WALL_MS);
        }
        assert_eq!(replica.maintain(0), (90..100).collect::<Vec<_>>());
    }
}
