//! What becomes of records that were not processed: retries, dead letters, and an operator's redrive and
//! skip.

use std::{ops::Range, time::Duration};

use tidemark_protocol::{
    ErrorCode, Failure, Offset, backoff::Schedule, messages::RecordChange, quantity::millis,
    queue::setting,
};

use super::Queue;
use crate::{
    Now,
    unfinished::{Entry, Span, State},
};

/// A record that needs a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failed {
    pub offset: Offset,
    pub deliveries: u16,
    /// Otherwise it has reached the delivery limit.
    pub is_rejected: bool,
}

impl Queue {
    /// Ends a delivery that has failed. The backoff starts at `backoff_from`, if there is to be one.
    pub(super) fn retry(&mut self, (offsets, entry): Span, backoff_from: Option<Now>) {
        let deliveries = entry.deliveries.saturating_add(1);
        if deliveries >= self.settings.delivery_limit {
            return self.fail(offsets, deliveries, false);
        }
        if let Some(now) = backoff_from.filter(|_| self.settings.backoff_ms > 0) {
            let due_ms =
                now.wall_ms.saturating_add_unsigned(self.backoff_ms(offsets.start, deliveries));
            return self.store(offsets, State::Delayed { due_ms }, deliveries);
        }
        self.touch(&offsets);
        self.offer(offsets, deliveries);
    }

    /// The wait doubles with each delivery. Up to a fifth is added, so that records which have failed
    /// together do not all return together.
    fn backoff_ms(&self, offset: Offset, deliveries: u16) -> u64 {
        let first = Duration::from_millis(self.settings.backoff_ms);
        let longest = Duration::from_millis(self.settings.backoff_max_ms).max(first);
        let (schedule, failures) = (Schedule::doubling(first, longest), deliveries.into());
        millis(schedule.step(failures) + schedule.jitter(failures, offset))
    }

    pub(super) fn fail(&mut self, offsets: Range<Offset>, deliveries: u16, is_rejected: bool) {
        if self.settings.dead_letter_topic.is_some() {
            return self.store(offsets, State::Archiving { is_rejected }, deliveries);
        }
        if !self.settings.parks {
            return self.keep(offsets, deliveries);
        }
        for offset in offsets {
            self.set_aside(offset, deliveries, false);
        }
    }

    /// Parks a failed record if it is to block its key. Otherwise only a dead letter finishes it.
    fn set_aside(&mut self, offset: Offset, deliveries: u16, has_letter: bool) {
        let one = offset..offset + 1;
        let has_key = self.keys.as_ref().is_some_and(|keys| keys.has_key(offset));
        if self.settings.parks && has_key && offset >= self.log_start_offset {
            self.store(one, State::Parked, deliveries);
        } else if has_letter {
            self.finish(one);
        } else {
            self.keep(one, deliveries);
        }
    }

    /// The first records that need a dead letter. The host writes the letters once the current ticket is
    /// committed, so that no record is delivered again after its letter.
    pub fn failed(&self) -> impl Iterator<Item = Failed> {
        let all = self.unfinished.archiving().flat_map(|(offsets, Entry { state, deliveries })| {
            let is_rejected = state == State::Archiving { is_rejected: true };
            offsets.map(move |offset| Failed { offset, deliveries, is_rejected })
        });
        // Whether a record is parked depends on its key.
        all.take_while(|one| !self.keys.as_ref().is_some_and(|keys| keys.is_unread(one.offset)))
    }

    /// The dead letters of these records are committed, or with `has_letters` false, the group no longer
    /// wants any.
    pub fn archived(&mut self, records: &[Failed], has_letters: bool) {
        for &Failed { offset, deliveries, is_rejected } in records {
            // An operator may have requeued or skipped it meanwhile.
            let entry = Entry { state: State::Archiving { is_rejected }, deliveries };
            let is_unread = self.keys.as_ref().is_some_and(|keys| keys.is_unread(offset));
            if self.unfinished.get(offset) == Some(entry) && !is_unread {
                self.set_aside(offset, deliveries, has_letters);
            }
        }
        self.counters.dead_letters += if has_letters { records.len() as u64 } else { 0 };
    }

    /// Whether an operator's change has an effect on a record.
    pub fn is_affected(&self, change: RecordChange, offset: Offset) -> bool {
        let state = self.entry_outside_gap(offset).map(|entry| entry.state);
        if change == RecordChange::Skip {
            return state.is_some();
        }
        (self.log_start_offset..self.frontier).contains(&offset)
            && matches!(state, None | Some(State::Archiving { .. } | State::Parked | State::Kept))
    }

    pub fn is_delayed(&self, offset: Offset) -> bool {
        self.entry_outside_gap(offset).is_some_and(|it| matches!(it.state, State::Delayed { .. }))
    }

    /// Makes those of the records due that are delayed. They keep their delivery counts.
    pub fn end_delays(&mut self, offsets: &[Offset]) {
        for &offset in offsets {
            if let Some(Entry { state: State::Delayed { .. }, deliveries }) =
                self.unfinished.get(offset)
            {
                self.touch(&(offset..offset + 1));
                self.offer(offset..offset + 1, deliveries);
            }
        }
    }

    /// Requeues or skips records. Those that it [does not affect](Self::is_affected) are ignored.
    pub fn change(&mut self, change: RecordChange, offsets: &[Offset]) -> Result<(), Failure> {
        let is_skip = change == RecordChange::Skip;
        let adds = |offset: &Offset| !self.unfinished.is_outstanding(*offset);
        let has_no_room = self.is_full() || self.is_out_of_memory();
        if self.is_backlogged() || (!is_skip && has_no_room && offsets.iter().any(adds)) {
            let message = format!(
                "the queue has no room for more records now; retry when workers have caught up, or \
                 raise {} or memory_bytes",
                setting::WAITING_MAX
            );
            return Err(Failure::new(ErrorCode::Overloaded, message));
        }
        for &offset in offsets {
            if !self.is_affected(change, offset) {
                continue;
            }
            let one = offset..offset + 1;
            if is_skip {
                self.counters.skipped += 1;
                self.finish(one);
                continue;
            }
            if let Some(keys) = &mut self.keys {
                keys.add_unread(one.clone());
            }
            self.touch(&one);
            self.offer(one, 0);
        }
        Ok(())
    }
}
