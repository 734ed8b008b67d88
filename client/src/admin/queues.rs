//! Administration of queues (share groups). The calls for consumer groups also list, describe, seek and
//! delete them.

use std::collections::BTreeMap;

use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    api::Request,
    messages::{
        ChangeQueueRecordsRequest, ChangeQueueRecordsResponse, DescribeQueueRequest,
        DescribeQueueResponse, ListQueueRecordsRequest, QueueSettingsRequest,
        QueueSettingsResponse, RecordState, UnfinishedRecord,
    },
};
use tokio::time::Instant;

use super::Admin;
use crate::{
    cluster::Target,
    error::{AdminError, RequestError},
};

/// Most offsets in one request to change records.
const CHANGES_MAX: usize = 1_000;

impl Admin {
    /// The settings of a share group, which need not exist yet.
    pub async fn queue_settings(&self, group: &str) -> Result<QueueSettingsResponse, AdminError> {
        self.alter_queue(group, BTreeMap::new()).await
    }

    /// Changes settings of a share group, which need not exist yet. `None` restores the default.
    /// [`protocol::queue::setting`](crate::protocol::queue::setting) has the names.
    pub async fn alter_queue(
        &self,
        group: &str,
        changes: BTreeMap<String, Option<String>>,
    ) -> Result<QueueSettingsResponse, AdminError> {
        let request = QueueSettingsRequest::new(group.to_owned(), changes, self.timeout_ms());
        let deadline = self.deadline();
        let ask = || async {
            // The controller has the latest settings.
            self.cluster.refresh(&[], deadline).await?;
            let addresses = self.cluster.candidates(&Target::Controller)?;
            self.cluster.ask_at(&addresses[0], &request, deadline).await
        };
        Ok(self.cluster.retry(deadline, ask).await?)
    }

    /// Counts a share group's records by state in each partition, and says why delivery has stopped.
    pub async fn describe_queue(&self, group: &str) -> Result<DescribeQueueResponse, AdminError> {
        let request = DescribeQueueRequest::new(group.to_owned());
        Ok(self.coordinator_of(group).ask_idempotent(&request, self.deadline()).await?)
    }

    /// Lists up to `count` unfinished records of a partition, from an offset on. Records that no worker
    /// has come near yet are not listed, and kept ones only if that is the `state`.
    pub async fn list_queue_records(
        &self,
        (group, partition): (&str, TopicPartition),
        from: Offset,
        state: Option<RecordState>,
        count: usize,
    ) -> Result<Vec<UnfinishedRecord>, AdminError> {
        let mut request = ListQueueRecordsRequest::new(group.to_owned(), partition, 0);
        (request.from, request.state) = (from, state);
        let mut records = Vec::new();
        while records.len() < count {
            request.max_records = u32::try_from(count - records.len()).unwrap_or(u32::MAX);
            let page = self.ask_leader(partition, &request).await?.records;
            let Some(last) = page.last() else { break };
            request.from = last.offset.saturating_add(1);
            records.extend(page);
        }
        Ok(records)
    }

    /// Requeues or skips records. After an error, some of them may have been changed.
    pub async fn change_queue_records(
        &self,
        mut request: ChangeQueueRecordsRequest,
    ) -> Result<ChangeQueueRecordsResponse, AdminError> {
        let mut offsets = std::mem::take(&mut request.offsets);
        offsets.sort_unstable();
        offsets.dedup();
        let mut all = ChangeQueueRecordsResponse::default();
        for offsets in offsets.chunks(CHANGES_MAX) {
            request.offsets = offsets.to_vec();
            let response = self.ask_leader(request.partition, &request).await?;
            all.changed.extend(response.changed);
            all.absent.extend(response.absent);
            all.aborted.extend(response.aborted);
            all.log_start_offset = response.log_start_offset;
        }
        Ok(all)
    }

    /// Sends a request that may be repeated to a partition's leader.
    async fn ask_leader<R: Request>(
        &self,
        id: TopicPartition,
        request: &R,
    ) -> Result<R::Response, AdminError> {
        let name = self.topic_names([id.topic_id]).await?.remove(&id.topic_id);
        let unknown = || AdminError::UnknownTopic { topic: id.topic_id.to_string().into() };
        let (names, deadline): (_, Instant) = ([name.ok_or_else(unknown)?], self.deadline());
        let partitions = self.cluster.metadata().topic(&names[0]).map(|it| it.partition_count());
        if let Some(partitions) = partitions.filter(|count| id.partition >= *count) {
            let [topic] = names;
            return Err(AdminError::UnknownPartition {
                topic,
                partition: id.partition,
                partitions,
            });
        }
        let ask = || async {
            let metadata = self.cluster.refresh(&names, deadline).await?;
            let leader = metadata.leader(&names[0], id.partition).ok_or_else(|| {
                let message = format!("{}/{} has no leader", names[0], id.partition);
                RequestError::Refused(Failure::new(ErrorCode::NotLeader, message))
            })?;
            self.cluster.ask_at(&leader.address, request, deadline).await
        };
        Ok(self.cluster.retry(deadline, ask).await?)
    }
}
