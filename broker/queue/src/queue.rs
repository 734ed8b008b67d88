//! The state machine of one partition for one share group. This file opens it, stores it, and has the
//! transitions that all events share.
//!
//! ```text
//!          scan                 acquire              accept
//! (new) ---------> Available -------------> Acquired --------> (finished)
//!   |               ^     ^                  |     | reject, or at the limit
//!   | earlier key   |     | due      release,|     v
//!   +--> Blocked ---+     +-- Delayed <------+   Archiving ---> (finished) or Parked
//!   | delivery time              ^     timeout        dead letter written
//!   +----------------------------+
//! ```
//!
//! Without a dead-letter topic, a failed record is Kept or Parked instead of Archiving.

mod delivery;
mod failures;
mod gap;
mod inspect;
mod intake;
mod kept;

use std::{collections::BTreeSet, ops::Range};

use tidemark_protocol::{
    Offset, TimestampMs,
    messages::{PAGE_RANGES_MAX, QueuePage},
};

pub use self::{
    delivery::{Acquisition, Demand},
    failures::Failed,
    gap::GapConfirmation,
    inspect::Counters,
    kept::KEPT_SPANS_MAX,
};
use crate::{
    Holder, Settings,
    keys::Keys,
    pages::Pages,
    unfinished::{Entry, State, Unfinished},
};

/// Memory for one span with its index entry, and for the key of one record. A test checks both.
const SPAN_BYTES: usize = 144;
const KEY_BYTES: usize = 160;
/// While memory is short, a queue holds at most this many locks, and reads on only while it has fewer
/// spans and keys. One queue that fills the memory thus slows the others, and does not stop them.
const RESERVE_RECORDS: usize = 512;
/// With this many uncommitted changes, the queue takes in and delivers no more records. Changes are committed
/// when no page is left to write, which would never happen while pages change faster than they are written.
const UNCOMMITTED_MAX: u64 = 16_384;
/// Highest number of a stored page.
const PAGE_NUMBER_MAX: u32 = 1 << 22;

/// Stands for the changes up to some moment. Later moments have higher tickets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// Changes for the coordinator to store, all or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub frontier: Offset,
    pub pages: Vec<QueuePage>,
    /// What is committed with it.
    ticket: Ticket,
}

/// The unfinished records of one partition for one share group.
#[derive(Debug)]
pub struct Queue {
    settings: Settings,
    unfinished: Unfinished,
    pages: Pages,
    /// `None` without key order.
    keys: Option<Keys>,
    /// The end of what has been scanned.
    frontier: Offset,
    log_start_offset: Offset,
    /// The holders that got their records together with the present report of deleted records.
    informed: BTreeSet<Holder>,
    /// When the batch at the frontier is old enough for the group's delay.
    resumes_at_ms: Option<TimestampMs>,
    /// How many records to keep ready for fetches.
    lookahead: u64,
    is_short_of_memory: bool,
    /// The limit on spans of kept records.
    kept_spans_max: usize,
    latest: Ticket,
    committed: Ticket,
    counters: Counters,
}

