//! A queue that holds the newest value per partition. While a frame is being sent, newer values
//! replace older ones, so the queue is bounded by the number of partitions, and a slow peer costs
//! freshness instead of memory.
//!
//! A frame costs more than its entries: system calls and wake-ups on both nodes. A value that no
//! request waits for is therefore *deferred*: it goes with the next frame, or after a short time.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemark_protocol::TopicPartition;
use tokio::{sync::Notify, time::sleep};

use crate::partitions::shard::Urgency;

/// How long a deferred value waits for a frame that is sent anyway.
const DEFERRAL_MAX: Duration = Duration::from_millis(25);

/// The newest value per partition, until it is taken.
#[derive(Debug)]
pub(super) struct Outbox<V> {
    state: Mutex<State<V>>,
    became_due: Notify,
    deferred: Notify,
}

#[derive(Debug)]
struct State<V> {
    values: BTreeMap<TopicPartition, V>,
    /// Whether the values are to be sent now.
    is_due: bool,
}

impl<V> Default for Outbox<V> {
    fn default() -> Self {
        let state = Mutex::new(State { values: BTreeMap::new(), is_due: false });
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
        let mut state = self.lock();
        if state.values.get(&partition).is_some_and(|older| keeps(older, &value)) {
            return;
        }
        state.values.insert(partition, value);
        match urgency {
            Urgency::Now => self.make_due(state),
            Urgency::Deferred => {
                drop(state);
                self.deferred.notify_one();
            }
        }
    }

    /// Makes deferred values due in time. Under load it sets one timer per [`DEFERRAL_MAX`], not one
    /// per value.
    pub(super) async fn expire_deferrals(&self) -> Infallible {
        loop {
            self.deferred.notified().await;
            sleep(DEFERRAL_MAX).await;
            self.make_due(self.lock());
        }
    }

    fn make_due(&self, mut state: MutexGuard<'_, State<V>>) {
        if !state.values.is_empty() && !std::mem::replace(&mut state.is_due, true) {
            drop(state);
            self.became_due.notify_one();
        }
    }

    /// Waits until a value is due, and takes up to `max` values, deferred ones included. Only one
    /// task may await it at a time.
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
        while !self.lock().is_due {
            self.became_due.notified().await;
        }
    }

    fn take_due(&self, max: usize) -> Vec<(TopicPartition, V)> {
        let mut state = self.lock();
        let count = if state.is_due { state.values.len().min(max) } else { 0 };
        let mut taken = Vec::with_capacity(count);
        taken.extend(std::iter::from_fn(|| state.values.pop_first()).take(count));
        state.removed();
        taken
    }

    /// Takes the wanted values, without waiting.
    pub(super) fn take_those(
        &self,
        is_wanted: impl Fn(&TopicPartition) -> bool,
    ) -> Vec<(TopicPartition, V)> {
        let mut state = self.lock();
        let taken = state.values.extract_if(.., |partition, _| is_wanted(partition)).collect();
        state.removed();
        taken
    }

    pub(super) fn remove(&self, partition: TopicPartition) {
        let mut state = self.lock();
        state.values.remove(&partition);
        state.removed();
    }

    pub(super) fn clear(&self) {
        let mut state = self.lock();
        state.values.clear();
        state.removed();
    }

    fn lock(&self) -> MutexGuard<'_, State<V>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<V> State<V> {
    fn removed(&mut self) {
        self.is_due &= !self.values.is_empty();
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::TopicId;
    use tokio::time::Instant;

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
    async fn a_deferred_value_goes_with_the_next_frame() {
        let outbox = Outbox::default();
        put(&outbox, Urgency::Deferred, 1);
        put(&outbox, Urgency::Now, 2);
        put(&outbox, Urgency::Deferred, 3);
        assert_eq!(next(&outbox, 2).await, (vec![1, 2], Duration::ZERO));
        assert_eq!(next(&outbox, 2).await, (vec![3], Duration::ZERO));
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
