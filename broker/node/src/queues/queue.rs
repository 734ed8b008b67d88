//! One queue: its state machine behind a lock, the fetches that wait for it, and its running jobs.
//!
//! Every change ends in [`Queue::settle`], which starts whatever the new state calls for. No other code
//! decides when to scan, write or wake.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, atomic::Ordering},
};

use tidemark_controller::Image;
use tidemark_partitions::view::PartitionView;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, PartitionIndex, TimestampMs,
    messages::{Isolation, QueuePartition, QueueStall, QueueWrite},
};
use tidemark_queue::{Acquisition, Demand, Now, Queue as Machine, Settings, Ticket, Write};
use tidemark_runtime::memory::Lease;
use tokio::sync::Notify;

use super::{QUEUE_BYTES, Shared, lock, scanner, settings_of};

/// The fence is confirmed again after this long, so that a queue learns of a reset.
const CONFIRM_AFTER_MS: u64 = 500;
/// Without a confirmation for this long, nothing is delivered: another broker may lead by now, and no
/// acknowledgement could be stored.
const CONFIRMED_FOR_MS: u64 = 5_000;
/// An unused queue is closed after this long, or one that has not opened after this long.
const IDLE_MS: u64 = 300_000;
const IDLE_UNOPENED_MS: u64 = 10_000;
/// How long a worker may need to learn that a failover has taken its lock, and to stop its job.
const HANDOVER_MS: u64 = 3_000;
/// A failure is shown for this long. Every job is retried sooner.
const TROUBLE_MS: u64 = 10_000;

/// One partition as one share group sees it, for one leader epoch and one fence.
#[derive(Debug)]
pub struct Queue {
    pub group: Arc<str>,
    pub view: Arc<PartitionView>,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) slot: u32,
    pub(super) shared: Arc<Shared>,
    inner: Mutex<Inner>,
    /// Wakes those that wait for a commit, or for the opening.
    changed: Notify,
}

#[derive(Debug)]
struct Inner {
    phase: Phase,
    /// In arrival order.
    waiters: VecDeque<(Arc<Notify>, Wait)>,
    used_ms: u64,
    /// When the host will look at the queue.
    scheduled_ms: Option<u64>,
    /// The coordinator is known to have reached this fence.
    fence_min: u64,
    /// The last failure of a job, and its time.
    trouble: Option<(u64, QueueStall)>,
    lease: Lease,
}

#[derive(Debug)]
enum Phase {
    Opening,
    /// The group has no start in this partition.
    Unstarted,
    Open(Box<Open>),
    Closed,
}

#[derive(Debug)]
pub(super) struct Open {
    machine: Machine,
    /// The partition of `__groups` that stores it.
    coordinator: PartitionIndex,
    fence: u64,
    /// When the last request was sent that found the fence valid.
    confirmed_ms: u64,
    /// Of the last committed write.
    write_number: u64,
    /// The next write. It is sent unchanged until it is committed or refused.
    unconfirmed: Option<Write>,
    is_with_writer: bool,
    /// When a worker or an operator last used it, or 0. A mirror replaces no progress that they have made.
    used_ms: TimestampMs,
    scan: Job,
    letters: Job,
}

/// The state of a background job that must not run concurrently with itself.
#[derive(Clone, Copy, Debug, Default)]
struct Job {
    is_running: bool,
    not_before_ms: u64,
}

/// What a fetch waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// A record, which it will acquire. Such fetches are woken one at a time.
    Acquire,
    /// A record, which it will only report.
    Observe,
    /// A record, or the end of the opening or scan that may find one.
    CatchUp,
}

/// Whether a fetch would get a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    Empty,
    /// It is opening or scanning.
    Busy,
    Unstarted,
}

impl Open {
    pub(super) fn new(
        machine: Machine,
        coordinator: PartitionIndex,
        fence: u64,
        asked_ms: u64,
    ) -> Self {
        Self {
            machine,
            coordinator,
            fence,
            confirmed_ms: asked_ms,
            write_number: 0,
            unconfirmed: None,
            is_with_writer: false,
            used_ms: 0,
            scan: Job::default(),
            letters: Job::default(),
        }
    }

    fn is_confirmed(&self, now: Now) -> bool {
        now.mono_ms < self.confirmed_ms + CONFIRMED_FOR_MS
    }

