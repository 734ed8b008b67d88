//! Holds all coordinators of one kind on this broker: one for each partition of their topic that it
//! leads.
//!
//! A state machine without tasks, timers, clocks or channels. It consumes events (a request, a
//! partition change, a loaded log, the result of an append) and emits an [`Action`] for each thing
//! to do. `task.rs` drives it.

mod parked;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tidemark_controller::Image;
use tidemark_coordinator::Now;
use tidemark_partitions::{
    registry::PartitionRegistry,
    shard::ProduceOutcome,
    view::{PartitionView, Waiter, Watching},
};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset, PartitionIndex, TopicPartition, backoff::Schedule,
    quantity::millis,
};
use tidemark_runtime::long_scan::long_scan;

use self::parked::Parked;
use super::{
    Coordinator, Reply,
    active::{ActiveCoordinator, Draft},
    load::{Loaded, Unloadable},
    not_here,
};

/// Pause before a coordinator that failed, or could not be loaded, is loaded again. It doubles with
/// every failure in a row.
const RELOAD: Schedule = Schedule::doubling(Duration::from_millis(100), RELOAD_PAUSE_MAX);
const RELOAD_PAUSE_MAX: Duration = Duration::from_secs(3);
/// Time from a change of the metadata until coordinators learn of it, so that a burst of changes
/// costs one look.
const METADATA_PAUSE_MS: u64 = 50;
/// How often to look for partitions whose logs were opened without a change of the metadata.
const LOOK_INTERVAL_MS: u64 = 1_000;

/// All coordinators of a kind.
pub struct Host<C: Coordinator> {
    slots: Vec<Slot<C>>,
    /// Notes which partitions have changed, by their index.
    waiter: Arc<Waiter>,
    /// The last view of the metadata, and the image from which it was made.
    metadata: Option<(C::MetadataView, Image)>,
    /// Whether a coordinator has been loaded since, with a view of its own.
    has_new_coordinator: bool,
    /// When to look at newer metadata.
    metadata_due_ms: Option<u64>,
    next_look_ms: u64,
    actions: Vec<Action<C>>,
}

/// The parts of the broker that the host reads.
#[derive(Clone, Copy)]
pub struct BrokerView<'a> {
    pub image: &'a Image,
    pub partitions: &'a PartitionRegistry,
}

/// Something to be done for the host, in order.
pub(crate) enum Action<C: Coordinator> {
    /// Read the log of a partition; [`Host::loaded`] takes the outcome.
    Load(Load),
    /// Append a batch; [`Host::appended`] takes the outcome.
    Append(Ticket, Draft),
    /// Carry out what a coordinator has decided and its log has committed.
    CarryOut(PartitionIndex, C::Effect),
    /// The coordinator of this partition has ended.
    Ended(PartitionIndex),
}

/// The log of a coordinator that is to serve in this leader epoch.
#[derive(Clone, Debug)]
pub struct Load {
    pub view: Arc<PartitionView>,
    pub leader_epoch: LeaderEpoch,
}

/// Names the coordinator that has sent an append.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    partition: PartitionIndex,
    instance: u64,
}

/// One partition of the internal topic.
struct Slot<C: Coordinator> {
    partition: Option<(Arc<PartitionView>, Watching)>,
    state: State<C>,
    /// Tells a coordinator from its predecessor, which may have served in the same leader epoch.
    instance: u64,
    /// Coordinators that failed in a row. Only the first failure is logged.
    failures: u32,
    /// [`PartitionView::repair_version`] when the last load began.
    repair_version: (u64, Offset),
    /// Requests that wait until the coordinator is ready, oldest first.
    parked: VecDeque<Parked<C>>,
}

