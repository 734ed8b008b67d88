//! Requeues the failed records that a share group holds in place, without dead letters.

use tidemark_protocol::{
    Offset, TopicPartition,
    messages::{
        ChangeQueueRecordsRequest, QueuePartition, RecordChange, RecordState, UnfinishedRecord,
    },
};

use super::{Redrive, Redriven, is_deleted, letters::offsets};
use crate::{Admin, OffsetSpec, error::AdminError};

/// Records that are listed and requeued at a time.
const CHUNK_RECORDS: usize = 1_000;

/// One pass over a group's failed records. It goes up the offsets, so it takes none twice.
pub(super) struct Pass<'a> {
    pub(super) admin: &'a Admin,
    pub(super) group: &'a str,
    pub(super) what: &'a Redrive,
    pub(super) counts: &'a mut Redriven,
}

impl Pass<'_> {
    pub(super) async fn requeue(
        &mut self,
        queue: &QueuePartition,
        state: RecordState,
    ) -> Result<(), AdminError> {
        if queue.records.get(state) == 0 {
            return Ok(());
        }
        let place = (self.group, queue.partition);
        let end = self.end(queue).await?;
        let mut from = 0;
        while from < end {
            let mut records =
                self.admin.list_queue_records(place, from, Some(state), CHUNK_RECORDS).await?;
            from = records.last().map_or(end, |last| last.offset + 1);
            records.retain(|record| record.offset < end && self.has_wanted_key(record));
            self.requeue_chunk(queue.partition, &records).await?;
        }
        Ok(())
    }

    /// The offset below which records are wanted.
    async fn end(&self, queue: &QueuePartition) -> Result<Offset, AdminError> {
        let Some(before_ms) = self.what.before_ms else { return Ok(queue.frontier) };
        let TopicPartition { topic_id, partition } = queue.partition;
        let name = self.admin.topic_names([topic_id]).await?.remove(&topic_id);
        let unknown = || AdminError::UnknownTopic { topic: topic_id.to_string().into() };
        let name = name.ok_or_else(unknown)?;
        let spec = OffsetSpec::Timestamp(before_ms);
        let found = offsets(self.admin, &name, partition..partition + 1, spec).await?;
        Ok(found.into_iter().fold(queue.frontier, Offset::min))
    }

    fn has_wanted_key(&self, record: &UnfinishedRecord) -> bool {
        self.what
            .key
            .as_deref()
            .is_none_or(|key| record.key.as_deref() == Some(UnfinishedRecord::listed_part_of(key)))
    }

    async fn requeue_chunk(
        &mut self,
        id: TopicPartition,
        records: &[UnfinishedRecord],
    ) -> Result<(), AdminError> {
        let request = |change, offsets| {
            let mut request =
                ChangeQueueRecordsRequest::new(self.group.to_owned(), id, change, offsets);
            request.dry_run = self.what.dry_run;
            request
        };
        let offsets = records.iter().map(|record| record.offset).collect();
        let response =
            self.admin.change_queue_records(request(RecordChange::Requeue, offsets)).await?;
        let mut forgotten = Vec::new();
        for record in records {
            let is_merged = record.delivery_count == 0;
            if response.changed.binary_search(&record.offset).is_ok() {
                self.counts.requeued += 1;
                self.counts.uncertain += u64::from(is_merged);
            } else if !is_deleted(&response, record.offset) {
                self.counts.unchanged += 1;
            } else if is_merged || self.what.forget_missing {
                // A merged range also covers offsets that never had a job.
                self.counts.forgotten += u64::from(!is_merged);
                forgotten.push(record.offset);
            } else {
                self.counts.missing += 1;
            }
        }
        self.admin.change_queue_records(request(RecordChange::Skip, forgotten)).await.map(drop)
    }
}
