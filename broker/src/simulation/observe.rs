//! Exposes a simulated broker to the oracles: its state, the changes to its replicas, and the
//! contents of their logs.

use std::sync::{Arc, MutexGuard};

use bytes::{Bytes, BytesMut};
use tidemark_controller::{
    Committed, EntryId, Image, IncarnationId, LogEntry, Quorum, QuorumStatus, RaftQuorum,
};
use tidemark_protocol::{
    BrokerEpoch, LeaderEpoch, Offset, TopicPartition,
    messages::{AbortedRecords, Isolation, StablePart},
};
use tidemark_replication::FollowerStatus;
use tidemark_runtime::disk::Disk;
use tidemark_storage::{ReadError, ReadOutcome, Residency};

use super::{Applied, ReplicaSnapshot, Reports, Runner, SimBroker, sandbox::lock};

/// Most bytes read at once.
const READ_BYTES_MAX: usize = 16 << 20;

impl SimBroker {
    /// The oracles take out what they have checked.
    pub fn reports(&self) -> MutexGuard<'_, Reports> {
        lock(&self.sandbox.reports)
    }

    pub fn incarnation(&self) -> IncarnationId {
        self.broker.incarnation
    }

    /// The metadata by which the broker answers requests.
    pub fn image(&self) -> Arc<Image> {
        self.broker.image()
    }

    /// The metadata index up to which its partitions match the metadata.
    pub fn assigned_index(&self) -> u64 {
        *self.broker.assigned.borrow()
    }

    pub fn quorum(&self) -> Option<QuorumStatus> {
        self.controller.as_ref().map(|controller| controller.quorum().status())
    }

    pub fn broker_epoch(&self) -> Option<BrokerEpoch> {
        self.broker.registration.borrow().epoch
    }

    /// Whether it is registered and not fenced.
    pub fn is_active(&self) -> bool {
        self.broker.registration.borrow().active
    }

    pub fn is_terminated(&self) -> bool {
        self.signal.has_started()
    }

    pub fn has_ended(&self) -> bool {
        lock(&self.sandbox.state).has_ended
    }

    /// Whether a failed flush keeps the directory from taking writes, those of metadata included.
    pub fn has_disk_failed(&self) -> bool {
        self.broker.disk_watch.failure().is_some()
    }

    /// Tasks of this process, and requests that wait for its controller.
    pub fn waiting(&self) -> usize {
        let controller = self.controller.as_ref().map_or(0, Runner::unanswered);
        controller + self.executor.task_count()
    }

    /// Replicas of which something has changed since the last call, with what their leaders know of
    /// followers.
    pub fn observe(&mut self) -> Vec<(ReplicaSnapshot, Vec<FollowerStatus>)> {
        let mut changed = Vec::new();
        for shard in &self.shards {
            for (id, glance) in shard.glances() {
                if self.fingerprints.insert(id, glance) != Some(glance) {
                    changed.extend(shard.look_at(id));
                }
            }
        }
        changed
    }

    /// Forgets replicas that are gone, so that [`SimBroker::observe`] shows one that comes back.
    pub fn forget_removed(&mut self) {
        self.fingerprints.retain(|id, _| self.broker.partitions.get(*id).is_some());
    }

    /// Whether the log of a partition is here, open or not.
    pub fn holds(&self, id: TopicPartition) -> bool {
        self.broker.partitions.get(id).is_some() || self.broker.partitions.is_unopened(id)
    }

    /// How far a consumer can read. `None`: the broker does not serve it the partition in this epoch.
    pub fn readable_end(
        &self,
        id: TopicPartition,
        leader_epoch: Option<LeaderEpoch>,
        isolation: Isolation,
        has_rack: bool,
    ) -> Option<Offset> {
        let view = self.broker.partitions.get(id)?;
        let is_expected = |epoch| leader_epoch.is_none_or(|expected| expected == epoch);
        if !(has_rack && view.follower_epoch().is_some_and(is_expected)) {
            view.leader_epoch(leader_epoch).ok()?;
        }
        Some(match isolation {
            Isolation::ReadUncommitted => view.high_watermark(),
            Isolation::ReadCommitted => view.last_stable_offset(),
        })
    }

    /// Whether the record at `offset`, if it exists, is only in the bucket.
    pub fn is_remote(&self, id: TopicPartition, offset: Offset) -> bool {
        self.broker.partitions.get(id).is_some_and(|view| view.is_read_remotely(offset))
    }

    /// Whether records were acknowledged above the high watermark. Readers wait for their fsync.
    pub fn has_acknowledged_early(&self, id: TopicPartition) -> bool {
        let view = self.broker.partitions.get(id);
        view.is_some_and(|view| view.has_acknowledged_from(view.high_watermark()))
    }

    /// What a replica would tell a consumer that reads all its committed transactions at once.
    pub fn stable_part(&self, id: TopicPartition) -> Option<StablePart> {
        let view = self.broker.partitions.get(id)?;
        let aborted = view.aborted(view.reader.log_start_offset()..Offset::MAX);
        let aborted = aborted.into_iter().map(|one| AbortedRecords {
            producer_id: one.producer_id,
            first_offset: one.first_offset,
            last_offset: one.last_offset,
        });
        let last_stable_offset = view.last_stable_offset();
        Some(StablePart { last_stable_offset, aborted: aborted.collect() })
    }

    /// What the log holds from one offset to another, committed or not: as much of it as can be
    /// read. Damage is left out.
    pub fn read_log(&self, id: TopicPartition, from: Offset, to: Offset) -> Bytes {
        let Some(view) = self.broker.partitions.get(id) else { return Bytes::new() };
        let mut all = BytesMut::new();
        let (mut offset, mut end) = (from, to);
        while offset < to {
            match view.reader.read(offset, end, READ_BYTES_MAX, Residency::Any) {
                Ok(ReadOutcome::Batches { bytes, next_offset }) if next_offset > offset => {
                    all.extend_from_slice(&bytes);
                    offset = next_offset;
                    if offset >= end {
                        end = to;
                    }
                }
                // Found just now: what comes before it can be read.
                Err(ReadError::Corrupt { range }) if range.start > offset && range.start < end => {
                    end = range.start;
                }
                Err(ReadError::Corrupt { range }) if range.end > offset => {
                    (offset, end) = (range.end, to);
                }
                _ => break,
            }
        }
        all.freeze()
    }
}

