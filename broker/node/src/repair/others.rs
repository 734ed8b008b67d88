//! Requests to the other replicas of a corrupt partition.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use bytes::Bytes;
use tidemark_partitions::{shard::RepairCommand, view::PartitionView};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, LeaderEpoch, Offset, TopicPartition,
    messages::{ReadReplicaRequest, ReadReplicaResponse},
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
    pub(crate) async fn is_intact(
        &mut self,
        broker: BrokerId,
        partition: TopicPartition,
        offset: Offset,
    ) -> bool {
        let request = ReadReplicaRequest::new(partition, offset..offset + 1, true);
        self.read(broker, request).await.is_ok_and(|(response, _)| response.damaged_from.is_none())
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
            let (response, _) = self.read(leader, request).await?;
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
}
