//! The records that are not finished, as ranges of offsets in equal states, with an index for each
//! state that something waits for. It makes no decisions.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use tidemark_protocol::{
    Offset, TimestampMs,
    messages::{RecordCounts, RecordState, StoredRange, StoredState},
};

use crate::Holder;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Available,
    Acquired {
        holder: Holder,
        deadline_ms: u64,
        /// For a renewal that names no duration.
        lock_ms: u32,
    },
    Delayed {
        due_ms: TimestampMs,
    },
    /// It is due, but its key is not known yet or belongs to another record.
    Blocked,
    Archiving {
        is_rejected: bool,
    },
    Parked,
    Kept,
    /// It stands for this many deleted records, whose report no worker has confirmed. It has no key, and
    /// is in no count.
    Reported {
        records: u64,
    },
}

/// What is known of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) state: State,
    /// Deliveries that have ended.
    pub(crate) deliveries: u16,
}

/// Consecutive records with the same entry.
pub(crate) type Span = (Range<Offset>, Entry);

impl State {
    pub(crate) fn shown(self) -> RecordState {
        match self {
            Self::Available | Self::Reported { .. } => RecordState::Available,
            Self::Acquired { .. } => RecordState::Acquired,
            Self::Delayed { .. } => RecordState::Delayed,
            Self::Blocked => RecordState::Blocked,
            Self::Archiving { .. } => RecordState::Archiving,
            Self::Parked => RecordState::Parked,
            Self::Kept => RecordState::Kept,
        }
    }

    pub(crate) fn awaits_delivery(self) -> bool {
        matches!(self, Self::Available | Self::Delayed { .. } | Self::Blocked)
    }

    /// Whether it has failed, and waits for an operator.
    pub(crate) fn is_set_aside(self) -> bool {
        matches!(self, Self::Parked | Self::Kept)
    }

    pub(crate) fn is_reported(self) -> bool {
        matches!(self, Self::Reported { .. })
    }

    pub(crate) fn is_held_by(self, by: Holder) -> bool {
        matches!(self, Self::Acquired { holder, .. } if holder == by)
    }
}

impl Entry {
    /// What is stored of it. Acquiring a record, or learning its key, does not change that.
    pub(crate) fn stored(self, start: Offset, count: u32) -> StoredRange {
        let (state, due_ms) = match self.state {
            State::Available | State::Acquired { .. } | State::Blocked => {
                (StoredState::Available, 0)
            }
            State::Delayed { due_ms } => (StoredState::Delayed, due_ms),
            State::Archiving { is_rejected: true } => (StoredState::Rejected, 0),
            State::Archiving { is_rejected: false } => (StoredState::Exhausted, 0),
            State::Parked => (StoredState::Parked, 0),
            State::Kept => (StoredState::Parked, StoredRange::NEVER_MS),
            State::Reported { records } => (StoredState::Available, records.cast_signed()),
        };
        let mut range = StoredRange::new(start, count, state);
        (range.deliveries, range.due_ms) = (self.deliveries, due_ms);
        range
    }