impl SimBroker {
    /// The first offset at which the broker knows its replica to be damaged.
    pub fn damaged_from(&self, id: TopicPartition) -> Option<Offset> {
        self.broker.partitions.get(id)?.reader.damaged_from()
    }

    /// Whether `cluster health` would report damage on this broker.
    pub fn reports_damage(&self) -> bool {
        self.broker.reports_damage()
    }

    /// Whether this follower refuses to truncate committed records that its leader lacks.
    pub fn refuses_truncation(&self, id: TopicPartition) -> bool {
        let view = self.broker.partitions.get(id);
        view.is_some_and(|view| view.candidacy.refused_truncation().is_some())
    }

    /// The ids of the producers that a replica remembers.
    pub fn producer_ids(&self, id: TopicPartition) -> Option<Vec<i64>> {
        self.shards.iter().find_map(|shard| shard.producer_ids(id))
    }

    /// The last offset of the oldest batch of a producer that a replica remembers.
    pub fn oldest_batch(&self, id: TopicPartition, producer_id: i64) -> Option<Offset> {
        self.shards.iter().find_map(|shard| shard.oldest_batch(id, producer_id))
    }
}

/// What a controller's disk says was committed: the newest snapshot, and the entries behind it.
pub(super) fn recovered(quorum: &RaftQuorum<Disk>) -> Vec<Applied> {
    let committed = |from_index, previous_term| {
        let entries = quorum.encoded_entries(from_index, previous_term, usize::MAX)?;
        Some(entries.into_iter().map(|(EntryId { index, term }, bytes)| {
            let records = LogEntry::decode(&bytes).expect("the controller has read it").records;
            Applied::Entry(Committed { index, term, records })
        }))
    };
    if let Some(entries) = committed(0, 0) {
        return entries.collect();
    }
    let Some(snapshot) = quorum.latest_snapshot() else { return Vec::new() };
    let image = Image::from_snapshot(&snapshot.bytes).expect("the controller has read it");
    let entries = committed(snapshot.index, snapshot.term).into_iter().flatten();
    std::iter::once(Applied::Snapshot(Arc::new(image))).chain(entries).collect()
}
