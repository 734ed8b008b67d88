//! Heartbeats whose responses are delayed until there is an update for the member. A missed release
//! is harmless, because the next heartbeat delivers the update.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemark_protocol::PartitionIndex;
use tokio::sync::Notify;

/// Group and member.
type Name = (String, String);

/// The held heartbeats. Bounded by the requests in flight on connections.
#[derive(Debug, Default)]
pub struct HeldHeartbeats {
    waiting: Mutex<HashMap<PartitionIndex, HashMap<Name, Arc<Notify>>>>,
}

/// A held heartbeat. Dropping it ends the wait.
#[derive(Debug)]
pub struct Waiting<'a> {
    held_heartbeats: &'a HeldHeartbeats,
    partition: PartitionIndex,
    name: Name,
    notify: Arc<Notify>,
}

impl HeldHeartbeats {
    /// Holds a heartbeat. A second one of the same member releases the first.
    pub fn wait(&self, partition: PartitionIndex, group: &str, member: &str) -> Waiting<'_> {
        let name = (group.to_owned(), member.to_owned());
        let notify = Arc::<Notify>::default();
        let before =
            self.lock().entry(partition).or_default().insert(name.clone(), Arc::clone(&notify));
        if let Some(before) = before {
            before.notify_one();
        }
        Waiting { held_heartbeats: self, partition, name, notify }
    }

    pub fn release(&self, partition: PartitionIndex, group: String, member: String) {
        let waiting = self.lock();
        if let Some(notify) = waiting.get(&partition).and_then(|all| all.get(&(group, member))) {
            notify.notify_one();
        }
    }

    /// Releases the heartbeats of all members.
    pub fn release_all(&self, partition: PartitionIndex) {
        let waiting = self.lock();
        for notify in waiting.get(&partition).into_iter().flat_map(HashMap::values) {
            notify.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<PartitionIndex, HashMap<Name, Arc<Notify>>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiting<'_> {
    /// Completes when the heartbeat was released.
    pub async fn nudged(&self) {
        self.notify.notified().await;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut waiting = self.held_heartbeats.lock();
        let Some(all) = waiting.get_mut(&self.partition) else { return };
        if all.get(&self.name).is_some_and(|notify| Arc::ptr_eq(notify, &self.notify)) {
            all.remove(&self.name);
        }
    }
}
