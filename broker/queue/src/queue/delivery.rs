//! Locks: acquiring records, acknowledging them, and the timeouts of locks and delays.

use std::ops::Range;

use tidemark_protocol::{
    ErrorCode, Failure, Offset, TimestampMs,
    messages::{AcquiredRange, QueueOutcome},
    queue::{Acknowledgement, setting},
};

use super::{GapConfirmation, Queue, RESERVE_RECORDS};
use crate::{
    Holder, Now,
    unfinished::{Entry, Span, State},
};

/// Most delayed records that one tick makes available.
const DUE_RECORDS_MAX: u64 = 8_192;

/// What a fetch asks for.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    pub holder: Holder,
    pub records_max: u64,
    pub lock_ms: u64,
    /// Whether the response has no records of other partitions yet.
    pub is_first: bool,
    pub gap: GapConfirmation,
}

impl Demand {
    pub fn new(holder: Holder, records_max: u64, lock_ms: u64) -> Self {
        Self { holder, records_max, lock_ms, is_first: true, gap: GapConfirmation::Unsupported }
    }
}

/// What a fetch has got.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acquisition {
    /// In ascending order.
    pub ranges: Vec<AcquiredRange>,
    /// Whether the records have failed so often that nothing else may be in their response.
    pub is_isolated: bool,
    /// Records that the log has deleted before their delivery. The worker must be told.
    pub deleted_records: u64,
}

impl Queue {
    /// Whether a fetch without other records would get one, or learn of a gap.
    pub fn can_deliver(&self) -> bool {
        self.can_lock() || self.has_gap()
    }

    fn can_lock(&self) -> bool {
        self.unfinished.counts().available > 0 && self.free_locks() > 0 && !self.is_backlogged()
    }

    pub(super) fn free_locks(&self) -> u64 {
        let reserve = if self.is_short_of_memory { RESERVE_RECORDS as u64 } else { u64::MAX };
        self.settings.locks_max.min(reserve).saturating_sub(self.unfinished.counts().acquired)
    }

    /// Reports the gap. Once that is finished, locks available records, lowest offsets first.
    pub fn acquire(&mut self, now: Now, demand: Demand) -> Acquisition {
        let mut acquisition =
            Acquisition { deleted_records: self.report_gap(demand.gap), ..Acquisition::default() };
        let may_lock = self.can_lock() && !self.has_gap();
        let mut room = if may_lock { demand.records_max.min(self.free_locks()) } else { 0 };
        while room > 0
            && let Some((offsets, entry)) = self.unfinished.first_available()
        {
            if let Some(halvings) = self.halvings(entry.deliveries) {
                if !demand.is_first || !acquisition.ranges.is_empty() {
                    break;
                }
                room = room.checked_shr(halvings).unwrap_or(0).max(1);
                acquisition.is_isolated = true;
            }
            let end = offsets.end.min(offsets.start.saturating_add(room));
            room = if acquisition.is_isolated { 0 } else { room - (end - offsets.start) };
            acquisition.ranges.push(self.lock(now, demand, (offsets.start..end, entry)));
        }
        let is_relayed = demand.gap == GapConfirmation::Relayed && acquisition.deleted_records > 0;
        if is_relayed && !acquisition.ranges.is_empty() {
            self.note_informed(demand.holder);
        }
        acquisition
    }

    /// Locks the new records with which `offsets` begin: the rest of a batch that is sent anyway.
    pub fn acquire_rest(
        &mut self,
        now: Now,
        demand: Demand,
        offsets: Range<Offset>,
    ) -> Option<AcquiredRange> {
        let end = offsets.end.min(offsets.start.saturating_add(self.free_locks()));
        let span = self.unfinished.within(offsets.start..end).next()?;
        let is_new = span.1 == Entry { state: State::Available, deliveries: 0 };
        (is_new && span.0.start == offsets.start).then(|| self.lock(now, demand, span))
    }

    /// How often to halve a response with records that were delivered so often, if at all. A record that
    /// crashes its worker uses up the attempts of all records around it. So from half the limit on,
    /// responses shrink, and the last attempt is made alone (KAFKA-17541).
    fn halvings(&self, deliveries: u16) -> Option<u32> {
        let limit = self.settings.delivery_limit;
        let beyond_half = deliveries.checked_sub(limit.div_ceil(2)).filter(|_| deliveries > 0)?;
        Some(if deliveries >= limit - 1 { u32::MAX } else { u32::from(beyond_half) + 1 })
    }

    fn lock(&mut self, now: Now, demand: Demand, (offsets, entry): Span) -> AcquiredRange {
        let deadline_ms = now.mono_ms + demand.lock_ms;
        let lock_ms = u32::try_from(demand.lock_ms).unwrap_or(u32::MAX);
        let state = State::Acquired { holder: demand.holder, deadline_ms, lock_ms };
        self.unfinished.set(offsets.clone(), Some(Entry { state, ..entry }));
        AcquiredRange::new(
            offsets,
            entry.deliveries.saturating_add(1).min(i16::MAX.cast_unsigned()),
        )
    }

    /// Counts records that were sent to their holder.
    pub fn delivered(&mut self, records: u64) {
        self.counters.delivered += records;
    }

    /// Unlocks records that were not sent, without counting a delivery. With `due_ms` they wait until
    /// then, so that records which cannot be read do not hold up others.
    pub fn give_back(
        &mut self,
        holder: Holder,
        offsets: Range<Offset>,
        due_ms: Option<TimestampMs>,
    ) {
        for (offsets, Entry { deliveries, .. }) in self.held(holder, offsets) {
            match due_ms {
                Some(due_ms) => self.store(offsets, State::Delayed { due_ms }, deliveries),
                None => self.offer(offsets, deliveries),
            }
        }
    }

