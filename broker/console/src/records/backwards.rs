//! Merges the records of several partitions, newest first, by scanning each partition backwards.
//!
//! Partitions can only be read forwards, so each is read in windows, starting with the newest. The
//! merge takes the newest record loaded from any partition. When a partition's window is exhausted,
//! the merge cannot continue until the preceding window is loaded.

use std::collections::VecDeque;

use tidemark_client::ConsumedRecord;

use super::{Cursor, range::Windows, view::RecordView};

/// Records in the largest window of a search.
const WINDOW_MAX: u64 = 20_000;
/// Records in the first windows of a search, and in its largest, over all partitions. A request reads its windows to their ends.
const FIRST_WINDOWS: u64 = 50_000;
const WINDOWS_MAX: u64 = 500_000;
/// Bytes of a list, and of the records that all partitions keep for it. One record of each may exceed it. The console takes
/// them from its broker.
const BYTES_MAX: usize = 16 << 20;

/// One partition on the way back.
#[derive(Debug)]
struct PartitionCursor {
    partition: u32,
    start: u64,
    /// Everything from here on is loaded, or was on an earlier page.
    loaded_from: u64,
    /// The cursor of the next page, if nothing more is taken.
    end: u64,
    /// Loaded and not taken, in order of offset.
    records: VecDeque<RecordView>,
    records_bytes: usize,
    /// Whether older records of the window were dropped again.
    has_dropped: bool,
    /// Size of the next window.
    window: u64,
}

#[derive(Debug)]
pub(super) struct Backwards {
    /// In order of their partitions.
    sources: Vec<PartitionCursor>,
    taken: Vec<RecordView>,
    taken_bytes: usize,
    limit: usize,
    /// Records that each partition keeps: a search for something frequent finds more than it can show.
    kept_max: usize,
    pub(super) scanned: u64,
    pub(super) reached_ms: Option<i64>,
}

impl Backwards {
    /// Lists `limit` records of the partitions in `ends`, each from its end back to its start.
    pub(super) fn new(starts: &Cursor, ends: &Cursor, limit: usize, is_search: bool) -> Self {
        let partitions = ends.len().max(1);
        let least = if is_search { (FIRST_WINDOWS / partitions as u64).min(1_000) } else { 0 };
        let window = least.max((2 * limit / partitions).max(2) as u64);
        let source = |(partition, end): (&u32, &u64)| {
            let start = *starts.get(partition)?;
            let end = (*end).max(start);
            Some(PartitionCursor {
                partition: *partition,
                start,
                loaded_from: end,
                end,
                records: VecDeque::new(),
                records_bytes: 0,
                has_dropped: false,
                window,
            })
        };
        Self {
            sources: ends.iter().filter_map(source).collect(),
            taken: Vec::new(),
            taken_bytes: 0,
            limit,
            kept_max: (2 * limit / partitions).max(4),
            scanned: 0,
            reached_ms: None,
        }
    }

    /// What to read before the list can go on. `None`: it is complete.
    pub(super) fn wanted(&mut self) -> Option<Windows> {
        loop {
            if self.taken.len() >= self.limit || self.taken_bytes >= BYTES_MAX {
                return None;
            }
            let wanted: Windows = self
                .sources
                .iter()
                .filter(|source| source.records.is_empty() && source.loaded_from > source.start)
                .map(|source| {
                    let from = source.loaded_from.saturating_sub(source.window).max(source.start);
                    (source.partition, from..source.loaded_from)
                })
                .collect();
            if !wanted.is_empty() {
                return Some(wanted);
            }
            let place = |source: &PartitionCursor| source.records.back().map(RecordView::place);
            let newest = self.sources.iter_mut().max_by_key(|source| place(source))?;
            let record = newest.records.pop_back()?;
            newest.end = record.offset();
            newest.records_bytes -= record.shown_bytes();
            self.taken_bytes += record.shown_bytes();
            self.taken.push(record);
        }
    }

    /// Takes a record of the windows that are wanted. `view`: it belongs into the list.
    pub(super) fn take(&mut self, record: &ConsumedRecord, view: Option<RecordView>) {
        self.scanned += 1;
        let reached = self.reached_ms.map_or(record.timestamp_ms, |ms| ms.min(record.timestamp_ms));
        self.reached_ms = Some(reached);
        let at = self.sources.binary_search_by_key(&record.partition, |source| source.partition);
        let (Ok(at), Some(view)) = (at, view) else { return };
        let bytes_max = BYTES_MAX / self.sources.len();
        let source = &mut self.sources[at];
        source.records_bytes += view.shown_bytes();
        source.records.push_back(view);
        while source.records.len() > self.kept_max
            || (source.records.len() > 1 && source.records_bytes > bytes_max)
        {
            source.records_bytes -= source.records.pop_front().map_or(0, |it| it.shown_bytes());
            source.has_dropped = true;
        }
    }

