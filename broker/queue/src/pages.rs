//! Divides the unfinished records into pages, so that a change rewrites only a small record at the
//! coordinator.
//!
//! Each page covers the offsets up to the next one. Pages split and merge as they fill and empty, and
//! their numbers are reused, which keeps the keys and tombstones in `__groups` few.
//!
//! A write may leave changed pages for the next one. The stored state is valid after every write: each
//! page is then a past state of its offsets, and the stored frontier passes no page that is unwritten.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use tidemark_protocol::{
    Offset,
    messages::{PAGE_RANGES_MAX, QueuePage, StoredRange},
};

use crate::unfinished::{State, Unfinished};

/// Most records in a page. It bounds the number of pages that one can split into, which must all be in
/// the same write. Kept records do not count: only an operator changes them, and there may be any number.
const PAGE_RECORDS_MAX: u32 = 4_096;

#[derive(Clone, Copy, Debug, Default)]
struct Page {
    /// `None` if nothing is stored for it.
    number: Option<u32>,
    size: Size,
}

#[derive(Clone, Copy, Debug, Default)]
struct Size {
    ranges: usize,
    records: u32,
}

impl Size {
    fn of(ranges: &[StoredRange]) -> Self {
        let outstanding = ranges.iter().filter(|range| !range.is_kept());
        let records = outstanding.map(|range| range.count).fold(0, u32::saturating_add);
        Self { ranges: ranges.len(), records }
    }

    /// Whether both together fill at most half a page.
    fn merges_with(self, other: Self) -> bool {
        self.ranges + other.ranges <= PAGE_RANGES_MAX / 2
            && self.records.saturating_add(other.records) <= PAGE_RECORDS_MAX / 2
    }
}

/// The contents of the pages in one write, by their numbers.
type Contents = BTreeMap<u32, Vec<StoredRange>>;

#[derive(Debug)]
pub(crate) struct Pages {
    /// By the first offset that each covers. One begins at 0.
    by_start: BTreeMap<Offset, Page>,
    dirty: BTreeSet<Offset>,
    free_numbers: BTreeSet<u32>,
    next_number: u32,
    /// The end of the last change. Every later record is as new, even if it is acquired, so a group that
    /// acknowledges in order needs no page.
    frontier: Offset,
    /// The frontier of the last write.
    written_frontier: Offset,
}

impl Pages {
    /// Takes the stored pages, in the order of their offsets. Ranges from `frontier` on are to be deleted.
    pub(crate) fn new(stored: &[QueuePage], frontier: Offset) -> Self {
        let (mut by_start, mut dirty) = (BTreeMap::from([(0, Page::default())]), BTreeSet::new());
        for (index, QueuePage { number, ranges, .. }) in stored.iter().enumerate() {
            let start = if index == 0 { 0 } else { ranges[0].start };
            by_start.insert(start, Page { number: Some(*number), size: Size::of(ranges) });
            dirty.extend(ranges.iter().any(|range| range.end() > frontier).then_some(start));
        }
        let numbers: BTreeSet<u32> = stored.iter().map(|page| page.number).collect();
        let next_number = numbers.last().map_or(0, |last| last + 1);
        let free_numbers = (0..next_number).filter(|number| !numbers.contains(number)).collect();
        Self { by_start, dirty, free_numbers, next_number, frontier, written_frontier: frontier }
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.dirty.is_empty()
    }

    /// Notes that what is stored of these offsets has changed.
    pub(crate) fn touch(&mut self, offsets: &Range<Offset>) {
        let from = offsets.start.min(self.frontier);
        self.frontier = self.frontier.max(offsets.end);
        for (start, _) in self.by_start.range(..offsets.end).rev() {
            self.dirty.insert(*start);
            if *start <= from {
                break;
            }
        }
    }