    fn is_committed(&self) -> bool {
        self.machine.is_committed(self.machine.ticket())
    }

    /// When to write dead letters, if there are any.
    fn letters_due_ms(&self) -> Option<u64> {
        let is_wanted = !self.letters.is_running && self.machine.failed().next().is_some();
        is_wanted.then_some(self.letters.not_before_ms)
    }
}

impl Inner {
    fn readiness(&self, now: Now) -> Readiness {
        match &self.phase {
            Phase::Open(open) if open.machine.can_deliver() && open.is_confirmed(now) => {
                Readiness::Ready
            }
            Phase::Open(open) if open.scan.is_running => Readiness::Busy,
            Phase::Opening if self.trouble.is_none() => Readiness::Busy,
            Phase::Unstarted => Readiness::Unstarted,
            Phase::Open(_) | Phase::Opening | Phase::Closed => Readiness::Empty,
        }
    }

    fn wake(&mut self, readiness: Readiness) {
        let mut is_taken = false;
        let has_ended = matches!(self.phase, Phase::Unstarted | Phase::Closed);
        self.waiters.retain(|(waiter, wait)| {
            let is_woken = match (wait, readiness) {
                _ if has_ended => true,
                (Wait::Acquire, Readiness::Ready) => !std::mem::replace(&mut is_taken, true),
                (Wait::Observe, Readiness::Ready) => true,
                (Wait::Acquire | Wait::Observe, _) => false,
                (Wait::CatchUp, _) => readiness != Readiness::Busy,
            };
            if is_woken {
                waiter.notify_one();
            }
            !is_woken
        });
    }
}

impl Queue {
    pub(super) fn new(
        shared: Arc<Shared>,
        group: Arc<str>,
        view: Arc<PartitionView>,
        leader_epoch: LeaderEpoch,
        slot: u32,
        lease: Lease,
    ) -> Self {
        let inner = Mutex::new(Inner {
            phase: Phase::Opening,
            waiters: VecDeque::new(),
            used_ms: shared.now().mono_ms,
            scheduled_ms: None,
            fence_min: 0,
            trouble: None,
            lease,
        });
        Self { group, view, leader_epoch, slot, shared, inner, changed: Notify::new() }
    }

    /// Whether it is not closed, and the leadership in which it was made lasts.
    pub(super) fn is_usable(&self) -> bool {
        self.view.leader_epoch(Some(self.leader_epoch)).is_ok()
            && !matches!(lock(&self.inner).phase, Phase::Closed)
    }

    /// Runs `step` on the machine. Fails if the queue is not open.
    pub fn step<T>(
        self: &Arc<Self>,
        step: impl FnOnce(&mut Machine, Now) -> T,
    ) -> Result<T, Failure> {
        self.update(|open, now| step(&mut open.machine, now)).ok_or_else(|| self.not_open())
    }

    /// Like [`Self::step`], for an operator who changes records.
    pub fn change<T>(self: &Arc<Self>, step: impl FnOnce(&mut Machine) -> T) -> Result<T, Failure> {
        let change = |open: &mut Open, now: Now| {
            let before = open.machine.ticket();
            let outcome = step(&mut open.machine);
            if open.machine.ticket() != before {
                open.used_ms = now.wall_ms;
            }
            outcome
        };
        self.update(change).ok_or_else(|| self.not_open())
    }

    fn update<T>(self: &Arc<Self>, update: impl FnOnce(&mut Open, Now) -> T) -> Option<T> {
        let (mut inner, now) = (lock(&self.inner), self.shared.now());
        let Phase::Open(open) = &mut inner.phase else { return None };
        let outcome = update(open, now);
        self.settle(&mut inner, now, false);
        Some(outcome)
    }