    /// These windows are read.
    pub(super) fn loaded(&mut self, windows: &Windows) {
        let window_max = (WINDOWS_MAX / self.sources.len().max(1) as u64).clamp(2, WINDOW_MAX);
        for source in &mut self.sources {
            let Some(window) = windows.get(&source.partition) else { continue };
            if std::mem::take(&mut source.has_dropped) {
                source.loaded_from = source.records.front().map_or(window.end, RecordView::offset);
                // More would be read and dropped again.
                source.window = (2 * (window.end - source.loaded_from)).clamp(2, window_max);
            } else {
                source.loaded_from = window.start;
                source.window = (source.window * 4).min(window_max);
            }
            // Behind the newest record that is kept there is nothing for the list.
            let newest = source.records.back().map(RecordView::offset);
            source.end = newest.map_or(source.loaded_from, |offset| offset + 1);
        }
    }

    /// Where the next page begins.
    pub(super) fn cursor(&self) -> Cursor {
        self.sources.iter().map(|source| (source.partition, source.end)).collect()
    }

    /// Whether the list has everything down to the starts.
    pub(super) fn is_end(&self) -> bool {
        self.sources
            .iter()
            .all(|source| source.records.is_empty() && source.loaded_from <= source.start)
    }

    pub(super) fn into_records(self) -> Vec<RecordView> {
        self.taken
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tidemark_client::ConsumedRecord;

    use super::*;
    use crate::records::{IN_DOWNLOAD, IN_LIST};

    /// Partitions whose records have these times; their offsets count from 0.
    struct Topic(Vec<Vec<i64>>);

    impl Topic {
        fn ends(&self) -> Cursor {
            (0..).zip(&self.0).map(|(partition, times)| (partition, times.len() as u64)).collect()
        }

        /// Lists one page; `is_match` decides about each record by its time.
        fn page(
            &self,
            from: &Cursor,
            limit: usize,
            is_match: fn(i64) -> bool,
        ) -> (Vec<i64>, Cursor, bool) {
            let starts: BTreeMap<_, _> = from.keys().map(|partition| (*partition, 0)).collect();
            let mut backwards = Backwards::new(&starts, from, limit, false);
            while let Some(windows) = backwards.wanted() {
                for (partition, window) in &windows {
                    for offset in window.clone() {
                        let times = &self.0[*partition as usize];
                        let time = times[usize::try_from(offset).unwrap()];
                        let record = record(*partition, offset, time);
                        backwards.take(
                            &record,
                            is_match(time)
                                .then(|| RecordView::new(&record.clone().into(), IN_LIST)),
                        );
                    }
                }
                backwards.loaded(&windows);
            }
            let (cursor, is_end) = (backwards.cursor(), backwards.is_end());
            let times = backwards.into_records().iter().map(|record| record.place().0).collect();
            (times, cursor, is_end)
        }
    }

    fn record(partition: u32, offset: u64, timestamp_ms: i64) -> ConsumedRecord {
        ConsumedRecord {
            topic: "t".into(),
            partition,
            offset,
            timestamp_ms,
            key: None,
            value: None,
            headers: Vec::new(),
            leader_epoch: 0,
        }
    }

    #[test]
    fn pages_go_back_in_time_over_all_partitions_and_miss_nothing() {
        let topic = Topic(vec![(0..50).collect(), (0..100).map(|n| 10 * n).collect(), vec![]]);
        let (mut cursor, mut seen, mut is_end) = (topic.ends(), Vec::new(), false);
        while !is_end {
            let page;
            (page, cursor, is_end) = topic.page(&cursor, 7, |_| true);
            assert!(page.len() == 7 || is_end);
            seen.extend(page);
        }
        assert_eq!(seen.len(), 150);
        assert!(seen.is_sorted_by(|newer, older| newer >= older), "{seen:?}");
    }

    #[test]
    fn a_search_keeps_no_more_than_it_can_show_and_still_finds_all() {
        let topic = Topic(vec![(0..30_000).collect(), (0..5).collect()]);
        let is_match = |time: i64| time % 100 == 0;
        let (mut cursor, mut found, mut is_end) = (topic.ends(), Vec::new(), false);
        while !is_end {
            let page;
            (page, cursor, is_end) = topic.page(&cursor, 20, is_match);
            found.extend(page);
        }
        assert_eq!(found.len(), 301);
        assert!(found.is_sorted_by(|newer, older| newer >= older));
    }

    #[test]
    fn a_download_of_large_records_comes_whole_and_in_parts() {
        let value = vec![0xff; 200_000].into();
        let large = ConsumedRecord { value: Some(value), ..record(0, 0, 0) };
        let view = |offset| {
            RecordView::new(&ConsumedRecord { offset, ..large.clone() }.into(), IN_DOWNLOAD)
        };
        let view_bytes = view(0).shown_bytes();
        assert!(view_bytes > 400_000, "two digits for each byte");
        let (starts, mut cursor, mut seen) = ([(0, 0)].into(), Cursor::from([(0, 50)]), Vec::new());
        while cursor[&0] > 0 {
            let mut backwards = Backwards::new(&starts, &cursor, 500, true);
            while let Some(windows) = backwards.wanted() {
                for offset in windows[&0].clone() {
                    backwards.take(&large, Some(view(offset)));
                    assert!(backwards.sources[0].records.len() * view_bytes <= BYTES_MAX);
                }
                backwards.loaded(&windows);
            }
            cursor = backwards.cursor();
            assert!((backwards.taken.len() - 1) * view_bytes < BYTES_MAX);
            seen.extend(backwards.taken.iter().map(RecordView::offset));
        }
        assert!(seen.into_iter().eq((0..50).rev()));
    }
}
