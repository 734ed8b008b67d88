//! Reports records that were deleted before the group read them.

use std::time::Duration;

use tidemark_protocol::{
    Offset, PartitionIndex,
    messages::{DescribeLagRequest, GroupLag},
};
use tokio::time::Instant;

use super::GroupConsumer;
use crate::{
    coordinator::ATTEMPT_TIMEOUT,
    error::{ConsumeError, GroupError},
};

impl GroupConsumer {
    /// Commits the end of a gap, and returns the gap. Without the commit, a program that exits at the
    /// error would get it again at every start.
    pub(super) async fn report_gap(&mut self) -> Result<(), GroupError> {
        if let Some(ConsumeError::Gap { topic, partition, offsets }) = self.gap.clone() {
            if self.has_lost_nothing(&topic, partition, offsets.start).await {
                self.gap = None;
            }
            let end = (topic, partition, offsets.end, String::new());
            if let Err(error) = self.commit_offsets([end]).await {
                tracing::debug!(%error, "the end of a gap was not committed");
            }
        }
        self.gap.take().map_or(Ok(()), |gap| Err(gap.into()))
    }

    /// Whether the leader knows that only transaction markers were deleted from `offset` on.
    async fn has_lost_nothing(&self, topic: &str, index: PartitionIndex, offset: Offset) -> bool {
        let timeout_ms = u32::try_from(ATTEMPT_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
        let request = DescribeLagRequest { group: self.config.group.clone(), timeout_ms };
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        let described = self.finder.coordinator.try_ask(&request, Duration::ZERO, deadline).await;
        let is_unharmed = |one: &GroupLag| {
            one.partition.partition == index
                && self.owned.get(&one.partition).is_some_and(|owned| &*owned.topic == topic)
                && one.committed.is_some_and(|committed| committed <= offset)
                && one.lag.as_ref().is_ok_and(|lag| lag.lost_records == 0)
        };
        described.is_ok_and(|described| described.partitions.iter().any(is_unharmed))
    }
}
