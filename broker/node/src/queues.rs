//! The queues of this broker: one for each share group and partition that it leads, while that is in use.
//!
//! A [`Queue`] wraps the state machine of `tidemark-queue` in a lock, and whichever task brings an event
//! steps it. Work that waits is done by short tasks: [`open`], [`scanner`], [`writer`] and [`letters`]. One
//! [`host`] task watches the logs, the metadata and the deadlines of all queues.

pub mod delivery;
pub mod host;
pub mod letter_rights;
pub mod letters;
pub mod log;
pub mod measure;
mod metrics;
mod open;
mod queue;
mod scanner;
pub mod store;
mod writer;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicU64},
};

use tidemark_controller::Image;
use tidemark_coordinator::deadlines::Deadlines;
use tidemark_partitions::view::{PartitionView, Waiter, Watching};
use tidemark_protocol::{ErrorCode, Failure, TopicPartition};
use tidemark_queue::{Holder, Now, Settings};
use tokio::sync::{Notify, Semaphore};

pub use self::queue::{Queue, Readiness, Wait, Waiting};
use self::{
    metrics::{Kept, Totals},
    writer::Writer,
};
use crate::{Node, coordinators::Coordinators};

/// The memory of a queue without records.
const QUEUE_BYTES: usize = 4 << 10;
/// Most queues that load their state at the same time.
const OPENINGS_MAX: usize = 32;
/// Most queues that write dead letters at the same time. Each holds one batch.
const LETTER_JOBS_MAX: usize = 8;

/// All queues of a broker.
#[derive(Debug)]
pub struct Queues {
    shared: Arc<Shared>,
    table: Mutex<Table>,
    /// Notes the slots whose partitions have changed.
    waiter: Arc<Waiter>,
    /// Of the groups that are coordinated here.
    kept: Mutex<Kept>,
}

/// What the queues use together. Its locks are taken after that of a queue.
#[derive(Debug)]
struct Shared {
    node: Arc<Node>,
    coordinators: Arc<Coordinators>,
    /// When the host is to look at each slot.
    deadlines: Mutex<Deadlines<u32>>,
    /// Tells the host that the earliest deadline has changed.
    rescheduled: Notify,
    writer: Writer,
    openings: Semaphore,
    letter_jobs: Semaphore,
    totals: Totals,
    /// When a queue with locks was last closed although this broker still led its partition, or 0.
    locks_lost_ms: AtomicU64,
}

#[derive(Debug, Default)]
struct Table {
    by_group: BTreeMap<Arc<str>, BTreeMap<TopicPartition, Arc<Queue>>>,
    slots: Vec<Option<(Arc<Queue>, Watching)>>,
    free_slots: Vec<u32>,
}

impl Queues {
    pub fn new(node: Arc<Node>, coordinators: Arc<Coordinators>) -> Self {
        let shared = Shared {
            node,
            coordinators,
            deadlines: Mutex::default(),
            rescheduled: Notify::new(),
            writer: Writer::default(),
            openings: Semaphore::new(OPENINGS_MAX),
            letter_jobs: Semaphore::new(LETTER_JOBS_MAX),
            totals: Totals::default(),
            locks_lost_ms: AtomicU64::new(0),
        };
        Self {
            shared: Arc::new(shared),
            table: Mutex::default(),
            waiter: Arc::default(),
            kept: Mutex::default(),
        }
    }

    /// The group's queue in a partition, if there is one.
    pub fn find(&self, group: &str, id: TopicPartition) -> Option<Arc<Queue>> {
        lock(&self.table).by_group.get(group)?.get(&id).cloned()
    }