    /// The frontier and about `pages_max` changed pages for the next write, lowest offsets first.
    pub(crate) fn write(
        &mut self,
        unfinished: &Unfinished,
        pages_max: usize,
    ) -> (Offset, Vec<QueuePage>) {
        let mut contents = Contents::new();
        while let Some(&start) = self.dirty.first() {
            // The rest of a page that was just split would look finished.
            let is_needed = self.by_start[&start].number.is_none() && start < self.written_frontier;
            if contents.len() >= pages_max && !is_needed {
                break;
            }
            self.dirty.remove(&start);
            self.rewrite(start, unfinished, &mut contents);
        }
        let unwritten = self.dirty.first().map_or(self.frontier, |start| self.frontier.min(*start));
        self.written_frontier = self.written_frontier.max(unwritten);
        let pages = contents.into_iter().map(|(number, ranges)| QueuePage::new(number, ranges));
        (self.written_frontier, pages.collect())
    }

    /// Writes a page, or merges it with a neighbour. All pages before it are clean.
    fn rewrite(&mut self, start: Offset, unfinished: &Unfinished, contents: &mut Contents) {
        let (ranges, rest) = self.collect(start, unfinished);
        let size = Size::of(&ranges);
        let before = self.by_start.range(..start).next_back().map(|(at, page)| (*at, page.size));
        let after = self.by_start.range(start + 1..).next().map(|(at, page)| (*at, page.size));
        let (kept, merged) = match (before, after) {
            (Some(_), _) if ranges.is_empty() => return self.delete(start, contents),
            (Some((before, other)), _) if size.merges_with(other) => (before, start),
            (_, Some((after, other)))
                if size.merges_with(other) && !self.dirty.contains(&after) =>
            {
                (start, after)
            }
            _ => return self.store(start, ranges, rest, contents),
        };
        self.delete(merged, contents);
        let (ranges, rest) = self.collect(kept, unfinished);
        self.store(kept, ranges, rest, contents);
    }

    /// As many ranges of a page as fit, and the offset at which the rest begins.
    fn collect(
        &self,
        start: Offset,
        unfinished: &Unfinished,
    ) -> (Vec<StoredRange>, Option<Offset>) {
        let next = self.by_start.range(start + 1..).next().map_or(Offset::MAX, |(at, _)| *at);
        let (mut ranges, mut room) = (Vec::<StoredRange>::new(), PAGE_RECORDS_MAX);
        for (offsets, entry) in unfinished.within(start..next.min(self.frontier)) {
            let is_kept = entry.state == State::Kept;
            let most = if is_kept { u32::MAX } else { room };
            let count = u32::try_from(offsets.end - offsets.start).map_or(most, |it| it.min(most));
            let is_full = ranges.len() == PAGE_RANGES_MAX;
            match ranges.last_mut() {
                Some(last)
                    if !is_kept
                        && last.end() == offsets.start
                        && *last == entry.stored(last.start, last.count) =>
                {
                    last.count += count;
                }
                _ if is_full || room == 0 => return (ranges, Some(offsets.start)),
                _ => ranges.push(entry.stored(offsets.start, count)),
            }
            room -= if is_kept { 0 } else { count };
            let end = offsets.start + u64::from(count);
            if end < offsets.end {
                return (ranges, Some(end));
            }
        }
        (ranges, None)
    }

    fn store(
        &mut self,
        start: Offset,
        ranges: Vec<StoredRange>,
        rest: Option<Offset>,
        contents: &mut Contents,
    ) {
        if ranges.is_empty() {
            self.delete(start, contents);
            self.by_start.insert(start, Page::default());
            return;
        }
        let number = self.by_start[&start].number.or_else(|| self.free_numbers.pop_first());
        let number = number.unwrap_or(self.next_number);
        self.next_number = self.next_number.max(number + 1);
        self.by_start.insert(start, Page { number: Some(number), size: Size::of(&ranges) });
        contents.insert(number, ranges);
        if let Some(rest) = rest {
            self.by_start.insert(rest, Page::default());
            self.dirty.insert(rest);
        }
    }

    /// Leaves the page's offsets to the one before it.
    fn delete(&mut self, start: Offset, contents: &mut Contents) {
        if let Some(number) = self.by_start.remove(&start).and_then(|page| page.number) {
            self.free_numbers.insert(number);
            contents.insert(number, Vec::new());
        }
    }
}
