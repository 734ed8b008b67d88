//! Random runs against a model that knows every record. Leaders fail between any two writes, also in the
//! middle of a change that takes several. The properties are those of `tests/sim/README.md`.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use tidemark_protocol::{
    Offset,
    messages::{QueueOutcome, RecordChange, RecordState},
    queue::setting,
};
use tidemark_queue::Holder;

use crate::rig::{Job, LOCK_MS, PARTITION, Rig};

const LIMIT: u16 = 3;
const LOCKS_MAX: u64 = 200;

#[derive(Clone, Debug)]
enum Step {
    /// Keys and delays, and by how much the first record is dated ahead. Times are in milliseconds.
    Append(Vec<(Option<u32>, Option<i64>)>, i64),
    /// Reads so many batches.
    Scan(usize),
    EndDelay(Offset),
    Write(usize),
    Wait(u64),
    Acquire(Holder, u64),
    /// Every so many of the locked records, by their holder or by another.
    Acknowledge(QueueOutcome, usize, bool),
    Disconnect(Holder),
    WriteLetters,
    Change(RecordChange, Offset),
    Trim(Offset),
    FailOver,
}

fn step() -> impl Strategy<Value = Step> {
    use QueueOutcome::{Accept, Reject, Release, Renew, Return};
    let job = (prop::option::weighted(0.8, 0..40_u32), prop::option::weighted(0.3, 0..3_000_i64));
    let outcome =
        prop::sample::select(&[Accept, Accept, Release, Release, Reject, Renew, Return][..]);
    let change = prop::sample::select(&[RecordChange::Requeue, RecordChange::Skip][..]);
    prop_oneof![
        3 => (prop::collection::vec(job, 1..120), prop_oneof![Just(0), -3_000..6_000_i64]).prop_map(|it| Step::Append(it.0, it.1)),
        6 => (1..4_usize).prop_map(Step::Scan),
        2 => (0..200_u64).prop_map(Step::EndDelay),
        8 => (1..3_usize).prop_map(Step::Write),
        3 => (0..LOCK_MS).prop_map(Step::Wait),
        8 => (0..3_u64, 1..150_u64).prop_map(|(holder, count)| Step::Acquire(holder, count)),
        8 => (outcome, 1..4_usize, prop::bool::weighted(0.9)).prop_map(|it| Step::Acknowledge(it.0, it.1, it.2)),
        1 => (0..3_u64).prop_map(Step::Disconnect),
        2 => Just(Step::WriteLetters),
        2 => (change, 0..200_u64).prop_map(|(change, offset)| Step::Change(change, offset)),
        1 => (0..30_u64).prop_map(Step::Trim),
        2 => Just(Step::FailOver),
    ]
}

struct Model {
    rig: Rig,
    jobs: Vec<Job>,
    log_start: Offset,
    /// The holder and the deadline.
    locks: BTreeMap<Offset, (Holder, u64)>,
    /// Accepted, skipped, or with a dead letter.
    may_finish: BTreeSet<Offset>,
    /// Accepted by this leader, or durably.
    accepted: BTreeSet<Offset>,
    requeued: BTreeSet<Offset>,
    rejected: BTreeSet<Offset>,
    /// Delivered for their last attempt.
    exhausted: BTreeSet<Offset>,
    /// Deleted, and reported to a worker.
    reported: BTreeSet<Offset>,
    /// The stored frontier, and the delivery counts of the unfinished records below it.
    stored: (Offset, BTreeMap<Offset, u16>),
    /// Those of them that are kept.
    kept: BTreeSet<Offset>,
}

impl Model {
    fn new(rig: Rig) -> Self {
        Self {
            rig,
            jobs: Vec::new(),
            log_start: 0,
            locks: BTreeMap::new(),
            may_finish: BTreeSet::new(),
            accepted: BTreeSet::new(),
            requeued: BTreeSet::new(),
            rejected: BTreeSet::new(),
            exhausted: BTreeSet::new(),
            reported: BTreeSet::new(),
            stored: (0, BTreeMap::new()),
            kept: BTreeSet::new(),
        }
    }

    fn is_stored_as_finished(&self, offset: Offset) -> bool {
        offset < self.stored.0 && !self.stored.1.contains_key(&offset)
    }

    /// The deleted records that were not processed, have not failed, and that no worker was told of.
    fn unreported(&self) -> impl Iterator<Item = Offset> {
        let causes = [&self.may_finish, &self.rejected, &self.exhausted, &self.reported];
        (0..self.log_start).filter(move |offset| !causes.iter().any(|it| it.contains(offset)))
    }