enum State<C: Coordinator> {
    /// This broker does not lead the partition, as far as the host knows.
    Away,
    Loading {
        leader_epoch: LeaderEpoch,
    },
    Serving(Box<ActiveCoordinator<C>>),
    /// Waits before it is loaded again.
    Pausing {
        until_ms: u64,
        why: String,
    },
    /// Waits for more replicas in sync: until then not even its opening could be committed.
    TooFewInSync {
        why: String,
    },
    /// The log cannot be read.
    Broken {
        leader_epoch: LeaderEpoch,
        why: String,
    },
}

/// How many partitions are led here, by the state of their coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub serving: u64,
    pub loading: u64,
    pub broken: u64,
}

impl<C: Coordinator> Host<C> {
    /// `waiter` collects the partitions that change; each is to be passed to
    /// [`Self::partition_changed`].
    pub fn new(waiter: Arc<Waiter>) -> Self {
        Self {
            slots: Vec::new(),
            waiter,
            metadata: None,
            has_new_coordinator: false,
            metadata_due_ms: None,
            next_look_ms: 0,
            actions: Vec::new(),
        }
    }

    /// What is to be done since the last call, in order.
    pub(crate) fn take_actions(&mut self) -> Vec<Action<C>> {
        std::mem::take(&mut self.actions)
    }

    /// The newest metadata has changed.
    pub fn metadata_changed(&mut self, now: Now) {
        self.metadata_due_ms.get_or_insert(now.mono_ms + METADATA_PAUSE_MS);
    }

    /// Partitions have come to this broker or have left it.
    pub(crate) fn assignments_changed(&mut self, now: Now) {
        self.next_look_ms = now.mono_ms;
    }

    /// Passes a request on to its coordinator, which answers `reply`.
    pub fn request(
        &mut self,
        now: Now,
        partition: PartitionIndex,
        request: C::Request,
        reply: Reply<C>,
    ) {
        if C::waits_until_ready(&request) {
            return self.request_when_ready(now, partition, request, reply);
        }
        let has_parked = self.has_parked(partition);
        let is_loading = self.is_loading(partition);
        match self.serving(partition) {
            // It must not overtake them. They go on in this turn.
            Ok(_) if has_parked => self.park(now, partition, request, reply),
            Ok(active) => active.request(now, request, reply),
            // Loading is usually brief, and librdkafka's admin client does not retry.
            Err(_) if is_loading => self.park(now, partition, request, reply),
            // An error: the request was given up.
            Err(failure) => drop(reply.send(Err(failure))),
        }
    }

    /// The coordinator of a partition, or why there is none.
    pub fn serving(
        &mut self,
        partition: PartitionIndex,
    ) -> Result<&mut ActiveCoordinator<C>, Failure> {
        let Some(slot) = self.slots.get_mut(partition as usize) else {
            return Err(not_here::<C>(partition));
        };
        let view = slot.partition.as_ref().map(|(view, _)| view);
        let is_led = view.is_some_and(|view| view.leader_epoch(None).is_ok());
        let is_given_up = view.is_some_and(|view| view.is_about_to_be_given_up());
        let loading = |how: &str| {
            let message = format!("{}/{partition} {how}", C::TOPIC);
            Err(Failure::new(ErrorCode::CoordinatorLoading, message))
        };
        match &mut slot.state {
            State::Serving(active) => Ok(active),
            State::Loading { .. } => loading("is loading"),
            State::Pausing { why, .. } => loading(&format!("is temporarily unavailable: {why}")),
            State::TooFewInSync { why } => {
                loading(&format!("is temporarily unavailable: it has {why}"))
            }
            State::Broken { why, .. } if is_given_up => {
                loading(&format!("is about to be led by another broker: {why}"))
            }
            State::Broken { why, .. } => {
                let message = format!("{}/{partition} cannot be read: {why}", C::TOPIC);
                Err(Failure::new(ErrorCode::CorruptData, message))
            }
            State::Away if is_led => loading("is waiting to load"),
            State::Away => Err(not_here::<C>(partition)),
        }
    }

