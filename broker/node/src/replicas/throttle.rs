//! Enforces the operator's limit on replicas that catch up: their next fetch waits until the bytes
//! they received fit the limit. Replicas in sync never wait.

use tidemark_partitions::shard::OwnPosition;
use tidemark_protocol::{BrokerId, TopicPartition};

use super::{budget::Budget, outbox::Outbox};

/// Positions released at a time.
const POSITIONS_MAX: usize = 64;

/// Fetches of out-of-sync replicas, and the limit on the bytes they bring.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    pub(super) budget: Budget,
    waiting: Outbox<(BrokerId, OwnPosition)>,
}

impl Throttle {
    /// Holds a position until its answer fits the limit. A newer one replaces it.
    pub(super) fn keep(&self, leader: BrokerId, partition: TopicPartition, position: OwnPosition) {
        self.waiting.put(partition, (leader, position), |_, _| false);
    }

    /// Removes and returns the positions that need not wait any more.
    pub(super) fn take_back(
        &self,
        is_free: impl Fn(&TopicPartition) -> bool,
    ) -> Vec<(TopicPartition, (BrokerId, OwnPosition))> {
        self.waiting.take_those(is_free)
    }

    /// Drops a position because a newer one was sent.
    pub(super) fn forget(&self, partition: TopicPartition) {
        self.waiting.remove(partition);
    }

    /// Releases held positions as the limit allows. Never ends.
    pub(super) async fn release(
        &self,
        mut send: impl FnMut(BrokerId, TopicPartition, OwnPosition),
    ) {
        loop {
            self.waiting.filled().await;
            self.budget.room().await;
            // Only a few at a time, because the size of their answers is not known yet.
            for (partition, (leader, position)) in self.waiting.take(POSITIONS_MAX).await {
                send(leader, partition, position);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidemark_protocol::messages::Position;

    use super::*;

    fn bounded(bytes_per_second: u64) -> Throttle {
        let throttle = Throttle::default();
        throttle.budget.set_bound(Some(bytes_per_second));
        throttle
    }

    fn keep(throttle: &Throttle, round: u64) {
        let partition = TopicPartition { topic_id: tidemark_protocol::TopicId::ZERO, partition: 0 };
        let position = Position {
            leader_epoch: 1,
            round,
            fetch_offset: 0,
            flushed_offset: 0,
            last_fetched_epoch: None,
            log_start_offset: 0,
        };
        throttle.keep(2, partition, OwnPosition { position, unconfirmed_end: 0 });
    }

    /// The rounds of the positions released within `wait`.
    async fn released(throttle: &Throttle, wait: Duration) -> Vec<u64> {
        let mut rounds = Vec::new();
        let releasing = throttle.release(|_, _, own| rounds.push(own.position.round));
        tokio::time::timeout(wait, releasing).await.unwrap_err();
        rounds
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_received_is_paid_for_in_time() {
        let throttle = bounded(1_000);
        assert!(!throttle.budget.is_spent());
        throttle.budget.spend(1_000);
        assert!(throttle.budget.is_spent());
        tokio::time::advance(Duration::from_millis(901)).await;
        assert!(!throttle.budget.is_spent(), "a tenth of a second is allowed at once");
    }

    #[tokio::test(start_paused = true)]
    async fn positions_wait_and_the_newest_is_sent() {
        let throttle = bounded(1_000);
        throttle.budget.spend(2_000);
        keep(&throttle, 1);
        keep(&throttle, 2);
        assert_eq!(released(&throttle, Duration::from_secs(5)).await, [2]);
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_taken_back_is_not_sent_later() {
        let throttle = bounded(1_000);
        throttle.budget.spend(2_000);
        keep(&throttle, 1);
        assert!(throttle.take_back(|_| false).is_empty());
        assert_eq!(throttle.take_back(|_| true).len(), 1);
        assert!(released(&throttle, Duration::from_secs(5)).await.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_bound_that_is_raised_or_taken_back_counts_at_once() {
        for (bound, wait) in [(Some(1_000_000), Duration::from_secs(4)), (None, Duration::ZERO)] {
            let throttle = bounded(1_000);
            // Bytes for an hour.
            throttle.budget.spend(3_600_000);
            keep(&throttle, 1);
            let ((), released) = tokio::join!(
                async {
                    // Positions already wait for the old limit.
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    throttle.budget.set_bound(bound);
                },
                released(&throttle, Duration::from_secs(1) + wait + Duration::from_millis(1)),
            );
            assert_eq!(released, [1], "{bound:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_bound_that_is_lowered_counts_for_what_is_owed() {
        let throttle = bounded(1_000);
        throttle.budget.spend(1_100);
        throttle.budget.set_bound(Some(100));
        tokio::time::advance(Duration::from_secs(9)).await;
        assert!(throttle.budget.is_spent(), "a thousand bytes take ten seconds now");
        tokio::time::advance(Duration::from_millis(1_001)).await;
        assert!(!throttle.budget.is_spent());
    }
}