    fn take(&mut self, step: Step) {
        let rig = &mut self.rig;
        match step {
            Step::Append(jobs, ahead_ms) => self.append(&jobs, ahead_ms),
            Step::Scan(count) => _ = rig.scan_batches(count),
            Step::EndDelay(offset) => {
                if rig.queue.is_delayed(offset) {
                    self.jobs[usize::try_from(offset).unwrap()].1 = None;
                }
                rig.queue.end_delays(&[offset]);
                assert!(!rig.queue.is_delayed(offset));
            }
            Step::Write(pages_max) => self.write(pages_max),
            Step::Wait(ms) => {
                rig.wait(ms);
                self.locks.retain(|_, (_, deadline_ms)| *deadline_ms > rig.now.mono_ms);
            }
            Step::Acquire(holder, count) => self.acquire(holder, count),
            Step::Acknowledge(outcome, stride, is_holder) => {
                self.acknowledge(outcome, stride, is_holder);
            }
            Step::Disconnect(gone) => {
                rig.queue.release_all(rig.now, gone);
                self.locks.retain(|_, (holder, _)| *holder != gone);
            }
            Step::WriteLetters if rig.queue.is_committed(rig.queue.ticket()) => {
                let failed: Vec<_> = rig.queue.failed().collect();
                assert!(failed.iter().all(|it| it.is_rejected || it.deliveries == LIMIT), "Q3");
                self.may_finish.extend(failed.iter().map(|it| it.offset));
                rig.queue.archived(&failed, true);
            }
            Step::Change(change, offset) if rig.queue.is_affected(change, offset) => {
                rig.queue.change(change, &[offset]).unwrap();
                self.locks.remove(&offset);
                self.accepted.remove(&offset);
                if change == RecordChange::Skip {
                    &mut self.may_finish
                } else {
                    &mut self.requeued
                }
                .insert(offset);
            }
            Step::WriteLetters | Step::Change(..) => {}
            Step::Trim(count) => self.log_start = (self.log_start + count).min(rig.end),
            Step::FailOver => {
                rig.queue = rig.reopened();
                self.locks.clear();
                let accepted = std::mem::take(&mut self.accepted).into_iter();
                self.accepted =
                    accepted.filter(|offset| self.is_stored_as_finished(*offset)).collect();
            }
        }
        self.rig.queue.set_log_start(self.log_start);
        assert_eq!(self.rig.queue.counts().acquired, self.locks.len() as u64, "Q1");
    }

    /// The model's due times include the group's delay.
    fn append(&mut self, jobs: &[Job], mut ahead_ms: i64) {
        let (now_ms, delay_ms) = (self.rig.now.wall_ms, self.rig.queue.settings().delay_ms);
        let mut dated = Vec::new();
        for (key, ms) in jobs {
            let timestamp_ms = now_ms + std::mem::take(&mut ahead_ms);
            let due_ms = ms.map(|ms| now_ms + ms);
            dated.push(((*key, due_ms), timestamp_ms));
            let of_group = (delay_ms > 0).then_some(timestamp_ms + delay_ms.cast_signed());
            self.jobs.push((*key, due_ms.max(of_group)));
        }
        self.rig.append_dated(dated);
    }

    fn acquire(&mut self, holder: Holder, count: u64) {
        let (acquired, now) = (self.rig.acquire(holder, count), self.rig.now);
        let gap: Vec<_> = self.unreported().filter(|it| !self.locks.contains_key(it)).collect();
        let reported = std::mem::take(&mut self.rig.reported);
        assert!((gap.len() as u64..=self.log_start).contains(&reported), "Q3: {gap:?}");
        self.reported.extend(gap);
        assert!(acquired.is_sorted() && acquired.len() as u64 <= count, "Q4");
        for (offset, count) in acquired {
            let at = usize::try_from(offset).unwrap();
            let (key, due_ms) = self.jobs[at];
            assert_eq!(self.locks.insert(offset, (holder, now.mono_ms + LOCK_MS)), None, "Q1");
            assert!(!self.accepted.contains(&offset), "Q2: {offset}");
            assert!(offset >= self.log_start, "Q4: {offset}");
            assert!(count <= LIMIT, "Q6: {offset}");
            self.exhausted.extend((count == LIMIT).then_some(offset));
            if self.requeued.contains(&offset) {
                continue;
            }
            assert!(!self.kept.contains(&offset), "Q14: {offset}");
            assert!(due_ms.is_none_or(|due_ms| due_ms <= now.wall_ms), "Q10: {offset}");
            let is_ordered = key.is_some() && self.rig.queue.settings().orders_keys;
            let earlier = (0..).zip(&self.jobs[..at]).filter(|(_, job)| is_ordered && job.0 == key);
            for (earlier, _) in
                earlier.filter(|(it, _)| *it >= self.log_start && !self.requeued.contains(it))
            {
                let has_ended = self.is_stored_as_finished(earlier) || self.kept.contains(&earlier);
                assert!(has_ended, "Q9: {offset} before {earlier}");
            }
        }
        assert!(self.locks.len() as u64 <= LOCKS_MAX, "Q12");
    }

