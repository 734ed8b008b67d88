//! Sends a consumer from the leader to a follower in its rack (KIP-392).
//!
//! The leader cannot know that the consumer is able to read there: the follower may be unreachable
//! for it, or have a corrupt log. So each connection remembers its redirects.
//! If the consumer returns without progress, the leader serves it for a while, and for longer each
//! time.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tidemark_controller::Image;
use tidemark_partitions::view::PartitionView;
use tidemark_protocol::{BrokerId, Offset, TopicPartition};
use tidemark_runtime::memory::{Lease, Pool};

/// How long the leader serves a consumer after its first return, and after many.
const HOLD_MIN: Duration = Duration::from_secs(1);
const HOLD_MAX: Duration = Duration::from_mins(4);
const HOLD_GROWTH: u32 = 4;
/// A later return is not a failure. It is longer than the request timeouts of Kafka's clients, and
/// shorter than the five minutes after which they ask the leader again anyway.
const RETURN_MAX: Duration = Duration::from_mins(2);
/// Estimated memory for a partition.
const ENTRY_BYTES: usize = 128;

/// The recent redirects of one connection. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Redirects(Arc<Mutex<Recent>>);

#[derive(Debug, Default)]
struct Recent {
    entries: HashMap<TopicPartition, Entry>,
    /// Covers the most entries that there have been, because the map keeps its capacity.
    lease: Option<Lease>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The offset at which the consumer was redirected. `None`: it has returned.
    offset: Option<Offset>,
    /// When it was redirected, or returned.
    since: Instant,
    /// How long the leader served it, or serves it, after its last return without progress.
    hold: Duration,
}

impl Redirects {
    /// The follower that a consumer in `rack` should read from at `offset`. The caller passes what
    /// it sends to [`Self::record`].
    pub(super) fn choose(
        &self,
        image: &Image,
        view: &PartitionView,
        rack: &str,
        offset: Offset,
        now: Instant,
    ) -> Option<BrokerId> {
        follower_in(rack, image, view, offset).filter(|_| !self.holds(view.id, offset, now))
    }

    /// Whether the leader has to serve the consumer itself for now.
    fn holds(&self, id: TopicPartition, offset: Offset, now: Instant) -> bool {
        let mut recent = self.lock();
        let Some(entry) = recent.entries.get_mut(&id) else { return false };
        let age = now.duration_since(entry.since);
        match entry.offset {
            None => age < entry.hold,
            Some(redirected_at) if redirected_at == offset && age < RETURN_MAX => {
                let hold = (entry.hold * HOLD_GROWTH).clamp(HOLD_MIN, HOLD_MAX);
                *entry = Entry { offset: None, since: now, hold };
                true
            }
            Some(_) => {
                entry.hold = Duration::ZERO;
                false
            }
        }
    }

    /// Remembers a redirect, if the pool has room for it.
    pub(super) fn record(&self, id: TopicPartition, offset: Offset, now: Instant, pool: &Pool) {
        let Recent { entries, lease } = &mut *self.lock();
        let known = entries.get(&id).map(|entry| entry.hold);
        let bytes = (entries.len() + 1) * ENTRY_BYTES;
        if known.is_some() || lease.get_or_insert_with(|| pool.charge(0)).try_grow(bytes) {
            let hold = known.unwrap_or_default();
            entries.insert(id, Entry { offset: Some(offset), since: now, hold });
        }
    }

    /// Forgets the redirects that no longer matter.
    pub fn expire(&self, now: Instant) {
        let mut recent = self.lock();
        recent.entries.retain(|_, entry| now.duration_since(entry.since) < entry.hold + RETURN_MAX);
        if recent.entries.is_empty() {
            *recent = Recent::default();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Recent> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An in-sync follower in `rack` whose log reaches `offset`. If there are several, the partitions
/// of a topic are spread over them. `None` on a broker that does not lead.
fn follower_in(
    rack: &str,
    image: &Image,
    view: &PartitionView,
    offset: Offset,
) -> Option<BrokerId> {
    let is_near = |id| {
        let broker = image.broker(id);
        broker.is_some_and(|broker| broker.is_eligible() && broker.rack.as_deref() == Some(rack))
    };
    if !image.partition(view.id)?.isr.iter().copied().any(is_near) {
        return None;
    }
    let mut followers = view.followers();
    followers
        .retain(|it| it.is_in_sync && it.is_known && it.log_end_offset >= offset && is_near(it.id));
    Some(followers[(view.id.partition as usize).checked_rem(followers.len())?].id)
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::TopicId;
    use tidemark_runtime::{config::NodeConfig, memory::Memory};

    use super::*;

    const ID: TopicPartition = TopicPartition { topic_id: TopicId([7; 16]), partition: 0 };

    #[test]
    fn a_consumer_that_returns_without_progress_stays_for_longer_each_time() {
        let (redirects, memory) = (Redirects::default(), Memory::of(&NodeConfig::default()));
        let (pool, mut now) = (&memory.fetch_sessions, Instant::now());
        for seconds in [1, 4, 16, 64, 240, 240] {
            let hold = Duration::from_secs(seconds);
            redirects.record(ID, 10, now, pool);
            assert!(redirects.holds(ID, 10, now));
            redirects.expire(now + hold / 2);
            assert!(redirects.holds(ID, 11, now + hold / 2), "it reads at the leader");
            now += hold;
            assert!(!redirects.holds(ID, 11, now));
        }
        redirects.record(ID, 11, now, pool);
        assert!(!redirects.holds(ID, 12, now), "it has read from the follower");
        redirects.record(ID, 12, now, pool);
        assert!(redirects.holds(ID, 12, now));
        assert!(!redirects.holds(ID, 12, now + HOLD_MIN), "earlier failures no longer count");
    }

    #[test]
    fn a_late_return_is_no_failure_and_old_redirects_take_no_memory() {
        let (redirects, memory) = (Redirects::default(), Memory::of(&NodeConfig::default()));
        let (pool, now) = (&memory.fetch_sessions, Instant::now());
        redirects.record(ID, 10, now, pool);
        assert!(!redirects.holds(ID, 10, now + RETURN_MAX));
        assert_eq!(pool.used_bytes(), ENTRY_BYTES);
        redirects.expire(now + RETURN_MAX);
        assert_eq!(pool.used_bytes(), 0);
    }
}
