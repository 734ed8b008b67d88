//! A leader's answer, as a follower's stream prepares it for the shard.

use std::ops::Range;

use bytes::Bytes;
use tidemark_protocol::{
    BrokerId, Offset, TopicPartition,
    batch::{Batch, BatchError, batches},
    messages::{ReplicaPush, ReplicaRefusal},
};
use tidemark_runtime::disk::Log;
use tidemark_storage::disk::FileSlice;
use tidemark_tiering::boundary::Start;

use super::{ShardContext, partition::Partition};
use crate::loss_reports::decode_end;

/// A leader's answer for one partition.
#[derive(Debug)]
pub struct LeaderAnswer {
    pub(super) leader: BrokerId,
    pub(super) push: ReplicaPush,
    /// Whole batches with valid checksums, or what is wrong with the first invalid one.
    pub(super) batches: Result<Vec<Batch>, String>,
    /// The unconfirmed end that the follower has to store before its position counts.
    pub(super) unconfirmed_end: Option<Offset>,
    deleted_below: Option<Offset>,
    /// The leader's last deleted offsets that had no record.
    pub(super) deleted_markers: Range<Offset>,
}

impl LeaderAnswer {
    /// Splits the payload into batches and checks them. That takes time, so it is no work of
    /// the shard's. `headers_crc`: what the leader says of them.
    pub fn new(leader: BrokerId, push: ReplicaPush, payload: Bytes, headers_crc: u32) -> Self {
        let mut answer = Self {
            leader,
            push,
            batches: Ok(Vec::new()),
            unconfirmed_end: None,
            deleted_below: None,
            deleted_markers: 0..0,
        };
        if headers_crc != FileSlice::from(payload.clone()).headers_crc() {
            let problem = "the batches differ from those that the leader read: they were corrupted in transit, or the leader has since truncated its log";
            answer.batches = Err(problem.to_owned());
        } else if let Some(ReplicaRefusal::Error { .. }) = push.refusal {
            answer.unconfirmed_end = decode_end(&payload);
        } else {
            let checked = batches(payload).map(|batch| {
                let batch = batch?;
                batch.verify_crc()?;
                Ok(batch)
            });
            let checked: Result<_, BatchError> = checked.collect();
            answer.batches = checked.map_err(|error| error.to_string());
        }
        answer
    }

    /// Adds the reason for the leader's log start, and the markers below it.
    #[must_use]
    pub fn explained(self, deleted_below: Option<Offset>, deleted_markers: Range<Offset>) -> Self {
        Self { deleted_below, deleted_markers, ..self }
    }

    /// The leader's start, as far as this answer has it.
    pub(super) fn start(&self) -> Start {
        let local = match self.push.refusal {
            None => self.push.log_start_offset,
            Some(ReplicaRefusal::OutOfRange { log_start_offset, .. }) => log_start_offset,
            Some(_) => return Start::default(),
        };
        Start { local, deleted_below: self.deleted_below }
    }

    pub fn partition(&self) -> TopicPartition {
        self.push.partition
    }

    /// Whether it may make the follower touch a file: to write batches, truncate, start over, record
    /// removals or a doubt, or delete segments.
    pub(super) fn may_block(&self, partition: &Partition, context: &ShardContext) -> bool {
        let (log, policy) = (&partition.log, partition.replicated_write_policy(context));
        let writes = |batches: &Vec<Batch>| {
            cut_batch(log, batches).is_some()
                || !batches.is_empty() && !partition.stays_in_memory(policy, batches)
        };
        let ReplicaPush { refusal, removals_end, log_start_offset, .. } = self.push;
        match refusal {
            _ if log.lacks_deleted_markers(&self.deleted_markers) => true,
            Some(ReplicaRefusal::Diverging { .. } | ReplicaRefusal::OutOfRange { .. }) => true,
            Some(ReplicaRefusal::Error { .. }) => self.unconfirmed_end.is_some(),
            None => {
                removals_end > log.log_end_offset()
                    || log_start_offset > partition.replica.log_start_offset()
                    || partition.lacks_deletion(self.start())
                    || self.batches.as_ref().is_ok_and(writes)
            }
        }
    }
}

/// The first offset of the first batch, if the log is empty and starts among that batch's records.
pub(super) fn cut_batch(log: &Log, batches: &[Batch]) -> Option<Offset> {
    let (header, start) = (batches.first()?.header, log.log_start_offset());
    let is_inside = header.base_offset < start && start < header.next_offset();
    (is_inside && header.record_count > 0 && start == log.log_end_offset())
        .then_some(header.base_offset)
}