    fn acknowledge(&mut self, outcome: QueueOutcome, stride: usize, is_holder: bool) {
        for (offset, (holder, _)) in self.locks.clone().into_iter().step_by(stride) {
            let result = self.rig.acknowledge(holder + u64::from(!is_holder), offset, outcome);
            assert_eq!(result.is_ok(), is_holder, "Q1: {offset}");
            if is_holder && outcome == QueueOutcome::Renew {
                self.locks.insert(offset, (holder, self.rig.now.mono_ms + LOCK_MS));
            } else if is_holder {
                self.locks.remove(&offset);
                self.rejected.extend((outcome == QueueOutcome::Reject).then_some(offset));
                self.accepted.extend((outcome == QueueOutcome::Accept).then_some(offset));
                self.may_finish.extend((outcome == QueueOutcome::Accept).then_some(offset));
            }
        }
    }

    fn write(&mut self, pages_max: usize) {
        self.rig.write(pages_max);
        let (frontier, records) = self.rig.stored();
        let kept = records.iter().filter(|record| record.state == RecordState::Kept);
        self.kept = kept.clone().map(|record| record.offset).collect();
        for record in kept {
            let has_failed =
                record.delivery_count == LIMIT || self.rejected.contains(&record.offset);
            assert!(has_failed, "Q14: {record:?}");
        }
        let counts = records.iter().map(|record| (record.offset, record.delivery_count)).collect();
        let before = std::mem::replace(&mut self.stored, (frontier, counts));
        let passed = self.unreported().find(|offset| self.is_stored_as_finished(*offset));
        assert_eq!(passed, None, "Q3: progress has passed a deleted record in silence");
        for offset in self.log_start..frontier {
            let was_finished = offset < before.0 && !before.1.contains_key(&offset);
            match self.stored.1.get(&offset) {
                None => assert!(self.may_finish.contains(&offset), "Q3, Q11: {offset}"),
                Some(_) if self.requeued.contains(&offset) => {}
                Some(count) => {
                    assert!(!was_finished && before.1.get(&offset) <= Some(count), "Q6: {offset}");
                }
            }
        }
        let queue = &self.rig.queue;
        if queue.is_committed(queue.ticket()) {
            let ended = |state, count: u16| count - u16::from(state == RecordState::Acquired);
            let live =
                self.rig.listed(queue).map(|it| (it.offset, ended(it.state, it.delivery_count)));
            let live: BTreeMap<_, _> =
                live.filter(|(offset, count)| *offset < frontier || *count > 0).collect();
            // The gap is stored, but not listed.
            let mut stored = self.stored.1.clone();
            stored.retain(|offset, _| *offset >= self.log_start || live.contains_key(offset));
            assert_eq!(live, stored, "Q8");
            let described = queue.describe(PARTITION, self.rig.end);
            assert!(!self.kept.contains(&described.start_offset), "Q14: {described:?}");
            assert!(self.accepted.iter().all(|offset| self.is_stored_as_finished(*offset)), "Q2");
        }
    }

    /// With reliable workers and an operator, every record finishes.
    fn drain(&mut self) {
        for _ in 0..2_000 {
            self.take(Step::Write(512));
            if self.stored.0 == self.rig.end && self.stored.1.is_empty() {
                return;
            }
            let changes = self.rig.listed(&self.rig.queue).filter_map(|it| match it.state {
                RecordState::Parked => Some(Step::Change(RecordChange::Skip, it.offset)),
                RecordState::Kept => Some(Step::Change(RecordChange::Requeue, it.offset)),
                _ => None,
            });
            let changes: Vec<_> = changes.collect();
            let work = [
                Step::Scan(1),
                Step::Acquire(0, 100),
                Step::Acknowledge(QueueOutcome::Accept, 1, true),
            ];
            for step in [Step::WriteLetters, Step::Wait(500)].into_iter().chain(changes).chain(work)
            {
                self.take(step);
            }
        }
        panic!("the queue is stuck: {:?}", self.stored);
    }
}

/// `PROPTEST_CASES` asks for more.
fn cases() -> ProptestConfig {
    let standard = ProptestConfig::default();
    let is_given = std::env::var_os("PROPTEST_CASES").is_some();
    if is_given { standard } else { ProptestConfig { cases: 64, ..standard } }
}

proptest! {
    #![proptest_config(cases())]

    #[test]
    fn the_properties_hold_and_every_record_finishes(
        order in prop::sample::select(&["none", "key"][..]),
        on_dead in prop::sample::select(&["continue", "block"][..]),
        dead_letter_topic in prop::sample::select(&["dead", ""][..]),
        backoff_ms in prop::sample::select(&["0", "100"][..]),
        delay_ms in prop::sample::select(&["0", "0", "700"][..]),
        steps in prop::collection::vec(step(), 1..120),
    ) {
        let rig = Rig::new(&[
            (setting::ORDER, order),
            (setting::ON_DEAD, on_dead),
            (setting::BACKOFF, backoff_ms),
            (setting::DELAY, delay_ms),
            (setting::DELIVERY_LIMIT, &LIMIT.to_string()),
            (setting::LOCKS_MAX, &LOCKS_MAX.to_string()),
            (setting::DEAD_LETTER_TOPIC, dead_letter_topic),
            (setting::DELAY_HEADER, "true"),
        ]);
        let mut model = Model::new(rig);
        for step in steps {
            model.take(step);
        }
        model.drain();
    }
}
