//! Merges the records of several partitions, newest first, by scanning each partition backwards.
//!
//! Partitions can only be read forwards, so each is read in windows, starting with the newest. The
//! merge takes the newest record loaded from any partition. When a partition's window is exhausted,
//! the merge cannot continue until the preceding window is loaded. The records of a partition stay in
//! the order of their offsets, even if their timestamps are not.
//!
//! The caller does the reading: it asks for the [`Newest::wanted`] windows, passes their records to
//! [`Newest::add`], and then calls [`Newest::loaded`].

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use tidemark_protocol::{Offset, TimestampMs};

/// Records in the largest window of a page.
const WINDOW_MAX: u64 = 20_000;
/// Records in the first windows of a search, and in its largest, over all partitions. A request reads its
/// windows to their ends.
const FIRST_WINDOWS: u64 = 50_000;
const WINDOWS_MAX: u64 = 500_000;
/// Bytes of a page, and of the records that all partitions keep for it. One record of each may exceed it.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// A range of offsets for each partition.
pub type Windows<P> = BTreeMap<P, Range<Offset>>;

/// The merge of partitions of the type `P`. It keeps a `T` for each matching record.
#[derive(Debug)]
pub struct Newest<P, T> {
    scans: BTreeMap<P, Scan<T>>,
    taken: Vec<T>,
    taken_bytes: usize,
    limit: usize,
    bytes_max: usize,
    /// Records that each partition keeps: a search for something frequent finds more than it can show.
    kept_max: usize,
    window_max: u64,
}

/// The progress in one partition.
#[derive(Debug)]
struct Scan<T> {
    start: Offset,
    /// Everything from here on is loaded, or was on an earlier page.
    loaded_from: Offset,
    /// The cursor of the next page, if nothing more is taken.
    end: Offset,
    /// The records that are loaded and not taken, in order of offset.
    records: VecDeque<Entry<T>>,
    records_bytes: usize,
    /// Whether older records of the window were dropped again.
    has_dropped: bool,
    /// The lowest offset that was read, and its timestamp if its record did not match.
    lowest: (Offset, Option<TimestampMs>),
    /// The size of the next window.
    window: u64,
}

#[derive(Debug)]
struct Entry<T> {
    offset: Offset,
    timestamp_ms: TimestampMs,
    bytes: usize,
    item: T,
}

impl<T> Scan<T> {
    fn is_exhausted(&self) -> bool {
        self.records.is_empty() && self.loaded_from <= self.start
    }

    /// The window to read before a record of this time can be taken from another partition. A search
    /// that has gone back beyond that time without a match need not continue yet.
    fn wanted(&self, next_ms: Option<TimestampMs>) -> Option<Range<Offset>> {
        let is_past = self.lowest.1.is_some_and(|reached_ms| Some(reached_ms) < next_ms);
        let from = self.loaded_from.saturating_sub(self.window).max(self.start);
        (self.records.is_empty() && !self.is_exhausted() && !is_past)
            .then_some(from..self.loaded_from)
    }

    fn newest_ms(&self) -> Option<TimestampMs> {
        self.records.back().map(|entry| entry.timestamp_ms)
    }
}

impl<P: Ord + Clone, T> Newest<P, T> {
    /// Finds the last `limit` records of these ranges in few rounds, with unbounded windows.
    pub fn all(ranges: Windows<P>, limit: usize) -> Self {
        Self::new(ranges, limit, limit as u64)
    }

    /// Finds up to `limit` records with bounded memory, and with a bounded amount to read in each round.
    pub fn page(ranges: Windows<P>, limit: usize, is_search: bool) -> Self {
        let partitions = ranges.len().max(1);
        let share = 2 * limit / partitions;
        let least = if is_search { (FIRST_WINDOWS / partitions as u64).min(1_000) } else { 0 };
        Self {
            bytes_max: PAGE_BYTES_MAX,
            kept_max: share.max(4),
            window_max: (WINDOWS_MAX / partitions as u64).clamp(2, WINDOW_MAX),
            ..Self::new(ranges, limit, least.max(share.max(2) as u64))
        }
    }