    /// Does what is due, and has everything that was decided appended.
    pub fn turn(&mut self, now: Now, broker: BrokerView<'_>) {
        if now.mono_ms >= self.next_look_ms {
            self.next_look_ms = now.mono_ms + LOOK_INTERVAL_MS;
            self.look(now, broker);
        }
        for at in 0..self.slots.len() {
            if matches!(self.slots[at].state, State::Pausing { until_ms, .. } if until_ms <= now.mono_ms)
            {
                self.look_at(now, at);
            }
        }
        if self.metadata_due_ms.is_some_and(|due_ms| now.mono_ms >= due_ms) {
            self.metadata_due_ms = None;
            self.pass_on_metadata(broker.image);
        }
        for at in 0..self.slots.len() {
            if let State::Serving(active) = &mut self.slots[at].state
                && active.wake_at_ms.is_some_and(|at_ms| at_ms <= now.mono_ms)
            {
                active.on_timer(now);
            }
            self.unpark(now, at);
            self.append(now, at);
        }
    }

    /// When the next [`Self::turn`] is due, if nothing happens before, in monotonic milliseconds.
    pub(crate) fn wake_at_ms(&self) -> u64 {
        let due_ms = self.slots.iter().filter_map(|slot| match &slot.state {
            State::Pausing { until_ms, .. } => Some(*until_ms),
            State::Serving(active) => active.wake_at_ms,
            State::Away
            | State::Loading { .. }
            | State::TooFewInSync { .. }
            | State::Broken { .. } => None,
        });
        let parked = self.slots.iter().filter_map(|slot| Some(slot.parked.front()?.until_ms));
        due_ms.chain(parked).chain(self.metadata_due_ms).fold(self.next_look_ms, u64::min)
    }

    /// Ends all coordinators; their clients get `why`.
    pub fn end_all(&mut self, why: &Failure) {
        for at in 0..self.slots.len() {
            self.end(at, State::Away, why);
            for parked in self.slots[at].parked.drain(..) {
                parked.refuse(why);
            }
        }
    }

    /// The machines that serve.
    pub(crate) fn machines(&mut self) -> impl Iterator<Item = &mut C> {
        self.slots.iter_mut().filter_map(|slot| match &mut slot.state {
            State::Serving(active) => Some(&mut active.machine),
            _ => None,
        })
    }

    pub(crate) fn tally(&self) -> Tally {
        let mut tally = Tally::default();
        for slot in &self.slots {
            match slot.state {
                State::Away => {}
                State::Serving(_) => tally.serving += 1,
                State::Loading { .. } | State::Pausing { .. } | State::TooFewInSync { .. } => {
                    tally.loading += 1;
                }
                State::Broken { .. } => tally.broken += 1,
            }
        }
        tally
    }

    /// Finds the partitions whose logs are open here.
    fn look(&mut self, now: Now, broker: BrokerView<'_>) {
        let Some(topic) = broker.image.topic(C::TOPIC) else { return };
        while self.slots.len() < topic.partition_count() as usize {
            self.slots.push(Slot {
                partition: None,
                state: State::Away,
                instance: 0,
                failures: 0,
                repair_version: (0, 0),
                parked: VecDeque::new(),
            });
        }
        for (at, partition) in (0..self.slots.len()).zip(0..) {
            let view = broker.partitions.get(TopicPartition { topic_id: topic.id, partition });
            let known = self.slots[at].partition.as_ref().map(|(view, _)| view);
            if let Some(view) = view
                && !known.is_some_and(|known| Arc::ptr_eq(known, &view))
            {
                self.end(at, State::Away, &not_here::<C>(partition));
                let watching = view.watch(&self.waiter, partition);
                self.slots[at].partition = Some((view, watching));
            }
            self.look_at(now, at);
        }
    }

    /// Something has changed in a partition: its leader, its in-sync replicas, or what is
    /// committed.
    pub(crate) fn partition_changed(&mut self, now: Now, partition: PartitionIndex) {
        self.look_at(now, partition as usize);
    }

