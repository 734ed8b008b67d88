//! Key order: which record of each key may be delivered.
//!
//! One record of a key has the turn, from its first delivery until its end is committed. The turn then
//! passes to the key's lowest unfinished offset. No key is bound to a worker.
//!
//! Keys are not stored. After a failover, and for a requeued record, they are read from the log again.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

use tidemark_protocol::Offset;

use crate::Ticket;

#[derive(Clone, Copy, Debug)]
struct Turn {
    /// `None` while the turn waits for `ticket`.
    offset: Option<Offset>,
    /// Covers the last record of the key that has finished.
    ticket: Ticket,
}

#[derive(Debug, Default)]
pub(crate) struct Keys {
    /// Of the unfinished records that have a key.
    by_offset: BTreeMap<Offset, u64>,
    by_key: BTreeSet<(u64, Offset)>,
    turns: BTreeMap<u64, Turn>,
    /// Keys whose turn may pass when a ticket is committed, in the order of the tickets.
    passing: VecDeque<(Ticket, u64)>,
    /// The end of each range whose keys have yet to be read, by its start.
    unread: BTreeMap<Offset, Offset>,
}

impl Keys {
    /// The number of records that take memory here.
    pub(crate) fn len(&self) -> usize {
        self.by_offset.len() + self.passing.len() + self.unread.len()
    }

    pub(crate) fn known(&self) -> usize {
        self.by_offset.len()
    }

    pub(crate) fn has_key(&self, offset: Offset) -> bool {
        self.by_offset.contains_key(&offset)
    }

    /// Whether no other record must finish before this one.
    pub(crate) fn is_free(&self, offset: Offset) -> bool {
        let has_turn = |key| self.turns[key].offset == Some(offset);
        !self.is_unread(offset) && self.by_offset.get(&offset).is_none_or(has_turn)
    }

    pub(crate) fn is_unread(&self, offset: Offset) -> bool {
        self.unread.range(..=offset).next_back().is_some_and(|(_, end)| offset < *end)
    }

    pub(crate) fn first_unread(&self) -> Option<Offset> {
        self.unread.keys().next().copied()
    }

    /// Notes unfinished records whose keys must be read, unless that is known of the first.
    pub(crate) fn add_unread(&mut self, offsets: Range<Offset>) {
        if self.has_key(offsets.start) || self.is_unread(offsets.start) {
            return;
        }
        match self.unread.range_mut(..offsets.start).next_back() {
            Some((_, end)) if *end == offsets.start => *end = offsets.end,
            _ => drop(self.unread.insert(offsets.start, offsets.end)),
        }
    }

    /// Removes and returns the unread ranges within `offsets`, in order.
    pub(crate) fn take_unread(&mut self, offsets: &Range<Offset>) -> Vec<Range<Offset>> {
        let touching = self.unread.range(..offsets.end).rev();
        let touching = touching.take_while(|(_, end)| **end > offsets.start);
        let mut taken: Vec<_> = touching.map(|(start, end)| *start..*end).collect();
        taken.reverse();
        for range in &mut taken {
            self.unread.remove(&range.start);
            let outside = [range.start..offsets.start, offsets.end..range.end];
            let outside = outside.into_iter().filter(|part| !part.is_empty());
            self.unread.extend(outside.map(|part| (part.start, part.end)));
            *range = range.start.max(offsets.start)..range.end.min(offsets.end);
        }
        taken
    }

    pub(crate) fn learn(&mut self, offset: Offset, key: u64) {
        self.by_offset.insert(offset, key);
        self.by_key.insert((key, offset));
        self.turns.entry(key).or_insert(Turn { offset: Some(offset), ticket: Ticket::default() });
    }

    /// Forgets records that have finished. Their successors wait until `ticket` is committed.
    pub(crate) fn finish(&mut self, offsets: &Range<Offset>, ticket: Ticket) {
        while let Some((&offset, &key)) = self.by_offset.range(offsets.clone()).next() {
            self.by_offset.remove(&offset);
            self.by_key.remove(&(key, offset));
            let turn = self.turns.get_mut(&key).expect("every known key has a turn");
            *turn = Turn { offset: turn.offset.filter(|it| *it != offset), ticket };
            self.passing.push_back((ticket, key));
        }
    }

    /// Passes on the turns that have waited for `committed`. Returns the records that have got one.
    pub(crate) fn pass_turns(&mut self, committed: Ticket) -> Vec<Offset> {
        let mut successors = Vec::new();
        while let Some((_, key)) = self.passing.pop_front_if(|(ticket, _)| *ticket <= committed) {
            let Some(turn) = self.turns.get_mut(&key) else { continue };
            if turn.offset.is_none() && turn.ticket <= committed {
                let mut waiting = self.by_key.range((key, 0)..=(key, Offset::MAX));
                turn.offset = waiting.next().map(|(_, offset)| *offset);
                match turn.offset {
                    Some(offset) => successors.push(offset),
                    None => drop(self.turns.remove(&key)),
                }
            }
        }
        self.passing.shrink_to(2 * self.passing.len());
        successors
    }

    /// The key with the most unfinished records: their number, and the first of them.
    pub(crate) fn longest(&self) -> Option<(u64, Offset)> {
        let runs = self.by_key.iter().scan(None, |run: &mut Option<(u64, u64, Offset)>, next| {
            let (_, count, first) = run.filter(|run| run.0 == next.0).unwrap_or((0, 0, next.1));
            *run = Some((next.0, count + 1, first));
            Some((count + 1, first))
        });
        runs.max()
    }
}
