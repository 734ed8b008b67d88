//! Reads the progress of share groups from the backup of a coordinator's log, and stores it for the
//! restored partitions.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicId, TopicPartition,
    messages::{
        OffsetSet, PAGE_RANGES_MAX, QueueOrigin, QueuePage, RestoreQueueRequest,
        RestoreQueueResponse,
    },
};

use super::{
    ShareGroup, ShareGroups,
    mirror::changed,
    progress::check_numbers,
    record::{Head, Page, ShareChange},
    state::count,
};
use crate::{
    groups::footprint::Footprint as _,
    record::{Record, RecordError},
};

/// The share groups of a log that is being read from a backup.
#[derive(Clone, Debug, Default)]
pub struct SavedQueues {
    groups: BTreeMap<String, ShareGroup>,
    /// Progress in deleted topics that the log has removed, and that is kept as it was.
    frozen: BTreeSet<(String, TopicPartition)>,
    has_gap: bool,
}

/// A group's progress in one partition.
#[derive(Clone, Debug, Default)]
pub struct SavedQueue {
    pub has_started: bool,
    /// `None` if the group has not started here, or its progress is incomplete.
    pub frontier: Option<Offset>,
    pub pages: Vec<QueuePage>,
    pub redriven: Option<Offset>,
    pub redriven_later: OffsetSet,
}

impl SavedQueue {
    /// Most pages in one request.
    pub const PART_PAGES_MAX: usize = 512;

    /// The requests for a partition that ends at `end`. Each one's frontier is where the next one's pages
    /// begin, so an interrupted restore delivers jobs again, and skips none.
    pub fn into_parts(
        self,
        group: &str,
        id: TopicPartition,
        end: Offset,
    ) -> Vec<RestoreQueueRequest> {
        let Self { frontier, mut pages, redriven, redriven_later, .. } = self;
        let frontier = frontier.map(|frontier| frontier.min(end));
        let limit = frontier.unwrap_or(0);
        for QueuePage { ranges, .. } in &mut pages {
            ranges.retain(|range| range.start < limit);
            for range in ranges {
                range.count = range.count.min((limit - range.start).try_into().unwrap_or(u32::MAX));
            }
        }
        pages.retain(|page| !page.ranges.is_empty());
        pages.sort_unstable_by_key(|page| page.ranges[0].start);
        let (mut rest, mut parts) = (&pages[..], Vec::<RestoreQueueRequest>::new());
        while parts.is_empty() || !rest.is_empty() {
            let mut part = RestoreQueueRequest::new(group.to_owned(), id);
            part.pages = rest
                .split_off(..Self::PART_PAGES_MAX.min(rest.len()))
                .expect("it is in range")
                .to_vec();
            part.after = parts.last().and_then(|last| last.frontier);
            part.frontier = rest.first().map(|next| next.ranges[0].start).or(frontier);
            part.redriven = redriven.map(|offset| offset.min(end));
            part.redriven_later = redriven_later.below(end);
            parts.push(part);
        }
        parts
    }
}

impl SavedQueues {
    /// Applies the next record, which may be of any kind. `is_deleted` says whether the deletion of a
    /// topic may have caused it, and returns `None` for a topic that is not wanted.
    pub fn replay(
        &mut self,
        record: &Record,
        is_deleted: impl Fn(TopicId) -> Option<bool>,
    ) -> Result<(), RecordError> {
        if !ShareChange::is_in(record) {
            return Ok(());
        }
        let (group, change) = ShareChange::decode(record)?;
        let Some(id) = change.partition() else { return Ok(()) };
        let Some(is_deleted) = is_deleted(id.topic_id) else { return Ok(()) };
        let key = (group, id);
        match change {
            ShareChange::Head(_, None) if is_deleted => drop(self.frozen.insert(key)),
            ShareChange::Redrive(_, None) | ShareChange::RedrivenLater(_, None) if is_deleted => {}
            ShareChange::Page(_, _, None) if self.frozen.contains(&key) => {}
            change => {
                self.frozen.remove(&key);
                self.groups.entry(key.0).or_default().apply(change);
            }
        }
        Ok(())
    }

    /// Notes that records were left out. A page that was not replaced could then hide unfinished jobs.
    pub fn distrust(&mut self) {
        self.has_gap = true;
    }

    /// Takes the progress of a later state of the same log, where that is complete.
    pub fn update_from(&mut self, later: &Self) {
        for (name, from) in later.groups.iter().filter(|_| !later.has_gap) {
            let to = self.groups.entry(name.clone()).or_default();
            to.redriven.extend(&from.redriven);
            to.redriven_later.extend(from.redriven_later.clone());
            for (id, head) in from.heads.iter().filter(|(id, head)| is_whole(from, **id, head)) {
                let pages = (*id, 0)..=(*id, u32::MAX);
                to.pages.extract_if(pages.clone(), |_, _| true).for_each(drop);
                to.pages.extend(from.pages.range(pages).map(|(key, page)| (*key, page.clone())));
                to.heads.insert(*id, *head);
            }
        }
    }