    fn look_at(&mut self, now: Now, at: usize) {
        let Some(slot) = self.slots.get_mut(at) else { return };
        let Some((view, _)) = &slot.partition else { return };
        let Ok(leader_epoch) = view.leader_epoch(None) else {
            slot.failures = 0;
            return self.end(at, State::Away, &not_here::<C>(index(at)));
        };
        match &slot.state {
            State::Serving(active) if active.leader_epoch == leader_epoch => {
                return self.release(at);
            }
            State::Serving(_) => self.end(at, State::Away, &not_here::<C>(index(at))),
            State::Loading { leader_epoch: known } if *known == leader_epoch => return,
            State::Broken { leader_epoch: known, .. }
                if *known == leader_epoch && slot.repair_version == view.repair_version() =>
            {
                return;
            }
            State::Pausing { until_ms, .. } if now.mono_ms < *until_ms => return,
            _ => {}
        }
        self.begin(at, leader_epoch);
    }

    /// Has the log read, if what the coordinator writes first could be committed.
    fn begin(&mut self, at: usize, leader_epoch: LeaderEpoch) {
        let slot = &mut self.slots[at];
        let Some((view, _)) = &slot.partition else { return };
        let Some(why) = view.too_few_in_sync() else {
            slot.state = State::Loading { leader_epoch };
            slot.repair_version = view.repair_version();
            let view = Arc::clone(view);
            return self.actions.push(Action::Load(Load { view, leader_epoch }));
        };
        if !matches!(slot.state, State::TooFewInSync { .. }) {
            let partition = index(at);
            tracing::warn!(
                topic = C::TOPIC,
                partition,
                why,
                "coordinator is waiting for in-sync replicas"
            );
        }
        slot.state = State::TooFewInSync { why };
    }

    /// A log has been read, or could not be.
    pub(crate) fn loaded(&mut self, now: Now, load: &Load, outcome: Result<Loaded<C>, Unloadable>) {
        let (topic, partition) = (C::TOPIC, load.view.id.partition);
        let (at, leader_epoch) = (partition as usize, load.leader_epoch);
        let slot = &mut self.slots[at];
        let known = slot.partition.as_ref();
        let is_expected = matches!(slot.state, State::Loading { leader_epoch: it } if it == leader_epoch)
            && known.is_some_and(|(known, _)| Arc::ptr_eq(known, &load.view));
        if !is_expected {
            return;
        }
        match outcome {
            Ok(Loaded { machine, first, records, took }) => {
                if slot.failures == 0 {
                    tracing::info!(
                        topic,
                        partition,
                        leader_epoch,
                        records,
                        ?took,
                        "coordinator loaded"
                    );
                }
                let active =
                    ActiveCoordinator::new(machine, first, Arc::clone(&load.view), leader_epoch);
                slot.state = State::Serving(Box::new(active));
                slot.instance += 1;
                // The metadata may have changed while the log was read.
                self.has_new_coordinator = true;
                self.metadata_due_ms = Some(now.mono_ms);
            }
            Err(Unloadable::ForNow(failure)) => {
                if slot.failures == 0 {
                    tracing::warn!(topic, partition, %failure, "coordinator not loaded yet");
                }
                self.slots[at].state = self.pausing(now, at, failure.message);
            }
            Err(Unloadable::Damaged(why) | Unloadable::Invalid(why)) => {
                tracing::error!(
                    topic,
                    partition,
                    why,
                    "cannot load a coordinator's log; the coordinator is unavailable"
                );
                slot.state = State::Broken { leader_epoch, why };
            }
        }
        // Leadership may have changed meanwhile.
        self.look_at(now, at);
    }