    fn new(ranges: Windows<P>, limit: usize, window: u64) -> Self {
        let scan = |(partition, Range { start, end }): (P, Range<Offset>)| {
            let (end, records) = (end.max(start), VecDeque::new());
            let scan = Scan {
                start,
                loaded_from: end,
                end,
                records,
                records_bytes: 0,
                has_dropped: false,
                lowest: (end, None),
                window,
            };
            (partition, scan)
        };
        Self {
            scans: ranges.into_iter().map(scan).collect(),
            taken: Vec::new(),
            taken_bytes: 0,
            limit,
            bytes_max: usize::MAX,
            kept_max: limit,
            window_max: u64::MAX,
        }
    }

    /// Merges what is loaded, and returns what to read next. `None`: the list is complete.
    pub fn wanted(&mut self) -> Option<Windows<P>> {
        while self.taken.len() < self.limit && self.taken_bytes < self.bytes_max {
            let next_ms = self.scans.values().filter_map(Scan::newest_ms).max();
            let window =
                |(at, scan): (&P, &Scan<T>)| scan.wanted(next_ms).map(|it| (at.clone(), it));
            let wanted: Windows<P> = self.scans.iter().filter_map(window).collect();
            if !wanted.is_empty() {
                return Some(wanted);
            }
            let newest = self.scans.values_mut().rfind(|scan| scan.newest_ms() == next_ms)?;
            let entry = newest.records.pop_back()?;
            newest.end = entry.offset;
            newest.records_bytes -= entry.bytes;
            self.taken_bytes += entry.bytes;
            self.taken.push(entry.item);
        }
        None
    }

    /// Adds a record of a wanted window, in order of offset. If it belongs in the list, `matched` has the
    /// size in bytes of what to keep for it, and that item.
    pub fn add(
        &mut self,
        partition: &P,
        offset: Offset,
        timestamp_ms: TimestampMs,
        matched: Option<(usize, T)>,
    ) {
        let bytes_max = self.bytes_max / self.scans.len().max(1);
        let Some(scan) = self.scans.get_mut(partition) else { return };
        if offset < scan.lowest.0 {
            scan.lowest = (offset, matched.is_none().then_some(timestamp_ms));
        }
        let Some((bytes, item)) = matched else { return };
        scan.records_bytes += bytes;
        scan.records.push_back(Entry { offset, timestamp_ms, bytes, item });
        while scan.records.len() > self.kept_max
            || (scan.records.len() > 1 && scan.records_bytes > bytes_max)
        {
            scan.records_bytes -= scan.records.pop_front().map_or(0, |it| it.bytes);
            scan.has_dropped = true;
        }
    }

    /// Records that these windows have been read to their ends.
    pub fn loaded(&mut self, windows: &Windows<P>) {
        for (partition, window) in windows {
            let Some(scan) = self.scans.get_mut(partition) else { continue };
            if std::mem::take(&mut scan.has_dropped) {
                scan.loaded_from = scan.records.front().map_or(window.end, |it| it.offset);
                scan.lowest = (scan.loaded_from, None);
                // More would be read and dropped again.
                scan.window = (2 * (window.end - scan.loaded_from)).clamp(2, self.window_max);
            } else {
                scan.loaded_from = window.start;
                scan.window = scan.window.saturating_mul(4).min(self.window_max);
            }
            // No record above the newest one that is kept belongs in the list.
            scan.end = scan.records.back().map_or(scan.loaded_from, |it| it.offset + 1);
        }
    }

    /// The offset of each partition below which the next page starts.
    pub fn cursor(&self) -> BTreeMap<P, Offset> {
        self.scans.iter().map(|(partition, scan)| (partition.clone(), scan.end)).collect()
    }

    /// Whether the list has everything down to the starts.
    pub fn is_end(&self) -> bool {
        self.scans.values().all(Scan::is_exhausted)
    }

