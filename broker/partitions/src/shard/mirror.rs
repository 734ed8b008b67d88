//! What a shard appends for a mirror: the source's batches, and the barrier of a promotion.

use tidemark_coordinator::{ProducerId, producer_state::Marker};
use tidemark_mirror_core::Append;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, TopicPartition,
    batch::{Batch, barrier_keeping, fillers},
    messages::{Acks, Durability},
};
use tidemark_replication::{Event, Produced};
use tokio::sync::oneshot;

use super::{
    Shard, ShardContext, markers,
    partition::Partition,
    produce::{Awaiting, ProduceOutcome},
};
use crate::view::unknown_partition;

#[derive(Debug)]
pub struct MirrorWrite {
    pub partition: TopicPartition,
    pub leader_epoch: LeaderEpoch,
    /// `None` aborts the open transactions and appends a barrier.
    pub append: Option<Append>,
    /// For a barrier: the source's producers with lower ids are forgotten.
    pub kept_from: ProducerId,
    /// When the request expires, in monotonic milliseconds.
    pub deadline_ms: u64,
    /// Answered when the batches are committed.
    pub reply: oneshot::Sender<ProduceOutcome>,
}

impl Shard {
    pub(super) fn write_mirrored(&mut self, write: MirrorWrite) {
        let MirrorWrite { partition: id, leader_epoch, append, kept_from, deadline_ms, reply } =
            write;
        let context = &mut self.context;
        let Some(partition) = self.partitions.get_mut(&id) else {
            return drop(reply.send(Err(unknown_partition(id))));
        };
        let base_offset = partition.log.log_end_offset();
        if let Err(failure) = partition.append_mirrored(append, kept_from, leader_epoch, context) {
            return drop(reply.send(Err(failure)));
        }
        let (token, end_offset) = (context.next_token, partition.log.log_end_offset());
        context.next_token += 1;
        context.awaiting.insert(token, Awaiting::new(reply, context.now));
        let (acks, durability) = (Acks::All, Durability::Topic);
        let produced = Produced { token, acks, durability, deadline_ms, base_offset, end_offset };
        let event = if end_offset > base_offset { Event::Produced } else { Event::Repeated };
        partition.step(event(produced), context);
    }
}

impl Partition {
    fn append_mirrored(
        &mut self,
        append: Option<Append>,
        kept_from: ProducerId,
        epoch: LeaderEpoch,
        context: &mut ShardContext,
    ) -> Result<(), Failure> {
        self.may_append(self.disk_state(context), Acks::All, Some(epoch), context)?;
        let end = self.log.log_end_offset();
        let batches = match append {
            // No producer has ever written here, and the first record gets offset 0.
            None if end == 0 => return Ok(()),
            None => {
                let mut batches = self.abort_markers(u64::MAX, context.wall_ms)?;
                batches.push(barrier_keeping(context.clock.wall_ms(), kept_from));
                batches
            }
            Some(Append { base_offset, skip_to, batches: copied, .. }) if base_offset == end => {
                // The markers of open transactions may be among the skipped offsets, and without
                // them the last stable offset would never move again.
                let mut batches = self.abort_markers(skip_to - end, context.wall_ms)?;
                batches.extend(fillers(end + batches.len() as u64..skip_to));
                batches.extend(copied);
                batches
            }
            Some(Append { base_offset, .. }) => {
                let message = format!("{} ends at {end}, not at {base_offset}", self.view.name());
                return Err(Failure::new(ErrorCode::InvalidUpdateVersion, message));
            }
        };
        let appended = self.log.append_of_any_size(&batches, epoch, context.wall_ms);
        let bytes = appended.map_err(|error| self.not_appended(&error, context))?.bytes;
        self.view.traffic.written(bytes);
        self.producers_wrote(|producers| producers.replay(|it| it.appended(&batches, end)));
        self.grew(bytes, context);
        Ok(())
    }

    /// For the oldest open transactions, at most `count`.
    fn abort_markers(&self, count: u64, wall_ms: u64) -> Result<Vec<Batch>, Failure> {
        let open = self.open_transactions().zip(0..count);
        open.map(|(open, _)| {
            let marker = Marker { commit: false, coordinator_epoch: open.coordinator_epoch.max(0) };
            markers::batch(open.producer, marker, wall_ms)
        })
        .collect()
    }
}