    /// Acquires records, or without a demand only looks. A fetch that gets none learns what to wait for.
    pub fn acquire(self: &Arc<Self>, demand: Option<Demand>) -> (Readiness, Acquisition) {
        let (mut inner, now) = (lock(&self.inner), self.shared.now());
        inner.used_ms = now.mono_ms;
        self.follow_log_start(&mut inner);
        let readiness = inner.readiness(now);
        let acquisition = match (&mut inner.phase, demand) {
            (Phase::Open(open), Some(demand)) if readiness == Readiness::Ready => {
                open.used_ms = now.wall_ms;
                open.machine.acquire(now, demand)
            }
            (Phase::Open(open), Some(demand)) => open.machine.repeat_report(demand.gap),
            (Phase::Unstarted, _) => {
                // The caller has the group started, and the next fetch opens a new queue.
                self.close_locked(&mut inner);
                return (readiness, Acquisition::default());
            }
            _ => Acquisition::default(),
        };
        let is_starved = acquisition.ranges.is_empty();
        self.settle(&mut inner, now, is_starved);
        (if is_starved { inner.readiness(now) } else { readiness }, acquisition)
    }

    fn follow_log_start(&self, inner: &mut Inner) {
        if let Phase::Open(open) = &mut inner.phase {
            open.machine.set_log_start(self.view.log_start_offset());
        }
    }

    /// Starts what the state calls for. `is_starved`: a fetch has just found nothing.
    fn settle(self: &Arc<Self>, inner: &mut Inner, now: Now, is_starved: bool) {
        let is_starved = is_starved || !inner.waiters.is_empty();
        self.follow_log_start(inner);
        if let Phase::Open(open) = &mut inner.phase {
            inner.lease.resize(QUEUE_BYTES + open.machine.memory_bytes());
            open.machine.set_short_of_memory(self.shared.is_short_of_memory());
            let end = match open.machine.settings().isolation {
                Isolation::ReadUncommitted => self.view.high_watermark(),
                Isolation::ReadCommitted => self.view.last_stable_offset(),
            };
            let mut wanted = open.machine.wanted_scan(now, end, is_starved);
            wanted = wanted.filter(|_| !open.scan.is_running);
            if let Some(request) = wanted.take_if(|_| open.scan.not_before_ms <= now.mono_ms) {
                open.scan.is_running = true;
                let isolation = open.machine.settings().isolation;
                self.shared.spawn("queue-scan", scanner::run(Arc::clone(self), request, isolation));
            }
            if !open.is_committed() {
                self.request_write(open);
            }
            let scan_ms = wanted.map(|_| open.scan.not_before_ms);
            let due = [open.machine.next_tick_ms(now), scan_ms, open.letters_due_ms()];
            if let Some(due_ms) = due.into_iter().flatten().min()
                && inner.scheduled_ms.is_none_or(|scheduled_ms| due_ms < scheduled_ms)
            {
                inner.scheduled_ms = Some(due_ms);
                self.shared.schedule(self.slot, due_ms);
            }
        }
        if !inner.waiters.is_empty() {
            inner.wake(inner.readiness(now));
        }
    }

    fn request_write(self: &Arc<Self>, open: &mut Open) {
        if !std::mem::replace(&mut open.is_with_writer, true) {
            self.shared.enqueue_write(open.coordinator, self);
        }
    }

    /// The host's turn, at a deadline or after a change of the log. Returns whether to write dead letters.
    pub(super) fn turn(self: &Arc<Self>, is_deadline: bool) -> bool {
        if is_deadline {
            lock(&self.inner).scheduled_ms = None;
        }
        let turn = |open: &mut Open, now: Now| {
            open.machine.tick(now);
            let writes_letters = open.letters_due_ms().is_some_and(|at_ms| at_ms <= now.mono_ms);
            open.letters.is_running |= writes_letters;
            writes_letters
        };
        self.update(turn).unwrap_or(false)
    }

    /// Applies the group's settings, confirms the fence, and closes the queue if it is idle.
    pub(super) fn maintain(self: &Arc<Self>, settings: &Settings) {
        let (mut guard, now) = (lock(&self.inner), self.shared.now());
        let inner = &mut *guard;
        let idle_ms =
            if inner.waiters.is_empty() { now.mono_ms.saturating_sub(inner.used_ms) } else { 0 };
        let stays = if let Phase::Open(open) = &mut inner.phase {
            self.shared.totals.add(self, open.machine.take_counters());
            if now.mono_ms >= open.confirmed_ms + CONFIRM_AFTER_MS {
                self.request_write(open);
            }
            let counts = open.machine.counts();
            let has_work = counts.acquired + counts.archiving > 0 || !open.is_committed();
            let is_current =
                open.machine.settings() == settings || open.machine.configure(settings.clone());
            is_current && (has_work || idle_ms < IDLE_MS)
        } else {
            idle_ms < IDLE_UNOPENED_MS
        };
        if stays {
            self.settle(inner, now, false);
        } else {
            self.close_locked(inner);
        }
    }

