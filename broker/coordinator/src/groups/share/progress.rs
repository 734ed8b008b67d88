//! Stores the progress of share groups for the partitions' leaders.
//!
//! A leader opens a partition, which fences all earlier openings, and then sends numbered writes. The
//! coordinator checks fence and number, and does not interpret the pages.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    messages::{
        OpenQueueRequest, OpenQueueResponse, PAGE_RANGES_MAX, QueueOrigin, QueuePage, QueueWrite,
        RecordCounts, RecordState,
    },
};

use super::{
    ShareGroups,
    record::{Head, Page, REDRIVEN_PAGE, ShareChange},
    state::count,
};
use crate::limits::SHARE_PARTITIONS_MAX;

/// Most pages in the response to an opening.
const PAGES_PER_RESPONSE: usize = 512;

impl ShareGroups<'_> {
    /// The partitions of these topics in which the group has yet to be [started](Self::start).
    pub fn unstarted(
        &mut self,
        name: &str,
        topics: &BTreeSet<String>,
    ) -> Result<Vec<TopicPartition>, Failure> {
        self.check_name(name)?;
        Ok(self.start_added_partitions(name, topics))
    }

    /// Starts the group at the beginning of partitions that were added to its topics, because all their
    /// records are newer than the group. Returns the other partitions without a start.
    pub(super) fn start_added_partitions(
        &mut self,
        name: &str,
        topics: &BTreeSet<String>,
    ) -> Vec<TopicPartition> {
        let (group, mut added, mut others) = (self.group(name).ok(), Vec::new(), Vec::new());
        let room = SHARE_PARTITIONS_MAX.saturating_sub(group.map_or(0, |group| group.heads.len()));
        for topic in topics.iter().filter_map(|name| self.context.topics.by_name(name)) {
            let heads = group.into_iter().flat_map(|group| group.heads_in(topic.id));
            let first_added = heads.map(|(_, head)| head.topic_partitions).min();
            for id in topic.iter_partitions() {
                match first_added {
                    _ if group.is_some_and(|group| group.heads.contains_key(&id)) => {}
                    Some(first) if id.partition >= first && added.len() < room => {
                        added.push((id, 0));
                    }
                    // One more than there is room for, so that starting them is refused.
                    _ if others.len() <= room => others.push(id),
                    _ => break,
                }
            }
        }
        self.set_starts(name, &added, QueueOrigin::Started);
        others
    }

    /// Starts the group at these offsets, in the partitions in which it has no start yet.
    pub fn start(
        &mut self,
        name: &str,
        starts: &[(TopicPartition, Offset)],
    ) -> Result<(), Failure> {
        self.check_name(name)?;
        let group = self.group(name).ok();
        let is_new = |id| group.is_none_or(|group| !group.heads.contains_key(id));
        let new = starts.iter().filter(|(id, _)| is_new(id) && self.context.topics.contains(id));
        let new: Vec<_> = new.copied().collect();
        self.check_room(name, &new)?;
        self.set_starts(name, &new, QueueOrigin::Started);
        Ok(())
    }

    pub(super) fn check_room(
        &self,
        name: &str,
        starts: &[(TopicPartition, Offset)],
    ) -> Result<(), Failure> {
        let heads = self.group(name).ok().map(|group| &group.heads);
        let new = starts.iter().filter(|(id, _)| heads.is_none_or(|it| !it.contains_key(id)));
        let new = new.count();
        if heads.map_or(0, BTreeMap::len) + new <= SHARE_PARTITIONS_MAX {
            return self.context.check_memory(new * super::state::HEAD_BYTES);
        }
        let message =
            format!("a share group can have {SHARE_PARTITIONS_MAX} partitions; use several groups");
        Err(Failure::new(ErrorCode::GroupFull, message))
    }

    /// Begins a new generation in each partition, with nothing unfinished below its offset.
    pub(super) fn set_starts(
        &mut self,
        name: &str,
        starts: &[(TopicPartition, Offset)],
        origin: QueueOrigin,
    ) {
        for &(id, frontier) in starts {
            let before = self.head(name, id).ok();
            let partitions =
                self.context.topics.get(id.topic_id).map_or(0, |topic| topic.partitions);
            let head = Head {
                generation: self.context.next_offset(),
                fence: self.context.next_offset(),
                leader_epoch: before.map_or(0, |head| head.leader_epoch),
                write_number: 0,
                frontier,
                frontier_epoch: None,
                origin: Some(origin),
                records: RecordCounts::default(),
                topic_partitions: before.map_or(partitions, |head| head.topic_partitions),
            };
            self.write(name, ShareChange::Head(id, Some(head)));
        }
        if !starts.is_empty() {
            self.raise_epoch(name);
        }
    }

    fn head(&self, name: &str, id: TopicPartition) -> Result<Head, Failure> {
        self.group(name)?.heads.get(&id).copied().ok_or_else(|| {
            Failure::new(ErrorCode::UnknownGroup, format!("the group has not started in {id}"))
        })
    }

    /// Gives a leader a new fence and the first pages, or further pages under its fence.
    pub fn open(&mut self, request: &OpenQueueRequest) -> Result<OpenQueueResponse, Failure> {
        let &OpenQueueRequest { group: ref name, partition: id, leader_epoch, resume, .. } =
            request;
        let mut head = self.head(name, id)?;
        if leader_epoch < head.leader_epoch || resume.is_some_and(|(fence, _)| fence != head.fence)
        {
            return Err(fenced(&head));
        }
        let mut response = OpenQueueResponse::default();
        if resume.is_none() {
            head =
                Head { fence: self.context.next_offset(), leader_epoch, write_number: 0, ..head };
            self.write(name, ShareChange::Head(id, Some(head)));
        }
        let group = self.group(name).expect("it has a head");
        (response.fence, response.frontier) = (head.fence, head.frontier);
        response.frontier_epoch = head.frontier_epoch;
        response.range_count = group.pages_of(id, 0).map(|(_, ranges)| ranges.len() as u64).sum();
        let mut pages = group.pages_of(id, resume.map_or(0, |(_, next)| next));
        let some = pages.by_ref().take(PAGES_PER_RESPONSE);
        response.pages = some.map(|(number, it)| QueuePage::new(number, it.to_vec())).collect();
        response.next_page = pages.next().map(|(number, _)| number);
        Ok(response)
    }

    /// Stores the next write of the leader that has the fence. A repetition of the last one succeeds, and
    /// changes nothing.
    pub fn store(&mut self, write: QueueWrite) -> Result<(), Failure> {
        let used_ms = write.used_ms.unwrap_or(self.now.wall_ms);
        let QueueWrite { group: name, partition: id, fence, number, frontier, pages, .. } = write;
        let mut head = self.head(&name, id)?;
        if fence != head.fence || !(head.write_number..=head.write_number + 1).contains(&number) {
            return Err(fenced(&head));
        }
        if number == head.write_number {
            return Ok(());
        }
        if pages.iter().any(|page| page.ranges.len() > PAGE_RANGES_MAX) {
            let message = format!("a page can have {PAGE_RANGES_MAX} ranges");
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        check_numbers(&pages)?;
        for QueuePage { number, ranges, .. } in pages {
            let before = self.group(&name).ok().and_then(|group| group.pages.get(&(id, number)));
            let current = before.filter(|page| page.generation == head.generation);
            let replaced = count(current.into_iter().flat_map(|page| &page.ranges));
            for state in RecordState::ALL {
                *head.records.get_mut(state) -= replaced.get(state);
            }
            head.records += count(&ranges);
            let page = (!ranges.is_empty()).then_some(Page { generation: head.generation, ranges });
            if page.is_some() || before.is_some() {
                self.write(&name, ShareChange::Page(id, number, page));
            }
        }
        let frontier_epoch = Some(head.leader_epoch);
        // A leader also writes when it only reads ahead, as it does when an operator lists records.
        let origin = if used_ms > 0 { Some(QueueOrigin::Own(used_ms)) } else { head.origin };
        let head = Head { write_number: number, frontier, frontier_epoch, origin, ..head };
        self.write(&name, ShareChange::Head(id, Some(head)));
        Ok(())
    }
}

pub(super) fn check_numbers(pages: &[QueuePage]) -> Result<(), Failure> {
    if pages.iter().any(|page| page.number == REDRIVEN_PAGE) {
        let message = format!("the page number {REDRIVEN_PAGE} is reserved");
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    Ok(())
}

fn fenced(head: &Head) -> Failure {
    let Head { fence, leader_epoch, write_number, .. } = head;
    let message = format!(
        "the queue was reset or opened again: it is at fence {fence}, leader epoch {leader_epoch} and \
         write {write_number}"
    );
    Failure::new(ErrorCode::FencedLeaderEpoch, message)
}