    /// The groups that have progress.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        let used = self
            .groups
            .iter()
            .filter(|(_, it)| !it.heads.is_empty() || !it.letter_partitions().is_empty());
        used.map(|(name, _)| name.as_str())
    }

    pub fn of_group(&self, name: &str) -> BTreeMap<TopicPartition, SavedQueue> {
        let mut queues = BTreeMap::<_, SavedQueue>::new();
        let Some(group) = self.groups.get(name) else { return queues };
        for (id, head) in &group.heads {
            let queue = queues.entry(*id).or_default();
            queue.has_started = true;
            if !self.has_gap && is_whole(group, *id, head) {
                let pages = group.pages_of(*id, 0);
                queue.pages =
                    pages.map(|(number, it)| QueuePage::new(number, it.to_vec())).collect();
                queue.frontier = Some(head.frontier);
            }
        }
        for (id, offset) in group.redriven() {
            queues.entry(id).or_default().redriven = Some(offset);
        }
        for (id, letters) in &group.redriven_later {
            queues.entry(*id).or_default().redriven_later.clone_from(letters);
        }
        queues
    }
}

fn is_whole(group: &ShareGroup, id: TopicPartition, head: &Head) -> bool {
    count(group.pages_of(id, 0).flat_map(|(_, ranges)| ranges)) == head.records
}

impl ShareGroups<'_> {
    /// Stores a part of the progress in a restored partition, unless the group has its own there. It can
    /// be repeated.
    pub fn restore_progress(
        &mut self,
        part: RestoreQueueRequest,
    ) -> Result<RestoreQueueResponse, Failure> {
        self.store_part(part, QueueOrigin::Own(self.now.wall_ms))
    }

    /// The first part of a copy replaces what the group has.
    pub(super) fn store_part(
        &mut self,
        part: RestoreQueueRequest,
        origin: QueueOrigin,
    ) -> Result<RestoreQueueResponse, Failure> {
        let RestoreQueueRequest {
            group: name,
            partition: id,
            after,
            frontier,
            pages,
            redriven,
            redriven_later,
            ..
        } = part;
        self.check_name(&name)?;
        if !self.context.topics.contains(&id) {
            let message = format!("there is no partition {id}");
            return Err(Failure::new(ErrorCode::UnknownTopicOrPartition, message));
        }
        if pages.iter().any(|page| !(1..=PAGE_RANGES_MAX).contains(&page.ranges.len())) {
            let message = format!("a page has 1 to {PAGE_RANGES_MAX} ranges");
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        check_numbers(&pages)?;
        let head = self.group(&name).ok().and_then(|group| group.heads.get(&id)).copied();
        // No leader has opened the queue since the part before.
        let continues = |head: Head| head.fence == head.generation && Some(head.frontier) == after;
        let is_copy = matches!(origin, QueueOrigin::Copied(_));
        let is_first = after.is_none() && (head.is_none() || is_copy);
        let is_next = is_first || head.is_some_and(continues);
        let mut response = RestoreQueueResponse::default();
        if frontier.is_some() && !is_next {
            if is_copy {
                return Err(changed(id));
            }
            // Its workers have begun without the restored progress.
            self.check_empty(&name)?;
        }
        if let Some(frontier) = frontier.filter(|_| is_next) {
            self.check_room(&name, &[(id, frontier)])?;
            let page = |it: QueuePage| (it.number, Page { generation: 0, ranges: it.ranges });
            let pages: BTreeMap<_, _> = pages.into_iter().map(page).collect();
            self.context.check_memory(pages.values().map(Page::bytes).sum())?;
            response.is_new = head.is_none();
            if is_first {
                self.set_starts(&name, &[(id, frontier)], origin);
            }
            self.add_pages(&name, id, frontier, origin, pages);
        }
        if redriven.is_some() || !redriven_later.is_empty() {
            if self.group(&name).is_err() {
                self.raise_epoch(&name);
            }
            // If the group has no room for it, letters can be redriven again, which skips nothing.
            drop(self.commit_redrive(&name, id, redriven.unwrap_or(0)));
            drop(self.mark_redriven(&name, id, &redriven_later));
        }
        Ok(response)
    }

    fn add_pages(
        &mut self,
        name: &str,
        id: TopicPartition,
        frontier: Offset,
        origin: QueueOrigin,
        pages: BTreeMap<u32, Page>,
    ) {
        let head = self.group(name).expect("it has started").heads[&id];
        for (number, page) in pages {
            let page = Page { generation: head.generation, ..page };
            self.write(name, ShareChange::Page(id, number, Some(page)));
        }
        let group = self.group(name).expect("it has started");
        let records = count(group.pages_of(id, 0).flat_map(|(_, ranges)| ranges));
        let head = Head { frontier, records, origin: Some(origin), ..head };
        self.write(name, ShareChange::Head(id, Some(head)));
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::{StoredRange, StoredState};

    use super::*;

    #[test]
    fn no_part_finishes_a_job_of_a_later_part_or_beyond_the_end() {
        let page = |number: u32| {
            let start = u64::from(2_000 - number) * 10;
            QueuePage::new(number, vec![StoredRange::new(start, 5, StoredState::Available)])
        };
        let pages = (0..2_000).map(page).collect();
        let queue = SavedQueue { frontier: Some(30_000), pages, ..SavedQueue::default() };
        let id = TopicPartition { topic_id: TopicId([1; 16]), partition: 0 };
        let parts = queue.into_parts("workers", id, 10_002);
        let frontiers: Vec<_> =
            parts.iter().map(|it| (it.after, it.frontier, it.pages.len())).collect();
        assert_eq!(frontiers, [(None, Some(5_130), 512), (Some(5_130), Some(10_002), 488)]);
        assert_eq!(parts[1].pages[487].ranges[0].end(), 10_002);
    }
}
