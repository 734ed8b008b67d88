//! The partitions of a fetch, and the queue of those that have to be read.
//!
//! A sessionless fetch has a set for the length of the request. A fetch session keeps its set
//! between requests and goes on watching the partitions, so that a request reads only those that
//! have changed.

use std::sync::Arc;

use tidemark_controller::Access;
use tidemark_protocol::messages::FetchPartition;

use crate::view::{PartitionView, Waiter};

/// Identifies a partition within its set. It is reused after the partition is removed.
pub type Slot = u32;

/// Every partition that is not queued has a view, so a change to it is noticed.
#[derive(Debug, Default)]
pub struct FetchSet {
    /// Indexed by slot.
    members: Vec<Option<Member>>,
    vacant: Vec<Slot>,
    /// The partitions to read, in the order in which they get space in the response.
    queue: Vec<Slot>,
    /// If present, it is registered with every view.
    waiter: Option<Arc<Waiter>>,
    /// The ACLs under which the views were looked up.
    acls: Option<Arc<Access>>,
}

#[derive(Debug)]
struct Member {
    wanted: FetchPartition,
    /// `None` until the partition is looked up, and after an error.
    view: Option<Arc<PartitionView>>,
    /// Its index in the queue.
    place: Option<usize>,
}

impl FetchSet {
    /// A set in which all partitions are queued, in this order.
    pub fn of(partitions: &[FetchPartition]) -> Self {
        let mut set = Self::default();
        set.members.reserve_exact(partitions.len());
        set.queue.reserve_exact(partitions.len());
        for wanted in partitions {
            set.insert(wanted.clone());
        }
        set
    }

    /// Adds a partition and queues it.
    pub fn insert(&mut self, wanted: FetchPartition) -> Slot {
        let slot = self.vacant.pop().unwrap_or_else(|| {
            self.members.push(None);
            self.slots().end - 1
        });
        self.members[slot as usize] = Some(Member { wanted, view: None, place: None });
        self.enqueue(slot);
        slot
    }

    /// Changes what is read from a partition, and queues it.
    pub fn update(&mut self, slot: Slot, wanted: FetchPartition) {
        if self.wanted(slot).partition != wanted.partition {
            self.detach(slot);
        }
        self.member_mut(slot).wanted = wanted;
        self.enqueue(slot);
    }

    pub fn remove(&mut self, slots: &[Slot]) {
        if slots.is_empty() {
            return;
        }
        for &slot in slots {
            self.detach(slot);
            self.members[slot as usize] = None;
            self.vacant.push(slot);
        }
        let queue = std::mem::take(&mut self.queue);
        self.refill(queue.iter().copied(), &queue);
    }

    pub fn wanted(&self, slot: Slot) -> &FetchPartition {
        &self.member(slot).wanted
    }

    pub fn view(&self, slot: Slot) -> Option<&Arc<PartitionView>> {
        self.member(slot).view.as_ref()
    }

    /// Sets the view of a partition that the client is authorized to read.
    pub fn attach(&mut self, slot: Slot, view: Arc<PartitionView>) {
        self.detach(slot);
        if let Some(waiter) = &self.waiter {
            view.add_waiter(waiter, slot);
        }
        self.member_mut(slot).view = Some(view);
    }

    /// Drops the view of a partition, which must be queued or about to be.
    pub fn detach(&mut self, slot: Slot) {
        let view = self.members[slot as usize].as_mut().and_then(|member| member.view.take());
        if let Some((view, waiter)) = view.zip(self.waiter.as_ref()) {
            view.remove_waiter(waiter, slot);
        }
    }

    pub fn queue(&self) -> &[Slot] {
        &self.queue
    }

    /// Queues a partition unless it is queued, and returns its place. `None` if the slot is vacant.
    fn enqueue(&mut self, slot: Slot) -> Option<usize> {
        let member = self.members[slot as usize].as_mut()?;
        Some(*member.place.get_or_insert_with(|| {
            self.queue.push(slot);
            self.queue.len() - 1
        }))
    }

    /// Replaces the queue. It must keep the partitions that have no view.
    pub fn set_queue(&mut self, slots: impl IntoIterator<Item = Slot>) {
        let old = std::mem::take(&mut self.queue);
        self.refill(slots, &old);
    }

    fn refill(&mut self, slots: impl IntoIterator<Item = Slot>, old: &[Slot]) {
        for &slot in old {
            if let Some(member) = &mut self.members[slot as usize] {
                member.place = None;
            }
        }
        for slot in slots {
            self.enqueue(slot);
        }
    }

    /// Starts to watch the partitions. Returns `false` if they were watched already. Otherwise the
    /// caller has to check for changes since it last read them.
    pub fn watch(&mut self) -> bool {
        if self.waiter.is_some() {
            return false;
        }
        let waiter = Arc::new(Waiter::default());
        for (member, slot) in self.members.iter().zip(0..) {
            if let Some(view) = member.as_ref().and_then(|member| member.view.as_ref()) {
                view.add_waiter(&waiter, slot);
            }
        }
        self.waiter = Some(waiter);
        true
    }

    /// Queues the partitions that have changed since they were last read.
    pub fn enqueue_changed(&mut self) {
        for slot in self.waiter.as_ref().map_or_default(|waiter| waiter.take()) {
            self.enqueue(slot);
        }
    }

    /// Waits until partitions change, queues them, and returns their places. Cancel safe.
    pub async fn changed(&mut self) -> Vec<usize> {
        let slots = self.waiter.as_ref().expect("the set is watching").changed().await;
        slots.into_iter().filter_map(|slot| self.enqueue(slot)).collect()
    }

    /// If the ACLs have changed, queues all partitions to be authorized again and returns `true`.
    pub fn set_acls(&mut self, acls: &Arc<Access>) -> bool {
        if self.acls.as_ref().is_some_and(|known| Arc::ptr_eq(known, acls)) {
            return false;
        }
        let have_changed = self.acls.replace(Arc::clone(acls)).is_some();
        if have_changed {
            self.detach_all();
        }
        have_changed
    }

    fn detach_all(&mut self) {
        for slot in self.slots() {
            self.detach(slot);
            self.enqueue(slot);
        }
    }

    fn slots(&self) -> std::ops::Range<Slot> {
        0..Slot::try_from(self.members.len()).expect("requests and sessions are bounded")
    }

    fn member(&self, slot: Slot) -> &Member {
        self.members[slot as usize].as_ref().expect("the slot is in use")
    }

    fn member_mut(&mut self, slot: Slot) -> &mut Member {
        self.members[slot as usize].as_mut().expect("the slot is in use")
    }
}

impl Drop for FetchSet {
    fn drop(&mut self) {
        if self.waiter.is_some() {
            self.slots().for_each(|slot| self.detach(slot));
        }
    }
}