    /// The settings for this partition.
    pub(super) fn settings(&self, image: &Image) -> Settings {
        settings_of(&self.shared.node, image, &self.group)
    }

    /// For how long a worker that has lost its lock may still be processing a record of this queue.
    pub fn handover_ms(&self) -> u32 {
        let took_over_ms = (self.leader_epoch > 0).then(|| self.view.leads_since_ms());
        let reopened_ms =
            Some(self.shared.locks_lost_ms.load(Ordering::Relaxed)).filter(|it| *it > 0);
        let ends_ms = took_over_ms.max(reopened_ms).map_or(0, |lost_ms| lost_ms + HANDOVER_MS);
        u32::try_from(ends_ms.saturating_sub(self.shared.now().mono_ms)).unwrap_or(u32::MAX)
    }

    /// Ends the opening. `None`: the group has no start in this partition.
    pub(super) fn opened(self: &Arc<Self>, open: Option<Open>) {
        let mut inner = lock(&self.inner);
        if !matches!(inner.phase, Phase::Opening) {
            return;
        }
        if open.as_ref().is_some_and(|open| open.fence < inner.fence_min) {
            return self.close_locked(&mut inner);
        }
        inner.phase = open.map_or(Phase::Unstarted, |open| Phase::Open(Box::new(open)));
        inner.trouble = None;
        self.follow_log_start(&mut inner);
        self.changed.notify_waiters();
        drop(inner);
        // The settings may have changed meanwhile.
        self.maintain(&settings_of(&self.shared.node, &self.shared.node.image(), &self.group));
    }

    /// Closes the queue if it has an older fence than the coordinator.
    pub(super) fn require_fence(&self, fence: u64) {
        let mut inner = lock(&self.inner);
        inner.fence_min = inner.fence_min.max(fence);
        if matches!(&inner.phase, Phase::Open(open) if open.fence < fence) {
            self.close_locked(&mut inner);
        }
    }

    /// Drops the machine with its locks and its uncommitted changes, and wakes all that wait.
    pub(super) fn close(&self) {
        self.close_locked(&mut lock(&self.inner));
    }

    fn close_locked(&self, inner: &mut Inner) {
        if let Phase::Open(mut open) = std::mem::replace(&mut inner.phase, Phase::Closed) {
            self.shared.totals.add(self, open.machine.take_counters());
            if open.machine.counts().acquired > 0 && self.view.leader_epoch(None).is_ok() {
                self.shared.locks_lost_ms.store(self.shared.now().mono_ms, Ordering::Relaxed);
            }
        }
        inner.lease.resize(QUEUE_BYTES);
        inner.wake(Readiness::Empty);
        self.changed.notify_waiters();
    }

    /// Waits until the queue is open and has committed the ticket.
    pub async fn committed(&self, ticket: Ticket) -> Result<(), Failure> {
        loop {
            let changed = self.changed.notified();
            match &lock(&self.inner).phase {
                Phase::Open(open) if open.machine.is_committed(ticket) => return Ok(()),
                Phase::Open(_) | Phase::Opening => {}
                Phase::Unstarted => {
                    let message = format!("the group has not started in {}", self.view.name());
                    return Err(Failure::new(ErrorCode::UnknownGroup, message));
                }
                Phase::Closed => return Err(self.not_open()),
            }
            changed.await;
        }
    }

    fn not_open(&self) -> Failure {
        self.view.leader_epoch(None).err().unwrap_or_else(|| {
            let message =
                "the queue was opened again, as after a failover or a reset; its locks are lost";
            Failure::new(ErrorCode::InvalidRecordState, message)
        })
    }

    /// The next write, in about `pages_max` pages, or else one that only confirms the fence.
    pub(super) fn begin_write(&self, pages_max: usize) -> Option<QueueWrite> {
        let Phase::Open(open) = &mut lock(&self.inner).phase else { return None };
        if open.unconfirmed.is_none() {
            open.unconfirmed = open.machine.take_write(pages_max);
        }
        let mut request =
            QueueWrite::new(self.group.to_string(), self.view.id, open.fence, open.write_number);
        if let Some(write) = &open.unconfirmed {
            request.number += 1;
            request.used_ms = Some(open.used_ms);
            (request.frontier, request.pages) = (write.frontier, write.pages.clone());
        }
        Some(request)
    }