impl Queue {
    /// Continues from the stored state. If the log has lost records, `log_end` is where it stops being
    /// the one that the state refers to, and everything from there on is new.
    ///
    /// Fails, saying why, if the pages contradict each other.
    pub fn open(
        settings: Settings,
        stored_frontier: Offset,
        mut pages: Vec<QueuePage>,
        log_end: Offset,
    ) -> Result<Self, String> {
        let frontier = stored_frontier.min(log_end);
        let is_valid = |page: &QueuePage| {
            (1..=PAGE_RANGES_MAX).contains(&page.ranges.len()) && page.number <= PAGE_NUMBER_MAX
        };
        if let Some(page) = pages.iter().find(|page| !is_valid(page)) {
            return Err(format!("page {} has {} ranges", page.number, page.ranges.len()));
        }
        pages.sort_unstable_by_key(|page| page.ranges[0].start);
        let mut queue = Self {
            keys: settings.orders_keys.then(Keys::default),
            settings,
            unfinished: Unfinished::default(),
            pages: Pages::new(&pages, frontier),
            frontier,
            log_start_offset: 0,
            informed: BTreeSet::new(),
            resumes_at_ms: None,
            lookahead: 1,
            is_short_of_memory: false,
            kept_spans_max: KEPT_SPANS_MAX,
            latest: Ticket::default(),
            committed: Ticket::default(),
            counters: Counters::default(),
        };
        queue.latest.0 += u64::from(frontier < stored_frontier || !queue.pages.is_clean());
        let ready = if queue.keys.is_some() { State::Blocked } else { State::Available };
        let mut end = 0;
        for range in pages.iter().flat_map(|page| &page.ranges) {
            if range.start < end || range.count == 0 {
                return Err(format!("{range:?} is empty, or begins before offset {end}"));
            }
            end = range.end();
            let offsets = range.start..end.min(frontier);
            if offsets.is_empty() {
                continue;
            }
            let entry = Entry::restored(range, ready, queue.settings.parks);
            queue.unfinished.set(offsets.clone(), Some(entry));
            if entry.state == State::Kept && !range.is_kept() {
                queue.touch(&offsets);
            }
            let has_key = entry.state != State::Kept && !entry.state.is_reported();
            if let Some(keys) = queue.keys.as_mut().filter(|_| has_key) {
                keys.add_unread(offsets);
            }
        }
        Ok(queue)
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Takes new settings. `false`: they change what a scan must find or what the stored state means, so
    /// the queue has to be opened again.
    #[must_use]
    pub fn configure(&mut self, settings: Settings) -> bool {
        let fixed =
            |it: &Settings| (it.orders_keys, it.parks, it.honours_delay_header, it.isolation);
        if fixed(&settings) != fixed(&self.settings) {
            return false;
        }
        (self.settings, self.resumes_at_ms) = (settings, None);
        true
    }

    /// An upper bound on the queue's memory. Each acquired record counts as a span of its own, because
    /// its acknowledgement may make it one.
    pub fn memory_bytes(&self) -> usize {
        let acquired = usize::try_from(self.unfinished.counts().acquired).unwrap_or(usize::MAX);
        Self::memory_bytes_for(self.unfinished.span_count().saturating_add(acquired))
            + self.keys.as_ref().map_or(0, Keys::len) * KEY_BYTES
    }

    /// The memory for this many stored ranges.
    pub fn memory_bytes_for(ranges: usize) -> usize {
        ranges.saturating_mul(SPAN_BYTES)
    }

    pub fn set_short_of_memory(&mut self, is_short: bool) {
        if std::mem::replace(&mut self.is_short_of_memory, is_short) != is_short {
            let present = self.unfinished.kept_span_count().clamp(RESERVE_RECORDS, KEPT_SPANS_MAX);
            self.kept_spans_max = if is_short { present } else { KEPT_SPANS_MAX };
        }
    }

    /// Covers all changes so far.
    pub fn ticket(&self) -> Ticket {
        self.latest
    }

    pub fn is_committed(&self, ticket: Ticket) -> bool {
        ticket <= self.committed
    }

    /// The changes to store next, in about `pages_max` pages. The last write must be committed.
    pub fn take_write(&mut self, pages_max: usize) -> Option<Write> {
        if self.is_committed(self.latest) {
            return None;
        }
        let (frontier, pages) = self.pages.write(&self.unfinished, pages_max.max(1));
        let ticket = if self.pages.is_clean() { self.latest } else { self.committed };
        Some(Write { frontier, pages, ticket })
    }

    /// The coordinator has committed the last write.
    pub fn written(&mut self, write: &Write) {
        self.committed = write.ticket;
        let successors = self.keys.as_mut().map(|keys| keys.pass_turns(write.ticket));
        for offset in successors.into_iter().flatten() {
            self.unblock(offset);
        }
    }

    fn is_backlogged(&self) -> bool {
        self.latest.0 - self.committed.0 >= UNCOMMITTED_MAX
    }

    /// Notes that what is stored of these offsets changes.
    fn touch(&mut self, offsets: &Range<Offset>) {
        self.pages.touch(offsets);
        self.latest.0 += 1;
    }

    /// Changes the stored state of records.
    fn store(&mut self, offsets: Range<Offset>, state: State, deliveries: u16) {
        self.touch(&offsets);
        self.unfinished.set(offsets, Some(Entry { state, deliveries }));
    }

    fn finish(&mut self, offsets: Range<Offset>) {
        self.touch(&offsets);
        if let Some(keys) = &mut self.keys {
            keys.finish(&offsets, self.latest);
        }
        self.unfinished.set(offsets, None);
    }

    /// Makes due records available, or blocked by their keys. Unless they are stored as available or
    /// delayed, the caller touches them.
    fn offer(&mut self, mut offsets: Range<Offset>, deliveries: u16) {
        while !offsets.is_empty() {
            let (end, is_free) = self.keys.as_ref().map_or((offsets.end, true), |keys| {
                let is_free = keys.is_free(offsets.start);
                let other = offsets.clone().skip(1).find(|offset| keys.is_free(*offset) != is_free);
                (other.unwrap_or(offsets.end), is_free)
            });
            let state = if is_free { State::Available } else { State::Blocked };
            self.unfinished.set(offsets.start..end, Some(Entry { state, deliveries }));
            offsets.start = end;
        }
    }

    fn unblock(&mut self, offset: Offset) {
        if let Some(Entry { state: State::Blocked, deliveries }) = self.unfinished.get(offset) {
            self.offer(offset..offset + 1, deliveries);
        }
    }

    /// Finishes records that retention or compaction has deleted.
    fn expire(&mut self, offsets: Range<Offset>) {
        self.counters.expired += offsets.end - offsets.start;
        self.finish(offsets);
    }
}
