//! Exports the progress of share groups for a mirror, and stores what a mirror has read.

use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    messages::{
        ExportedQueue, GroupQueues, MirrorQueuesRequest, MirrorQueuesResponse, QueueOrigin,
        QueuePage, QueueSummary, RestoreQueueRequest, StoredRange, state_digest,
    },
};

use super::{ShareGroup, ShareGroups, record::ShareChange};

/// Most exported pages of a partition. With the longest ranges, they fit the header of a frame.
const EXPORTED_PAGES_MAX: usize = 2_048;

impl ShareGroup {
    /// Its progress in all partitions, without pages.
    pub fn export(&self, name: &str) -> GroupQueues {
        let mut exported = GroupQueues::default();
        (exported.group, exported.has_members) = (name.to_owned(), !self.members.is_empty());
        exported.redriven_later = self.redriven_later.clone().into_iter().collect();
        let mut ids = self.letter_partitions();
        ids.extend(self.heads.keys());
        let ids = Vec::from_iter(ids);
        let topics = ids.chunk_by(|one, next| one.topic_id == next.topic_id);
        exported.topics = topics
            .map(|ids| (ids[0].topic_id, ids.iter().map(|id| self.summary(*id)).collect()))
            .collect();
        exported
    }

    fn summary(&self, id: TopicPartition) -> QueueSummary {
        let mut summary = QueueSummary::default();
        (summary.partition, summary.redriven) = (id.partition, self.redriven.get(&id).copied());
        if let Some(head) = self.heads.get(&id) {
            (summary.frontier, summary.frontier_epoch) = (Some(head.frontier), head.frontier_epoch);
            summary.origin = head.origin;
            summary.revision = (head.records.total() > 0)
                .then(|| state_digest(&(head.fence, head.write_number, head.frontier)));
        }
        summary
    }

    /// Its progress in one partition, with the pages that begin at or after `from`.
    pub fn export_queue(&self, id: TopicPartition, from: Offset) -> Option<ExportedQueue> {
        let mut queue = ExportedQueue::default();
        queue.summary = Some(self.summary(id)).filter(|it| it.frontier.is_some())?;
        let start = |(_, ranges): &(u32, &[StoredRange])| ranges.first().map(|it| it.start);
        let mut pages: Vec<_> = self.pages_of(id, 0).filter(|it| start(it) >= Some(from)).collect();
        pages.sort_unstable_by_key(start);
        if let Some(next) = pages.get(EXPORTED_PAGES_MAX) {
            (queue.summary.frontier, queue.has_more) = (start(next), true);
        }
        let pages = pages.into_iter().take(EXPORTED_PAGES_MAX);
        queue.pages = pages.map(|(number, it)| QueuePage::new(number, it.to_vec())).collect();
        Some(queue)
    }
}

impl ShareGroups<'_> {
    /// Replaces progress with that of a mirror's source, where it still has the origin that the mirror has
    /// seen. It stops at the first refusal, because a part relies on those before it.
    pub fn mirror_progress(&mut self, request: MirrorQueuesRequest) -> MirrorQueuesResponse {
        let MirrorQueuesRequest { group, parts, removed, .. } = request;
        let removed =
            removed.into_iter().filter(|(id, it)| self.origin(&group, *id) == Some(Some(*it)));
        let removed: Vec<_> = removed.map(|(id, _)| id).collect();
        for id in &removed {
            self.write(&group, ShareChange::Head(*id, None));
        }
        if !removed.is_empty() {
            self.raise_epoch(&group);
        }
        let mut response = MirrorQueuesResponse::default();
        let mut parts = parts.into_iter();
        let stored = parts.try_for_each(|(part, replaced, digest)| {
            self.mirror_part(&group, part, replaced, digest)
        });
        response.refusal = stored.err();
        self.context.schedule_share_sweep();
        response
    }

    fn mirror_part(
        &mut self,
        group: &str,
        mut part: RestoreQueueRequest,
        replaced: Option<QueueOrigin>,
        digest: u64,
    ) -> Result<(), Failure> {
        let is_expected = self.origin(group, part.partition) == replaced.map(Some);
        if part.frontier.is_some() && !is_expected {
            return Err(changed(part.partition));
        }
        group.clone_into(&mut part.group);
        self.store_part(part, QueueOrigin::Copied(digest)).map(drop)
    }

    /// `None` if the group has not started in the partition.
    #[expect(clippy::option_option, reason = "the progress of earlier releases has no origin")]
    fn origin(&self, group: &str, id: TopicPartition) -> Option<Option<QueueOrigin>> {
        Some(self.group(group).ok()?.heads.get(&id)?.origin)
    }
}

pub(super) fn changed(id: TopicPartition) -> Failure {
    Failure::new(
        ErrorCode::StaleRequest,
        format!("its progress in {id} has changed here meanwhile"),
    )
}
