//! Samples of the messages of share groups.

use tidemark_protocol::messages::*;

use super::samples::{PARTITION, Sample, TOPIC, api, part};

fn group() -> String {
    "mailer".to_owned()
}

pub(crate) fn all(all: &mut Vec<Sample>) {
    workers(all);
    operators(all);
    nodes(all);
    mirrors(all);
}

fn workers(all: &mut Vec<Sample>) {
    let request = QueueHeartbeatRequest::new(group(), vec!["emails".to_owned()]);
    api(all, &request, QueueHeartbeatResponse::default());
    let (range, mut fetched) = (AcquiredRange::new(40..42, 1), QueueFetchResponse::default());
    fetched.partitions.push(AcquiredPartition::new(PARTITION, vec![range], 80));
    fetched.gaps.push(QueueGap::new(PARTITION, 3, 40));
    part(all, &fetched.gaps[0]);
    part(all, &range);
    part(all, &QueuePolicy::default());
    part(all, &fetched.partitions[0]);
    let mut fetch = QueueFetchRequest::new(group(), vec![TOPIC], 10);
    fetch.confirmed_gaps = Some(Vec::new());
    fetch.relays_gaps = true;
    api(all, &fetch, fetched);
    let outcome = RecordOutcome::new(PARTITION, 41, 7, QueueOutcome::Accept);
    let mut acknowledged = QueueAcknowledgeResponse::default();
    acknowledged.records.push(Ok(()));
    part(all, &outcome);
    api(all, &QueueAcknowledgeRequest::new(group(), vec![outcome], None), acknowledged);
}

fn operators(all: &mut Vec<Sample>) {
    let changes = [("tidemark.share.order".to_owned(), Some("key".to_owned()))].into();
    api(
        all,
        &QueueSettingsRequest::new(group(), changes, 30_000),
        QueueSettingsResponse::default(),
    );
    let (mut state, stall) =
        (QueuePartition::new(PARTITION, 40, 42), QueueStall::new("locks", "why"));
    part(all, &stall);
    state.stall = Some(stall);
    part(all, &state);
    part(all, &state.records);
    let mut described = DescribeQueueResponse::default();
    described.partitions.push(state);
    api(all, &DescribeQueueRequest::new(group()), described);
    let mut listed = ListQueueRecordsResponse::default();
    listed.records.push(UnfinishedRecord::new(41, RecordState::Parked, 5));
    part(all, &listed.records[0]);
    api(all, &ListQueueRecordsRequest::new(group(), PARTITION, 100), listed);
    let request = ChangeQueueRecordsRequest::new(group(), PARTITION, RecordChange::Skip, vec![41]);
    api(all, &request, ChangeQueueRecordsResponse::default());
    api(all, &CommitRedriveRequest::new(group(), PARTITION, 9), CommitRedriveResponse::default());
    let request = MarkRedrivenRequest::new(group(), Some((PARTITION, (11..14).into())));
    api(all, &request, MarkRedrivenResponse::default());
}

fn nodes(all: &mut Vec<Sample>) {
    let range = StoredRange::new(40, 2, StoredState::Delayed);
    let (page, mut opened) = (QueuePage::new(0, vec![range]), OpenQueueResponse::default());
    part(all, &range);
    part(all, &page);
    opened.pages.push(page.clone());
    api(all, &OpenQueueRequest::new(group(), PARTITION, 3), opened);
    let (mut write, mut request) =
        (QueueWrite::new(group(), PARTITION, 17, 1), WriteQueuesRequest::default());
    write.pages.push(page);
    part(all, &write);
    request.writes.push(write);
    api(all, &request, WriteQueuesResponse::default());
    let partitions = vec![(17, QueuePartition::new(PARTITION, 40, 42))];
    api(all, &MeasureQueuesRequest::new(group(), partitions), MeasureQueuesResponse::default());
}

fn mirrors(all: &mut Vec<Sample>) {
    let (mut listed, mut exported) = (GroupQueues::default(), ExportQueuesResponse::default());
    listed.topics.push((TOPIC, vec![QueueSummary::default()]));
    part(all, &listed);
    part(all, &QueueSummary::default());
    part(all, &ExportedQueue::default());
    (exported.groups, exported.queue) = (vec![listed], Some(ExportedQueue::default()));
    api(all, &ExportQueuesRequest::default(), exported);
    let mut request = MirrorQueuesRequest::default();
    let first = RestoreQueueRequest::new(group(), PARTITION);
    request.parts.push((first, Some(QueueOrigin::Copied(7)), 8));
    api(all, &request, MirrorQueuesResponse::default());
}