    /// The inverse of [`Self::stored`]. `ready` stands for what is stored as available. Parked records
    /// become kept ones if the group no longer `parks`.
    pub(crate) fn restored(range: &StoredRange, ready: State, parks: bool) -> Self {
        let state = match range.state {
            StoredState::Delayed => State::Delayed { due_ms: range.due_ms },
            StoredState::Rejected => State::Archiving { is_rejected: true },
            StoredState::Exhausted => State::Archiving { is_rejected: false },
            StoredState::Parked if parks && !range.is_kept() => State::Parked,
            StoredState::Parked => State::Kept,
            StoredState::Available if range.due_ms > 0 => {
                State::Reported { records: range.due_ms.cast_unsigned() }
            }
            _ => ready,
        };
        Self { state, deliveries: range.deliveries }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Unfinished {
    /// The end and the entry of each span, by its start. Adjacent spans differ.
    spans: BTreeMap<Offset, (Offset, Entry)>,
    available: BTreeSet<Offset>,
    /// By the lock's deadline.
    acquired: BTreeSet<(u64, Offset)>,
    /// By due time.
    delayed: BTreeSet<(TimestampMs, Offset)>,
    archiving: BTreeSet<Offset>,
    kept: BTreeSet<Offset>,
    reported: BTreeSet<Offset>,
    counts: RecordCounts,
}

impl Unfinished {
    pub(crate) fn counts(&self) -> RecordCounts {
        self.counts
    }

    pub(crate) fn span_count(&self) -> usize {
        self.spans.len()
    }

    pub(crate) fn kept_span_count(&self) -> usize {
        self.kept.len()
    }

    pub(crate) fn outstanding_span_count(&self) -> usize {
        self.spans.len() - self.kept.len()
    }

    /// The spans in a range that are not kept, cut to it, in order.
    pub(crate) fn outstanding(&self, offsets: Range<Offset>) -> impl Iterator<Item = Span> {
        self.within(offsets).filter(|(_, entry)| entry.state != State::Kept)
    }

    pub(crate) fn is_outstanding(&self, offset: Offset) -> bool {
        self.get(offset).is_some_and(|entry| entry.state != State::Kept)
    }

    pub(crate) fn get(&self, offset: Offset) -> Option<Entry> {
        let (_, (end, entry)) = self.spans.range(..=offset).next_back()?;
        (offset < *end).then_some(*entry)
    }

    /// The spans in a range, cut to it, in order.
    pub(crate) fn within(&self, offsets: Range<Offset>) -> impl Iterator<Item = Span> {
        let Range { start: from, end: to } = offsets;
        let first = self.spans.range(..=from).next_back().map_or(from, |(start, _)| *start);
        let spans = self.spans.range(first..to.max(first));
        let cut = spans.map(move |(start, (end, entry))| (from.max(*start)..to.min(*end), *entry));
        cut.filter(|(offsets, _)| !offsets.is_empty())
    }

    pub(crate) fn first_available(&self) -> Option<Span> {
        self.available.first().map(|start| self.span(*start))
    }

    /// In the order in which their locks expire.
    pub(crate) fn acquired(&self) -> impl Iterator<Item = Span> {
        self.acquired.iter().map(|(_, start)| self.span(*start))
    }

    pub(crate) fn archiving(&self) -> impl Iterator<Item = Span> {
        self.archiving.iter().map(|start| self.span(*start))
    }

    pub(crate) fn kept(&self) -> impl Iterator<Item = Span> {
        self.kept.iter().map(|start| self.span(*start))
    }

    /// The spans in the state [`State::Reported`], each with the number of records that it stands for.
    pub(crate) fn reported(&self) -> impl Iterator<Item = (Range<Offset>, u64)> {
        self.reported.iter().filter_map(|start| match self.span(*start) {
            (offsets, Entry { state: State::Reported { records }, .. }) => Some((offsets, records)),
            _ => None,
        })
    }

    /// The earliest deadline of a lock, and the start of its span.
    pub(crate) fn first_deadline(&self) -> Option<(u64, Offset)> {
        self.acquired.first().copied()
    }

    /// The earliest due time, and the start of its span.
    pub(crate) fn first_due(&self) -> Option<(TimestampMs, Offset)> {
        self.delayed.first().copied()
    }

    /// The span that starts there.
    pub(crate) fn span(&self, start: Offset) -> Span {
        let (end, entry) = self.spans[&start];
        (start..end, entry)
    }

    /// Gives all offsets of a range this entry. `None` finishes them.
    pub(crate) fn set(&mut self, offsets: Range<Offset>, entry: Option<Entry>) {
        let Range { mut start, mut end } = offsets;
        assert!(start < end, "an empty range has no state: {start}..{end}");
        // From the last span that touches the range to the first.
        let mut below = end.saturating_add(1);
        while let Some((&its_start, &(its_end, its_entry))) = self.spans.range(..below).next_back()
            && its_end >= start
        {
            below = its_start;
            if Some(its_entry) == entry {
                self.remove(its_start);
                (start, end) = (start.min(its_start), end.max(its_end));
            } else if its_start < end && start < its_end {
                self.remove(its_start);
                self.insert(its_start..start, its_entry);
                self.insert(end..its_end, its_entry);
            }
        }
        if let Some(entry) = entry {
            self.insert(start..end, entry);
        }
    }

    fn insert(&mut self, offsets: Range<Offset>, entry: Entry) {
        let Range { start, end } = offsets;
        if start >= end {
            return;
        }
        self.spans.insert(start, (end, entry));
        if !entry.state.is_reported() {
            *self.counts.get_mut(entry.state.shown()) += end - start;
        }
        match entry.state {
            State::Available => self.available.insert(start),
            State::Acquired { deadline_ms, .. } => self.acquired.insert((deadline_ms, start)),
            State::Delayed { due_ms } => self.delayed.insert((due_ms, start)),
            State::Archiving { .. } => self.archiving.insert(start),
            State::Kept => self.kept.insert(start),
            State::Reported { .. } => self.reported.insert(start),
            State::Blocked | State::Parked => true,
        };
    }

    fn remove(&mut self, start: Offset) {
        let (end, entry) = self.spans.remove(&start).expect("the caller found it");
        if !entry.state.is_reported() {
            *self.counts.get_mut(entry.state.shown()) -= end - start;
        }
        match entry.state {
            State::Available => self.available.remove(&start),
            State::Acquired { deadline_ms, .. } => self.acquired.remove(&(deadline_ms, start)),
            State::Delayed { due_ms } => self.delayed.remove(&(due_ms, start)),
            State::Archiving { .. } => self.archiving.remove(&start),
            State::Kept => self.kept.remove(&start),
            State::Reported { .. } => self.reported.remove(&start),
            State::Blocked | State::Parked => true,
        };
    }
}