    /// Finishes acquired offsets at which the log has nothing to deliver, as after compaction. Those
    /// below the log start join the gap.
    pub fn not_found(&mut self, holder: Holder, offsets: Range<Offset>) {
        let first_present = self.log_start_offset.clamp(offsets.start, offsets.end);
        self.give_back(holder, offsets.start..first_present, None);
        for (offsets, _) in self.held(holder, first_present..offsets.end) {
            self.expire(offsets);
        }
    }

    fn held(&self, holder: Holder, offsets: Range<Offset>) -> Vec<Span> {
        self.unfinished
            .within(offsets)
            .filter(|(_, entry)| entry.state.is_held_by(holder))
            .collect()
    }

    /// Applies all acknowledgements or none. Those of finished and kept records have no effect, so a request
    /// may be repeated. The work depends on the holder's locks, not on the length of the ranges.
    ///
    /// With a `lock_ms` of 0, a renewed lock lasts as long as it did before.
    pub fn acknowledge(
        &mut self,
        now: Now,
        (holder, lock_ms): (Holder, u64),
        acknowledgements: &[Acknowledgement],
    ) -> Result<(), Failure> {
        if let [one] = acknowledgements
            && self.is_receipt_of_report(holder, one.offsets.start)
        {
            if one.outcome == QueueOutcome::Accept {
                self.finish_report();
            }
            return Ok(());
        }
        // A gateway returns the records that it has not passed on.
        let is_from_worker = acknowledgements.iter().any(|one| one.outcome != QueueOutcome::Return);
        if is_from_worker && self.informed.contains(&holder) {
            self.finish_report();
        }
        acknowledgements.iter().try_for_each(|one| self.check(holder, one))?;
        for Acknowledgement { offsets, outcome, .. } in acknowledgements {
            for (offsets, entry) in self.held(holder, offsets.clone()) {
                let count = offsets.end - offsets.start;
                match outcome {
                    QueueOutcome::Accept => {
                        self.counters.accepted += count;
                        self.finish(offsets);
                    }
                    QueueOutcome::Reject => {
                        self.counters.rejected += count;
                        self.fail(offsets, entry.deliveries.saturating_add(1), true);
                    }
                    QueueOutcome::Renew => {
                        self.counters.renewed += count;
                        let lock_ms = match entry.state {
                            State::Acquired { lock_ms: before, .. } if lock_ms == 0 => {
                                before.into()
                            }
                            _ => lock_ms,
                        };
                        self.lock(now, Demand::new(holder, count, lock_ms), (offsets, entry));
                    }
                    QueueOutcome::Return => self.offer(offsets, entry.deliveries),
                    _ => {
                        self.counters.released += count;
                        self.retry((offsets, entry), Some(now));
                    }
                }
            }
        }
        Ok(())
    }

    fn check(&self, holder: Holder, one: &Acknowledgement) -> Result<(), Failure> {
        let refuse = |message| Err(Failure::new(ErrorCode::InvalidRecordState, message));
        let is_renewal = one.outcome == QueueOutcome::Renew;
        if is_renewal && !self.settings.may_renew {
            return refuse(format!("locks cannot be renewed: {} is false", setting::RENEW));
        }
        if one.offsets.end > self.frontier {
            return refuse(format!("offset {} was not delivered", one.offsets.end - 1));
        }
        let mut held = 0;
        for (offsets, entry) in self.unfinished.outstanding(one.offsets.clone()) {
            if !entry.state.is_held_by(holder) {
                return refuse(format!("the lock of offset {} was lost", offsets.start));
            }
            held += offsets.end - offsets.start;
        }
        if is_renewal && held < one.offsets.end - one.offsets.start {
            return refuse("a finished record has no lock to renew".to_owned());
        }
        Ok(())
    }

    /// Unlocks all records of a holder that has gone. That counts as a delivery, or a record that
    /// crashes its workers would return for ever (KAFKA-19972). A first delivery gets no backoff, so
    /// that a deployment delays nothing.
    pub fn release_all(&mut self, now: Now, holder: Holder) {
        let held = self.unfinished.acquired().filter(|(_, entry)| entry.state.is_held_by(holder));
        for span in held.collect::<Vec<_>>() {
            let backoff_from = (span.1.deliveries > 0).then_some(now);
            self.retry(span, backoff_from);
        }
    }

    /// Expires locks, and makes delayed records available.
    pub fn tick(&mut self, now: Now) {
        while let Some((deadline_ms, start)) = self.unfinished.first_deadline()
            && deadline_ms <= now.mono_ms
        {
            let span = self.unfinished.span(start);
            self.counters.timed_out += span.0.end - start;
            self.retry(span, Some(now));
        }
        let mut room = DUE_RECORDS_MAX;
        while let Some((due_ms, start)) = self.unfinished.first_due()
            && due_ms <= now.wall_ms
            && room > 0
        {
            let (offsets, entry) = self.unfinished.span(start);
            let offsets = start..offsets.end.min(start + room);
            room -= offsets.end - start;
            // It stays stored as delayed: a new leader finds it due as well.
            self.offer(offsets, entry.deliveries);
        }
    }

    /// When to call [`Self::tick`] and [`Self::wanted_scan`] next, on the monotonic clock.
    pub fn next_tick_ms(&self, now: Now) -> Option<u64> {
        let resumes_at_ms = self.resumes_at_ms.filter(|at_ms| *at_ms > now.wall_ms);
        let due = self.unfinished.first_due().map(|(due_ms, _)| due_ms).into_iter();
        let due = due.chain(resumes_at_ms).map(|wall_ms| now.mono_ms_at(wall_ms));
        due.chain(self.unfinished.first_deadline().map(|(deadline_ms, _)| deadline_ms)).min()
    }
}
