//! Requests to the other replicas of a corrupt partition.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use bytes::Bytes;
use tidemark_partitions::{shard::RepairCommand, view::PartitionView};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, LeaderEpoch, Offset, TopicPartition,
    batch::batches,
    messages::{FetchPartition, FetchRequest, Isolation, ReadReplicaRequest, ReadReplicaResponse},
};

use super::pace;
use crate::Node;

/// The longest wait for a response, which may need a disk.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes that a leader verifies for one request.
const STEP_BYTES: u32 = 1 << 20;

/// Asks other brokers for one round of attempts. One that does not respond is not asked again, so
/// that it delays only one partition.
pub(crate) struct OtherReplicas<'a> {
    node: &'a Node,
    unreachable: BTreeMap<BrokerId, Failure>,
}

impl<'a> OtherReplicas<'a> {
    pub(crate) fn new(node: &'a Node) -> Self {
        Self { node, unreachable: BTreeMap::new() }
    }

    pub(crate) async fn read(
        &mut self,
        broker: BrokerId,
        request: ReadReplicaRequest,
    ) -> Result<(ReadReplicaResponse, Bytes), Failure> {
        if let Some(failure) = self.unreachable.get(&broker) {
            return Err(failure.clone());
        }
        let peers = self.node.control.peers();
        let response = peers.ask(broker, &request, TIMEOUT).await;
        if let Err(failure) = &response
            && (failure.code == ErrorCode::Timeout || !peers.is_connected(broker))
        {
            self.unreachable.insert(broker, failure.clone());
        }
        response
    }

    /// Whether a replica knows of no corruption, even after it has verified the batch at `offset`.
    /// One of an earlier release cannot say, and hands the leadership on if it finds any.
    pub(crate) async fn is_intact(
        &mut self,
        broker: BrokerId,
        partition: TopicPartition,
        offset: Offset,
    ) -> bool {
        let request = ReadReplicaRequest::new(partition, offset..offset + 1, true);
        match self.read(broker, request).await {
            Ok((response, _)) => response.damaged_from.is_none(),
            Err(failure) => failure.code == ErrorCode::UnsupportedApi,
        }
    }

    /// Whether the leader has an intact copy of all that a truncation would discard from `offsets`,
    /// apart from records that it has deleted or that were never committed.
    pub(super) async fn verify_leader(
        &mut self,
        leader: BrokerId,
        epoch: LeaderEpoch,
        view: &PartitionView,
        offsets: Range<Offset>,
    ) -> Result<bool, Failure> {
        let (mut first, mut next) = (offsets.start, offsets.start);
        while next < offsets.end {
            let request = ReadReplicaRequest::new(view.id, next..offsets.end, true);
            let response = match self.read(leader, request).await {
                Err(failure) if failure.code == ErrorCode::UnsupportedApi => {
                    return self.verify_by_fetching(leader, epoch, view, offsets).await;
                }
                response => response?.0,
            };
            if response.leader_epoch != Some(epoch) {
                let message = format!("broker {leader} does not lead in epoch {epoch}");
                return Err(Failure::new(ErrorCode::NotLeader, message));
            }
            if response.removals_end > first && first > view.reader.log_start_offset() {
                // A follower whose log ends before a dropped tombstone discards all of it.
                (first, next) = (0, view.reader.log_start_offset());
            } else if next >= response.log_end_offset {
                let end = response.log_end_offset;
                let lacks_committed = end < view.high_watermark()
                    || RepairCommand::ask(view, |reply| RepairCommand::IsProtected(end, reply))
                        .await?;
                return Ok(response.damaged_from.is_none() && !lacks_committed);
            } else if response.next_offset.max(response.log_start_offset) > next {
                next = response.next_offset.max(response.log_start_offset);
                pace(STEP_BYTES as usize).await;
            } else {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Like [`Self::verify_leader`], for a leader of an earlier release. It verifies what it serves
    /// to consumers, which get only committed records.
    async fn verify_by_fetching(
        &mut self,
        leader: BrokerId,
        epoch: LeaderEpoch,
        view: &PartitionView,
        offsets: Range<Offset>,
    ) -> Result<bool, Failure> {
        let image = self.node.image();
        let topic = image.topic_by_id(view.id.topic_id);
        let is_compacted = topic.is_none_or(|topic| topic.config.cleanup_policy.compact);
        let mut offset = if is_compacted { view.reader.log_start_offset() } else { offsets.start };
        while offset < offsets.end {
            let (partition, leader_epoch, max_bytes) = (view.id, Some(epoch), STEP_BYTES);
            let request = FetchRequest {
                max_wait_ms: 0,
                min_bytes: 0,
                max_bytes,
                partitions: vec![FetchPartition { partition, leader_epoch, offset, max_bytes }],
                isolation: Isolation::default(),
            };
            let (response, bytes) =
                self.node.control.peers().ask(leader, &request, TIMEOUT).await?;
            if let Some(Err(failure)) = response.partitions.into_iter().next()
                && failure.code.is_retriable()
            {
                return Err(failure);
            }
            pace(bytes.len()).await;
            let intact =
                batches(bytes).map_while(|it| it.ok().filter(|it| it.verify_crc().is_ok()));
            match intact.last().map(|batch| batch.header.next_offset()) {
                Some(next) if next > offset => offset = next,
                _ => return Ok(false),
            }
        }
        Ok(true)
    }
}
