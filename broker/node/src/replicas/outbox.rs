//! A queue that holds the newest value per partition. While a frame is being sent, newer values
//! replace older ones, so the queue is bounded by the number of partitions, and a slow peer costs
//! freshness instead of memory.
//!
//! Each value costs both nodes a visit to its partition. A value that no request waits for is
//! therefore *deferred*: it is sent after a short time, unless a newer one has replaced it by then,
//! as happens in every busy partition.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemark_partitions::shard::Urgency;
use tidemark_protocol::TopicPartition;
use tokio::{sync::Notify, time::sleep};

/// The longest that a deferred value waits.
const DEFERRAL_MAX: Duration = Duration::from_millis(100);

/// The newest value per partition, until it is taken.
#[derive(Debug)]
pub(super) struct Outbox<V> {
    state: Mutex<State<V>>,
    became_due: Notify,
    deferred: Notify,
}

/// A partition is in at most one of the maps.
#[derive(Debug)]
struct State<V> {
    due: BTreeMap<TopicPartition, V>,
    deferred: BTreeMap<TopicPartition, V>,
}

impl<V> Default for Outbox<V> {
    fn default() -> Self {
        let state = Mutex::new(State { due: BTreeMap::new(), deferred: BTreeMap::new() });
        Self { state, became_due: Notify::new(), deferred: Notify::new() }
    }
}

impl<V> Outbox<V> {
    /// Replaces an older value, unless `keeps` prefers the older one.
    pub(super) fn put(
        &self,
        partition: TopicPartition,
        value: V,
        keeps: impl FnOnce(&V, &V) -> bool,
    ) {
        self.put_with(Urgency::Now, partition, value, keeps);
    }

    /// Like [`Self::put`]. A deferred value needs a task that awaits [`Self::expire_deferrals`].
    pub(super) fn put_with(
        &self,
        urgency: Urgency,
        partition: TopicPartition,
        value: V,
        keeps: impl FnOnce(&V, &V) -> bool,
    ) {
        if self.put_without_waking(urgency, partition, value, keeps) {
            self.wake();
        }
    }

    /// Like [`Self::put_with`]. Returns whether the caller has to call [`Self::wake`].
    pub(super) fn put_without_waking(
        &self,
        urgency: Urgency,
        partition: TopicPartition,
        value: V,
        keeps: impl FnOnce(&V, &V) -> bool,
    ) -> bool {
        let mut state = self.lock();
        let State { due, deferred } = &mut *state;
        if due
            .get(&partition)
            .or(deferred.get(&partition))
            .is_some_and(|older| keeps(older, &value))
        {
            return false;
        }
        let is_due = urgency == Urgency::Now || due.contains_key(&partition);
        let values = if is_due {
            deferred.remove(&partition);
            due
        } else {
            deferred
        };
        let is_first = values.is_empty();
        values.insert(partition, value);
        drop(state);
        if is_first && !is_due {
            self.deferred.notify_one();
        }
        is_first && is_due
    }

    /// Wakes the task that waits for due values.
    pub(super) fn wake(&self) {
        self.became_due.notify_one();
    }

    /// Makes deferred values due in time. Under load it sets one timer per [`DEFERRAL_MAX`], not one
    /// per value.
    pub(super) async fn expire_deferrals(&self) -> Infallible {
        loop {
            while self.lock().deferred.is_empty() {
                self.deferred.notified().await;
            }
            sleep(DEFERRAL_MAX).await;
            let State { due, deferred } = &mut *self.lock();
            due.append(deferred);
            self.became_due.notify_one();
        }
    }

    /// Waits until a value is due, and takes up to `max` values. Only one task may await it at a time.
    pub(super) async fn take(&self, max: usize) -> Vec<(TopicPartition, V)> {
        loop {
            let taken = self.take_due(max);
            if !taken.is_empty() {
                return taken;
            }
            self.became_due.notified().await;
        }
    }

    /// Waits until a value is due. Must not be awaited beside [`Outbox::take`].
    pub(super) async fn filled(&self) {
        while self.lock().due.is_empty() {
            self.became_due.notified().await;
        }
    }

    fn take_due(&self, max: usize) -> Vec<(TopicPartition, V)> {
        let mut state = self.lock();
        let count = state.due.len().min(max);
        let mut taken = Vec::with_capacity(count);
        taken.extend(std::iter::from_fn(|| state.due.pop_first()).take(count));
        taken
    }

    /// Takes the wanted values among those that are due, without waiting.
    pub(super) fn take_those(
        &self,
        is_wanted: impl Fn(&TopicPartition) -> bool,
    ) -> Vec<(TopicPartition, V)> {
        self.lock().due.extract_if(.., |partition, _| is_wanted(partition)).collect()
    }

    pub(super) fn remove(&self, partition: TopicPartition) {
        let mut state = self.lock();
        state.due.remove(&partition);
        state.deferred.remove(&partition);
    }

    pub(super) fn clear(&self) {
        let mut state = self.lock();
        state.due.clear();
        state.deferred.clear();
    }

    fn lock(&self) -> MutexGuard<'_, State<V>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::TopicId;
    use tokio::time::{Instant, timeout};

    use super::*;

    fn put(outbox: &Outbox<u32>, urgency: Urgency, partition: u32) {
        outbox.put_with(urgency, (TopicId([7; 16]), partition).into(), partition, |_, _| false);
    }

    /// The values of the next frame, and how long they took.
    async fn next(outbox: &Outbox<u32>, max: usize) -> (Vec<u32>, Duration) {
        let began = Instant::now();
        tokio::select! {
            biased;
            taken = outbox.take(max) => (taken.iter().map(|one| one.1).collect(), began.elapsed()),
            never = outbox.expire_deferrals() => match never {},
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_partition_is_sent_once_and_as_early_as_any_of_its_values_asks() {
        let outbox = Outbox::default();
        put(&outbox, Urgency::Deferred, 1);
        put(&outbox, Urgency::Deferred, 2);
        put(&outbox, Urgency::Now, 2);
        put(&outbox, Urgency::Now, 3);
        put(&outbox, Urgency::Deferred, 3);
        assert_eq!(next(&outbox, 9).await, (vec![2, 3], Duration::ZERO));
        assert_eq!(next(&outbox, 9).await, (vec![1], DEFERRAL_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn a_deferred_value_outlasts_the_task_that_was_to_send_it() {
        let outbox = Outbox::default();
        put(&outbox, Urgency::Deferred, 1);
        assert!(timeout(DEFERRAL_MAX / 2, outbox.expire_deferrals()).await.is_err());
        assert_eq!(next(&outbox, 9).await, (vec![1], DEFERRAL_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn a_deferred_value_gets_its_own_frame_at_the_deadline() {
        let outbox = Outbox::default();
        put(&outbox, Urgency::Now, 1);
        assert_eq!(next(&outbox, 9).await, (vec![1], Duration::ZERO));
        put(&outbox, Urgency::Deferred, 2);
        assert_eq!(next(&outbox, 9).await, (vec![2], DEFERRAL_MAX));
    }
}