    /// The coordinator has stored the write that was sent at `sent_ms`.
    pub(super) fn written(self: &Arc<Self>, sent_ms: u64) {
        self.recover("coordinator");
        self.update(|open, _| {
            (open.is_with_writer, open.confirmed_ms) = (false, sent_ms);
            if let Some(write) = open.unconfirmed.take() {
                open.write_number += 1;
                open.machine.written(&write);
            }
        });
        self.changed.notify_waiters();
    }

    /// Ends a scan. The next one starts after `pause_ms` at the earliest.
    pub(super) fn end_scan(self: &Arc<Self>, pause_ms: u64, step: impl FnOnce(&mut Machine)) {
        self.update(|open, now| {
            step(&mut open.machine);
            open.scan = Job { is_running: false, not_before_ms: now.mono_ms + pause_ms };
        });
    }

    /// Ends a job of dead letters. The next one starts after `pause_ms` at the earliest.
    pub(super) fn end_letters(self: &Arc<Self>, pause_ms: u64) {
        self.update(|open, now| {
            open.letters = Job { is_running: false, not_before_ms: now.mono_ms + pause_ms };
        });
    }

    /// Notes why a job has failed. Only the first of a series is logged.
    pub(super) fn report(self: &Arc<Self>, reason: &str, message: String) {
        let (mut inner, now) = (lock(&self.inner), self.shared.now());
        if inner.trouble.as_ref().is_none_or(|(at_ms, _)| now.mono_ms >= at_ms + TROUBLE_MS) {
            let (group, partition) = (&*self.group, self.view.name());
            tracing::warn!(group, %partition, reason, why = message, "a queue is stalled");
        }
        inner.trouble = Some((now.mono_ms, QueueStall::new(reason, message)));
        self.settle(&mut inner, now, false);
    }

    /// Forgets a failure with this reason.
    pub(super) fn recover(&self, reason: &str) {
        lock(&self.inner).trouble.take_if(|(_, stall)| stall.reason == reason);
    }

    /// The current state if the queue is open, and the last failure of a job.
    pub(super) fn describe(&self) -> (Option<QueuePartition>, Option<QueueStall>) {
        let (mut inner, now) = (lock(&self.inner), self.shared.now());
        self.follow_log_start(&mut inner);
        let trouble = inner.trouble.as_ref().filter(|(at_ms, _)| now.mono_ms < at_ms + TROUBLE_MS);
        let described = match &inner.phase {
            Phase::Open(open) => {
                Some(open.machine.describe(self.view.id, self.view.high_watermark()))
            }
            Phase::Opening | Phase::Unstarted | Phase::Closed => None,
        };
        (described, trouble.map(|(_, stall)| stall.clone()))
    }
}

/// A fetch that waits for several queues.
#[derive(Debug)]
pub struct Waiting {
    waiter: Arc<Notify>,
    queues: Vec<Arc<Queue>>,
}

impl Waiting {
    /// A record that has come since the fetch looked is not missed.
    pub fn new(queues: Vec<Arc<Queue>>, wait: Wait) -> Self {
        let waiter = Arc::new(Notify::new());
        for queue in &queues {
            let (mut inner, now) = (lock(&queue.inner), queue.shared.now());
            inner.waiters.push_back((Arc::clone(&waiter), wait));
            queue.settle(&mut inner, now, true);
        }
        Self { waiter, queues }
    }

    pub async fn woken(&self) {
        self.waiter.notified().await;
    }

    /// Leaves the queues. The caller keeps this until it has looked at them again.
    pub fn leave(&self) {
        for queue in &self.queues {
            lock(&queue.inner).waiters.retain(|(other, _)| !Arc::ptr_eq(other, &self.waiter));
        }
    }
}

impl Drop for Waiting {
    /// The fetch may have been woken for a record that it has not taken, so the next one is woken.
    fn drop(&mut self) {
        self.leave();
        for queue in &self.queues {
            let mut inner = lock(&queue.inner);
            if !inner.waiters.is_empty() {
                let readiness = inner.readiness(queue.shared.now());
                inner.wake(readiness);
            }
        }
    }
}
