//! A shard's use of the journal: which flushes go through it, and when their segments are synced.
//!
//! Every log with journal entries is synced once per *cycle*, so that the journal's space can be
//! reused. Each partition has a fixed phase in the cycle, which spreads the fsyncs evenly and keeps
//! them from delaying commits. See `docs/design/journal.md`.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    hash::BuildHasher,
    time::Duration,
};

use foldhash::fast::FixedState;
use tidemark_protocol::TopicPartition;
use tidemark_runtime::disk::Journal;
use tidemark_storage::{JournalReceipt, Journaled};

use super::{Shard, ShardContext, commit::Appended, partition::Partition};
use crate::flusher::{FlushKind, LogToken};

/// The longest cycle. Linux writes back older dirty pages by itself, in bursts.
const CYCLE_MS_MAX: u64 = 30_000;
/// The resolution of phases.
const STEPS_PER_CYCLE: u64 = 1 << 16;
/// How often an otherwise idle shard looks for segments to sync.
const IDLE_WAKE: Duration = Duration::from_secs(1);
/// A log is synced before its phase when it has journaled this much. Commits queue behind the sync in
/// the device, so its size decides their tail latency.
const UNSYNCED_BYTES_MAX: u64 = 1 << 20;

/// The journal entries of a shard's partitions.
#[derive(Debug, Default)]
pub(super) struct Journaling {
    /// Entries that wait for their commit, in order. The journal bounds their number.
    receipts: VecDeque<(TopicPartition, LogToken, JournalReceipt)>,
    /// The last frame with entries of this pass.
    unrequested: Option<u64>,
    /// When each log with entries is to be synced, in steps.
    syncs: BinaryHeap<Reverse<(u64, TopicPartition)>>,
}

impl Journaling {
    /// How long the shard may sleep.
    pub(super) fn wake_in(&self) -> Option<Duration> {
        (!self.syncs.is_empty()).then_some(IDLE_WAKE)
    }
}

/// The progress of the cycles, in steps. Time advances it, and so do journal writes: half the
/// journal's capacity is a whole cycle.
fn steps(journal: &Journal, now_ms: u64) -> u64 {
    let part = |amount: u64, cycle: u64| {
        let steps = u128::from(amount) * u128::from(STEPS_PER_CYCLE) / u128::from(cycle.max(1));
        u64::try_from(steps).expect("fewer than 2^48 cycles")
    };
    part(now_ms, CYCLE_MS_MAX) + part(journal.committed_bytes(), journal.capacity_bytes() / 2)
}

/// The first step after `now` at the partition's phase.
fn next_sync(id: TopicPartition, now: u64) -> u64 {
    let phase = FixedState::default().hash_one(id);
    now + 1 + phase.wrapping_sub(now + 1) % STEPS_PER_CYCLE
}

impl Partition {
    /// Returns whether the journal will make everything durable that was appended so far.
    pub(super) fn write_to_journal(&mut self, context: &mut ShardContext) -> bool {
        let Some(committer) = context.flusher.committer() else { return false };
        let bytes = self.log.uncovered_bytes();
        let journaling = &mut context.journaling;
        match self.log.write_to_journal(committer.journal()) {
            Journaled::Queued(receipt) => {
                journaling.unrequested = Some(receipt.sequence());
                self.appended = Appended::default();
                journaling.receipts.push_back((self.view.id, self.token.clone(), receipt));
                self.schedule_sync(context);
                self.journaled_bytes += bytes;
                if self.journaled_bytes >= UNSYNCED_BYTES_MAX {
                    self.begin_sync(FlushKind::Background, context);
                }
                true
            }
            Journaled::Covered => true,
            Journaled::NoRoom => {
                context.metrics.disk().journal_was_full();
                committer.check_space();
                false
            }
            Journaled::Bypassed => false,
        }
    }

    /// Schedules a sync of the log for its next phase, if the journal holds entries of it.
    pub(super) fn schedule_sync(&mut self, context: &mut ShardContext) {
        if let Some(committer) = context.flusher.committer()
            && self.log.pins_journal()
            && !std::mem::replace(&mut self.is_sync_scheduled, true)
        {
            let due = next_sync(self.view.id, steps(committer.journal(), context.now_ms));
            context.journaling.syncs.push(Reverse((due, self.view.id)));
        }
    }
}

impl Shard {
    /// Has the entries of this pass written.
    pub(super) fn request_frames(&mut self) {
        let ShardContext { flusher, journaling, sender, .. } = &mut self.context;
        if let Some((committer, last)) = flusher.committer().zip(journaling.unrequested.take()) {
            committer.await_frame(sender, last);
        }
    }

    /// Begins the syncs that are due in the cycle.
    pub(super) fn sync_journaled(&mut self) {
        let ShardContext { flusher, journaling, now_ms, .. } = &self.context;
        let Some(committer) = flusher.committer() else { return };
        if journaling.syncs.is_empty() {
            return;
        }
        let now = steps(committer.journal(), *now_ms);
        while let Some(&Reverse((due, id))) = self.context.journaling.syncs.peek()
            && due <= now
        {
            self.context.journaling.syncs.pop();
            let Some(partition) = self.partitions.get_mut(&id) else { continue };
            partition.is_sync_scheduled = false;
            if partition.log.pins_journal() {
                // If a sync is in progress, its end schedules the next.
                partition.begin_sync(FlushKind::Background, &mut self.context);
            }
        }
    }

    /// Applies the entries that are committed, or fails their partitions if the journal has failed.
    pub(super) fn journal_committed(&mut self) {
        let Some(committer) = self.context.flusher.committer() else { return };
        let journal = committer.journal().clone();
        // Read first: no frame is committed after a failure.
        let has_failed = journal.has_failed();
        while let Some((.., receipt)) = self.context.journaling.receipts.front() {
            let is_committed = journal.is_committed(receipt.sequence());
            if !is_committed && !has_failed {
                break;
            }
            let (id, token, receipt) =
                self.context.journaling.receipts.pop_front().expect("it was there");
            // The partition may have been removed, or removed and added again.
            let found = self.partitions.get_mut(&id).filter(|found| found.token == token);
            let Some(partition) = found else { continue };
            if is_committed {
                partition.log.finish_journal_write(&journal, receipt);
                partition.report_flushed(&mut self.context);
            } else {
                partition.failed("journal commit failed", &mut self.context);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::TopicId;

    use super::*;

    #[test]
    fn syncs_are_due_within_a_cycle_and_spread_over_it() {
        let (now, mut tenths) = (123_456, [0; 10]);
        for partition in 0..1000 {
            let id = (TopicId([7; 16]), partition).into();
            let due = next_sync(id, now);
            assert!((now + 1..=now + STEPS_PER_CYCLE).contains(&due));
            assert_eq!(next_sync(id, due), due + STEPS_PER_CYCLE);
            tenths[usize::try_from((due - now - 1) * 10 / STEPS_PER_CYCLE).unwrap()] += 1;
        }
        assert!(tenths.iter().all(|count| (50..150).contains(count)), "{tenths:?}");
    }
}