    /// The group's queue in a partition that this broker leads. A new one begins to open.
    pub fn get(&self, group: &str, view: &Arc<PartitionView>) -> Result<Arc<Queue>, Failure> {
        let leader_epoch = view.leader_epoch(None)?;
        if let Some(known) = self.find(group, view.id) {
            if known.is_usable() {
                return Ok(known);
            }
            self.remove(&known);
        }
        let lease =
            self.shared.node.memory.queues.try_lease(QUEUE_BYTES).ok_or_else(out_of_memory)?;
        let mut table = lock(&self.table);
        // Another task may have been faster.
        if let Some(known) = table.by_group.get(group).and_then(|queues| queues.get(&view.id)) {
            return Ok(Arc::clone(known));
        }
        let slot = table.free_slots.pop().unwrap_or_else(|| {
            table.slots.push(None);
            u32::try_from(table.slots.len() - 1).expect("memory bounds the number of queues")
        });
        let shared = Arc::clone(&self.shared);
        let queue =
            Arc::new(Queue::new(shared, group.into(), Arc::clone(view), leader_epoch, slot, lease));
        table.slots[slot as usize] = Some((Arc::clone(&queue), view.watch(&self.waiter, slot)));
        table
            .by_group
            .entry(Arc::clone(&queue.group))
            .or_default()
            .insert(view.id, Arc::clone(&queue));
        drop(table);
        self.shared.spawn("queue-open", open::run(Arc::clone(&queue)));
        Ok(queue)
    }

    /// Unlocks all records of a holder that has gone.
    pub fn release_all(&self, group: &str, holder: Holder) {
        // Then the broker has ended the connection, which must not count against the records.
        if self.shared.node.tasks.shutdown().has_started() {
            return;
        }
        let queues = lock(&self.table).by_group.get(group).cloned().unwrap_or_default();
        for queue in queues.values() {
            // A queue that is not open has no locks.
            queue.step(|machine, now| machine.release_all(now, holder)).ok();
        }
    }

    /// Closes a queue, and forgets it.
    fn remove(&self, queue: &Arc<Queue>) {
        queue.close();
        let mut table = lock(&self.table);
        let slot = &mut table.slots[queue.slot as usize];
        if slot.take_if(|(known, _)| Arc::ptr_eq(known, queue)).is_none() {
            return;
        }
        table.free_slots.push(queue.slot);
        let of_group = table.by_group.get_mut(&queue.group).expect("it has a slot");
        of_group.remove(&queue.view.id);
        if of_group.is_empty() {
            table.by_group.remove(&queue.group);
        }
    }

    fn in_slot(&self, slot: u32) -> Option<Arc<Queue>> {
        lock(&self.table).slots[slot as usize].as_ref().map(|(queue, _)| Arc::clone(queue))
    }

    /// In the order of their groups.
    fn all(&self) -> Vec<Arc<Queue>> {
        lock(&self.table).by_group.values().flat_map(BTreeMap::values).cloned().collect()
    }
}

impl Shared {
    fn now(&self) -> Now {
        Now::new(self.node.clock.monotonic_ms(), self.node.clock.wall_ms())
    }

    /// Has the host look at a slot at this time.
    fn schedule(&self, slot: u32, at_ms: u64) {
        let mut deadlines = lock(&self.deadlines);
        let is_first = deadlines.next_ms().is_none_or(|next_ms| at_ms < next_ms);
        deadlines.set(slot, at_ms);
        if is_first {
            self.rescheduled.notify_one();
        }
    }

    /// Starts a task that ends with the broker at the latest.
    fn spawn(&self, name: &str, work: impl Future<Output = ()> + Send + 'static) {
        let shutdown = self.node.tasks.shutdown().clone();
        self.node.tasks.spawn(name, async move { shutdown.or_stop(work).await });
    }

    /// The last eighth of the pool is left for sessions, new queues, and the reserves of small ones.
    fn is_short_of_memory(&self) -> bool {
        let pool = &self.node.memory.queues;
        pool.used_bytes() >= pool.capacity_bytes() / 8 * 7
    }
}

/// The settings of a share group.
pub fn settings_of(node: &Node, image: &Image, group: &str) -> Settings {
    let (own, defaults) = (image.group_settings(group), &node.config.share_defaults.0);
    match own {
        None => Settings::of(defaults),
        Some(own) if defaults.is_empty() => Settings::of(own),
        Some(own) => Settings::of(&defaults.clone().into_iter().chain(own.clone()).collect()),
    }
}

fn out_of_memory() -> Failure {
    let message = "the broker's memory for queues is used up; raise memory_bytes";
    Failure::new(ErrorCode::Overloaded, message)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
