//! Keeps each batch from the step in which it is appended until it is committed. The checks of
//! producers, transactions and the bucket get these copies, so compaction, offloading, damage and
//! repair hide nothing from them.

use std::collections::{BTreeMap, btree_map::Entry};

use bytes::Bytes;
use tidemark_protocol::{
    LeaderEpoch, Offset, TopicPartition,
    batch::{Batch, batches},
};

use super::Mark;
use crate::sim::core::Micros;

/// A batch that has just been committed.
#[derive(Debug)]
pub struct CommittedBatch {
    pub partition: TopicPartition,
    pub batch: Batch,
    /// When its leader appended it.
    pub appended_us: Micros,
}

#[derive(Debug, Default)]
pub struct Appends {
    /// The batches that are not committed, by their last offset and their epoch.
    pending: BTreeMap<TopicPartition, BTreeMap<(Offset, LeaderEpoch), CommittedBatch>>,
    /// The committed batches that have not been scanned yet, in the order of their commits.
    pub unscanned: Vec<CommittedBatch>,
    pub now_us: Micros,
}

impl Appends {
    /// Keeps the intact batches among `bytes` that end above `committed_end`.
    pub(super) fn record(
        &mut self,
        partition: TopicPartition,
        bytes: Bytes,
        committed_end: Offset,
    ) {
        let pending = self.pending.entry(partition).or_default();
        for batch in batches(bytes).map_while(Result::ok) {
            let (last_offset, epoch) = (batch.header.last_offset(), batch.header.leader_epoch);
            if last_offset >= committed_end
                && let Entry::Vacant(place) = pending.entry((last_offset, epoch))
                && batch.verify_crc().is_ok()
            {
                place.insert(CommittedBatch { partition, batch, appended_us: self.now_us });
            }
        }
    }

    /// Commits the record at `offset`. The last record of a batch releases it to the scan.
    pub(super) fn commit(&mut self, partition: TopicPartition, offset: Offset, mark: Mark) {
        let pending = self.pending.entry(partition).or_default();
        while let Some(first) = pending.first_entry().filter(|first| first.key().0 <= offset) {
            let (key, batch) = first.remove_entry();
            if key == (offset, mark.epoch) {
                self.unscanned.push(batch);
            }
        }
    }
}