    /// The list, newest first.
    pub fn into_items(self) -> Vec<T> {
        self.taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Partitions whose records have these times, and this size. Their offsets count from 0.
    struct Topic(Vec<Vec<i64>>, usize);

    impl Topic {
        fn ranges(&self) -> Windows<usize> {
            self.0.iter().map(|times| 0..times.len() as u64).enumerate().collect()
        }

        /// Completes a list of times, and returns how many records it has read.
        fn read(&self, newest: &mut Newest<usize, i64>, is_match: fn(i64) -> bool) -> usize {
            let mut count = 0;
            while let Some(windows) = newest.wanted() {
                for (partition, window) in &windows {
                    for offset in window.clone() {
                        let time = self.0[*partition][usize::try_from(offset).unwrap()];
                        newest.add(
                            partition,
                            offset,
                            time,
                            is_match(time).then_some((self.1, time)),
                        );
                        assert!(newest.scans[partition].records.len() * self.1 <= PAGE_BYTES_MAX);
                        count += 1;
                    }
                }
                newest.loaded(&windows);
            }
            count
        }

        fn pages(&self, limit: usize, is_match: fn(i64) -> bool) -> Vec<Vec<i64>> {
            let (mut ranges, mut pages, mut is_end) = (self.ranges(), Vec::new(), false);
            while !is_end {
                let mut newest = Newest::page(ranges, limit, false);
                self.read(&mut newest, is_match);
                ranges = newest.cursor().into_iter().map(|(at, end)| (at, 0..end)).collect();
                is_end = newest.is_end();
                pages.push(newest.into_items());
            }
            pages
        }
    }

    #[test]
    fn pages_go_back_in_time_over_all_partitions_and_miss_nothing() {
        let topic = Topic(vec![(0..50).collect(), (0..100).map(|n| 10 * n).collect(), vec![]], 1);
        let mut all = topic.0.concat();
        all.sort_unstable_by(|one, other| other.cmp(one));
        assert_eq!(topic.pages(7, |_| true), all.chunks(7).collect::<Vec<_>>());
    }

    #[test]
    fn a_search_keeps_no_more_than_it_can_show_and_still_finds_all() {
        let topic = Topic((0..3).map(|at| (at..30_000).step_by(3).collect()).collect(), 1);
        let found = topic.pages(20, |time| time % 100 == 0 || time % 999 == 1).concat();
        let expected = (0..30_000).rev().filter(|time| time % 100 == 0 || time % 999 == 1);
        assert_eq!(found, expected.collect::<Vec<_>>());
    }

    #[test]
    fn large_records_are_split_over_pages() {
        let pages = Topic(vec![(0..50).collect()], 400_000).pages(500, |_| true);
        assert!(pages.iter().all(|page| (page.len() - 1) * 400_000 < PAGE_BYTES_MAX));
        assert!(pages.concat().into_iter().eq((0..50).rev()));
    }

    #[test]
    fn the_last_records_are_merged_by_time_and_keep_the_order_of_their_partition() {
        let topic = Topic(vec![vec![10, 40, 30], vec![20, 35]], 1);
        let last = |count| {
            let mut newest = Newest::all(topic.ranges(), count);
            topic.read(&mut newest, |_| true);
            newest.into_items()
        };
        assert_eq!(last(1), [35]);
        assert_eq!(last(3), [35, 30, 40]);
        assert_eq!(last(9), [35, 30, 40, 20, 10]);
    }

    #[test]
    fn a_partition_without_matches_is_not_read_to_its_start() {
        let topic = Topic((0..2).map(|at| (at..20_000).step_by(2).collect()).collect(), 1);
        let mut newest = Newest::all(topic.ranges(), 3);
        assert!(topic.read(&mut newest, |time| time % 10 == 0) < 200);
        assert_eq!(newest.into_items(), [19_990, 19_980, 19_970]);
    }
}
