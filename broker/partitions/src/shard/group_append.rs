//! Group append: consecutive queued produce requests for one partition are appended with a single
//! write.
//!
//! A write takes the same two microseconds for one small batch as for thirty, and a large write
//! needs fewer page cache folios. Nothing waits for a group to form, and each request gets the same
//! response as it would alone.

use super::{AppendRequest, Command, Shard, ShardContext, partition::Partition};
use crate::producers::Admitted;

/// Maximum number of requests in a group.
const REQUESTS_MAX: usize = 64;
/// Maximum size of a group. Larger writes are no cheaper, and delay the first response.
const BYTES_MAX: u64 = 512 << 10;

impl AppendRequest {
    /// Whether the same checks admit both requests. Transactional and coordinator writes are
    /// checked individually.
    fn is_like(&self, other: &Self) -> bool {
        let is_plain = |one: &Self| one.transactional_id.is_none() && one.base_offset.is_none();
        let terms = |one: &Self| (one.partition, one.leader_epoch, one.acks);
        is_plain(self) && is_plain(other) && terms(self) == terms(other)
    }
}

impl Shard {
    /// Groups `first` with up to `more_max` compatible requests that follow it.
    pub(super) fn take_group(
        &mut self,
        first: AppendRequest,
        more_max: usize,
    ) -> Vec<AppendRequest> {
        let Some(partition) = self.partitions.get(&first.partition) else { return vec![first] };
        // A group must not exceed the log's size limit where its requests would not, nor overfill a
        // segment.
        let config = partition.log.config();
        let bytes_max = BYTES_MAX.min(config.max_batch_bytes).min(config.segment_bytes);
        let requests_max = REQUESTS_MAX.min(1 + more_max);
        let (mut bytes, waiting) = (first.bytes(), self.deferred.len() + self.mailbox.len());
        let mut group = Vec::with_capacity(requests_max.min(1 + waiting));
        group.push(first);
        while group.len() < requests_max
            && let Some(command) = self.next_command()
        {
            match command {
                Command::Produce(next)
                    if next.is_like(&group[0]) && bytes + next.bytes() <= bytes_max =>
                {
                    bytes += next.bytes();
                    group.push(next);
                }
                other => {
                    self.deferred.push_front(other);
                    break;
                }
            }
        }
        group
    }

    pub(super) fn produce_group(&mut self, mut group: Vec<AppendRequest>) {
        if group.len() > 1
            && let Some(partition) = self.partitions.get_mut(&group[0].partition)
        {
            partition.append_group(&mut group, &mut self.context);
        }
        for request in group {
            self.produce(request);
        }
    }
}

impl Partition {
    /// Appends all requests or none, because a duplicate or rejected request needs its own
    /// response.
    fn append_group(&mut self, group: &mut Vec<AppendRequest>, context: &mut ShardContext) {
        let began = context.clock.now();
        let AppendRequest { acks, leader_epoch, .. } = group[0];
        let disk = self.disk_state(context);
        let Ok(epoch) = self.may_append(disk, acks, leader_epoch, context) else { return };
        if group
            .iter()
            .any(|one| self.needs_retry(one, context) || self.would_overtake(one, context))
        {
            return;
        }
        let mut batches = Vec::with_capacity(group.len());
        batches.extend(group.iter().flat_map(|one| &one.batches).cloned());
        if !self.producers.has_room(&batches, context.now_ms) {
            return;
        }
        let Ok(Admitted::New) = self.admit(&batches, None, false) else {
            return;
        };
        match self.write(&batches, acks, epoch, context) {
            Ok(mut offset) => {
                for request in group.drain(..) {
                    offset = self.appended(request, offset, began, context);
                }
            }
            Err(failure) => group.drain(..).for_each(|one| one.refuse(failure.clone(), context)),
        }
    }
}