    /// An append has ended.
    pub(crate) fn appended(&mut self, now: Now, ticket: Ticket, outcome: ProduceOutcome) {
        let Ticket { partition, instance } = ticket;
        let slot = &mut self.slots[partition as usize];
        let State::Serving(active) = &mut slot.state else { return };
        // An append of a coordinator that has ended may be committed while its successor serves,
        // even in the same leader epoch.
        if slot.instance != instance {
            return;
        }
        match outcome {
            Ok(_) => {
                active.appended(now);
                if std::mem::take(&mut slot.failures) > 0 {
                    tracing::info!(topic = C::TOPIC, partition, "coordinator is available again");
                }
            }
            Err(failure) => self.failed(now, partition as usize, &failure),
        }
    }

    /// Records of a coordinator are not in the log, or may not be: the machine is ahead of it, and
    /// ends.
    fn failed(&mut self, now: Now, at: usize, failure: &Failure) {
        let partition = index(at);
        if self.slots[at].failures == 0 {
            tracing::warn!(topic = C::TOPIC, partition, %failure, "coordinator unloaded: its records were not committed");
        }
        let message = format!("{}/{partition}: {}", C::TOPIC, failure.message);
        let next = self.pausing(now, at, failure.message.clone());
        self.end(at, next, &Failure::new(ErrorCode::NotCoordinator, message));
    }

    /// The state after a failure.
    fn pausing(&mut self, now: Now, at: usize, why: String) -> State<C> {
        let Slot { partition, failures, .. } = &mut self.slots[at];
        *failures += 1;
        let pause_ms = millis(RELOAD.pause(*failures, at as u64));
        match partition.as_ref().and_then(|(view, _)| view.too_few_in_sync()) {
            // It is loaded as soon as that changes.
            Some(why) => State::TooFewInSync { why },
            None => State::Pausing { until_ms: now.mono_ms + pause_ms, why },
        }
    }

    /// Ends what a slot does; the coordinator's clients get `why`.
    fn end(&mut self, at: usize, next: State<C>, why: &Failure) {
        if let State::Serving(active) = std::mem::replace(&mut self.slots[at].state, next) {
            active.end(why);
            self.actions.push(Action::Ended(index(at)));
        }
    }

    /// Gives out what is committed by now.
    fn release(&mut self, at: usize) {
        if let State::Serving(active) = &mut self.slots[at].state {
            let effects = active.release().into_iter();
            self.actions.extend(effects.map(|effect| Action::CarryOut(index(at), effect)));
        }
    }

    fn pass_on_metadata(&mut self, image: &Image) {
        if !self.slots.iter().any(|slot| matches!(slot.state, State::Serving(_))) {
            return;
        }
        // A change of racks or of an ACL for all users concerns every topic.
        long_scan(image.partition_count() as usize, || {
            let view = match &self.metadata {
                Some((view, before)) => C::next_metadata_view(view, before, image),
                None => C::metadata_view(image),
            };
            let is_known = self.metadata.as_ref().is_some_and(|(known, _)| *known == view);
            if std::mem::take(&mut self.has_new_coordinator) || !is_known {
                for slot in &mut self.slots {
                    if let State::Serving(active) = &mut slot.state {
                        active.on_metadata_view(&view);
                    }
                }
            }
            self.metadata = Some((view, image.clone()));
        });
    }

    /// Has what was decided appended, and gives out what needs no record.
    fn append(&mut self, now: Now, at: usize) {
        let Slot { state, instance, .. } = &mut self.slots[at];
        let State::Serving(active) = state else { return };
        let ticket = Ticket { partition: index(at), instance: *instance };
        match active.drafts(now) {
            Ok(drafts) => {
                let appends = drafts.into_iter().map(|draft| Action::Append(ticket, draft));
                self.actions.extend(appends);
                self.release(at);
            }
            Err(failure) => self.failed(now, at, &failure),
        }
    }
}

fn index(slot: usize) -> PartitionIndex {
    PartitionIndex::try_from(slot).expect("slots are as many as the topic has partitions")
}

#[cfg(test)]
mod tests;
