//! A shard's use of the write cache: which appends may stay in memory, and for how long.
//!
//! A batch may be cached only if nothing is acknowledged before its flush, because `kill -9` loses
//! the cache. See `docs/design/journal.md`.

use std::{collections::VecDeque, time::Duration};

use tidemark_protocol::{TopicPartition, batch::Batch, messages::Acks};
use tidemark_replication::StorageDurability;
use tidemark_storage::WritePolicy;

use super::{Shard, ShardContext, partition::Partition};
use crate::flusher::FlushKind;

/// A batch is written to its segment after about this time.
const CACHED_MS_MAX: u64 = 5_000;
/// How much longer it may wait for a pass that happens anyway, before the shard is woken for it.
const GRACE_MS: u64 = 500;
/// The most caches that one pass writes for their age. Those of partitions that became active
/// together are due together, and would delay requests.
const WRITES_PER_PASS_MAX: usize = 2;

/// The partitions that may have cached batches, each with the time at which they are due.
#[derive(Debug, Default)]
pub(super) struct CachedPartitions(VecDeque<(u64, TopicPartition)>);

impl CachedPartitions {
    /// How long the shard may sleep.
    pub(super) fn wake_in(&self, now_ms: u64) -> Option<Duration> {
        let (due_ms, _) = self.0.front()?;
        Some(Duration::from_millis((due_ms + GRACE_MS).saturating_sub(now_ms)))
    }
}

impl Partition {
    /// How a leader writes the batches of a request with these acks.
    pub(super) fn write_policy(&self, acks: Acks, context: &ShardContext) -> WritePolicy {
        if acks == Acks::All { self.replicated_write_policy(context) } else { WritePolicy::Through }
    }

    /// How batches are written that count only for the high watermark. With `durability=disk`, that
    /// waits for their flush.
    pub(super) fn replicated_write_policy(&self, context: &ShardContext) -> WritePolicy {
        let is_flushed_first = self.replica.config().durability == StorageDurability::Disk;
        let is_journaled = context.flusher.committer().is_some();
        if is_flushed_first && is_journaled { WritePolicy::Behind } else { WritePolicy::Through }
    }

    /// Whether the batches can be appended without touching a file.
    pub(super) fn stays_in_memory<'a>(
        &self,
        policy: WritePolicy,
        batches: impl IntoIterator<Item = &'a Batch>,
    ) -> bool {
        policy == WritePolicy::Behind && self.log.has_cache_room(batches)
    }

    /// Schedules the write of the batches that an append has left in the cache.
    pub(super) fn schedule_write(&mut self, context: &mut ShardContext) {
        if self.write_due_ms.is_none() && self.log.cached_bytes() > 0 {
            let due_ms = *self.write_due_ms.insert(context.now_ms + CACHED_MS_MAX);
            context.cached.0.push_back((due_ms, self.view.id));
        }
    }

    /// Precedes an assignment. With `memory`, batches count for the high watermark before their flush.
    pub(super) fn set_durability(
        &mut self,
        durability: StorageDurability,
        context: &mut ShardContext,
    ) {
        let is_memory = durability == StorageDurability::Memory;
        if let Err(error) = self.log.allow_unflushed_commits(is_memory) {
            self.failed(&format!("write to {}: {error}", self.view.name()), context);
        }
    }
}

impl Shard {
    /// Writes the oldest caches, if they are due or memory is short.
    pub(super) fn write_behind(&mut self) {
        let mut written = 0;
        while let Some(&(due_ms, id)) = self.context.cached.0.front() {
            // The partition may have been removed, or removed and added again.
            let found = self.partitions.get_mut(&id).filter(|it| it.write_due_ms == Some(due_ms));
            if let Some(partition) = found {
                let is_due = due_ms <= self.context.now_ms && written < WRITES_PER_PASS_MAX;
                if !is_due && !partition.log.is_write_cache_short() {
                    return;
                }
                written += usize::from(partition.log.cached_bytes() > 0);
                partition.write_due_ms = None;
                if partition.log.write_cached().is_err() {
                    // The sync tries again, and reports the error.
                    partition.begin_sync(FlushKind::Background, &mut self.context);
                }
            }
            self.context.cached.0.pop_front();
        }
    }
}
