//! Determines whether this node is ready, by periodically comparing its metadata with the active
//! controller's commit index.
//!
//! A node is not ready if it gets no response for longer than an election takes, or if it keeps
//! lagging. Heartbeats alone cannot detect that: only brokers send them, and they succeed even when
//! new metadata does not arrive or cannot be applied. After a start, the node is also flagged until
//! its replicas have caught up and its controller votes, which a rolling restart waits for.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tidemark_cluster::{peers::pause, read_index::ActiveLog};
use tidemark_controller::{Image, Partition};
use tidemark_protocol::BrokerId;
use tidemark_runtime::{health::Reason, long_scan::long_scan, tasks::Shutdown};
use tokio::time::{sleep, timeout};

use crate::Node;

/// How often the active controller is asked.
const INTERVAL: Duration = Duration::from_millis(500);
/// Longest silence of the controllers, on top of an election.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A metadata index that this node must reach, and since when.
#[derive(Debug)]
struct Target {
    /// Exclusive.
    index: u64,
    since: Instant,
}

impl Target {
    /// Updates the target. Returns for how long this node has been behind. A target stays until it
    /// is reached, because a steady stream of changes would otherwise move it forever.
    fn lag(&mut self, now: Instant, committed: u64, applied: u64) -> Duration {
        if applied >= self.index {
            *self = Self { index: committed, since: now };
        }
        now.duration_since(self.since)
    }
}

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    shutdown.or_stop(watch(&node)).await;
}

async fn watch(node: &Node) {
    let Node { config, clock, health, .. } = node;
    // A broker's heartbeats show whether it reaches the active controller.
    let is_broker = config.roles.is_broker();
    let silence_max = 2 * config.election_timeout + SILENCE_MAX;
    let mut answered = clock.now();
    let mut target = Target { index: 0, since: answered };
    let mut has_caught_up = false;
    loop {
        has_caught_up = check_caught_up(node, has_caught_up).await;
        match node.control.active_log().await {
            Ok(ActiveLog { committed_index: committed, .. }) => {
                answered = clock.now();
                if !is_broker {
                    health.clear(Reason::Controller);
                }
                let lag = target.lag(answered, committed, applied_index(node));
                if lag > config.replica_lag_timeout {
                    let message = format!(
                        "metadata is committed up to entry {}, but not yet applied on this node",
                        target.index - 1
                    );
                    health.raise(Reason::Metadata, message);
                } else {
                    health.clear(Reason::Metadata);
                }
            }
            Err(failure) if !is_broker && clock.since(answered) > silence_max => {
                let message =
                    format!("the active controller cannot be reached: {}", failure.message);
                health.raise(Reason::Controller, message);
            }
            Err(failure) => tracing::debug!(%failure, "the active controller does not respond"),
        }
        sleep(INTERVAL).await;
    }
}

/// Shows whether another node may be stopped. Returns whether the replicas here have caught up since
/// this node started. They are checked until they have; later lag has other causes, which the metrics
/// show.
pub async fn check_caught_up(node: &Node, has_caught_up: bool) -> bool {
    let lacks_vote = lacks_vote(node).await;
    let behind = if has_caught_up { 0 } else { count_behind(&node.image(), node.id) };
    if behind > 0 {
        node.health.raise(Reason::CatchingUp, format!("replicas not yet in the ISR: {behind}"));
    } else if lacks_vote {
        let message = "this node is in `controllers`, but does not vote in a working quorum";
        node.health.raise(Reason::CatchingUp, message);
    } else {
        node.health.clear(Reason::CatchingUp);
    }
    behind == 0
}

/// A voter that was replaced while it was away still lists itself, but no leader contacts it.
async fn lacks_vote(node: &Node) -> bool {
    let local = node.control.local().filter(|_| node.config.controllers.contains_key(&node.id));
    let Some(local) = local else { return false };
    let Ok(status) = local.status().await else { return false };
    status.leader.is_none() || status.voters.iter().all(|it| it.id != status.me)
}

/// Replicas of `me` that are out of sync although they have a leader to copy from. A replica that
/// is being added does not count until it has arrived.
fn count_behind(image: &Image, me: BrokerId) -> usize {
    let can_copy = |from: BrokerId| from != me && image.is_eligible(from);
    let is_behind = |it: &Partition| {
        let is_here = it.replicas.contains(&me) && !it.adding.contains(&me);
        is_here
            && !it.removing.contains(&me)
            && !it.isr.contains(&me)
            && it.leader.is_some_and(can_copy)
    };
    let all = image.topics_by_id().flat_map(|topic| &topic.partitions);
    long_scan(image.partition_count() as usize, || all.filter(|it| is_behind(it)).count())
}

/// Waits until this node has all metadata that is committed now.
pub async fn reach_active_controller(node: &Node) {
    for failures in 1.. {
        // The index is asked for anew, because a successor may cut off the end of the log.
        if let Ok(index) = node.control.read_index().await
            && let Ok(Ok(_image)) = timeout(INTERVAL, node.image_from(index)).await
        {
            return;
        }
        sleep(pause(failures, node.id)).await;
    }
}

/// The metadata index that this node has applied.
fn applied_index(node: &Node) -> u64 {
    if node.config.roles.is_broker() {
        *node.assigned.borrow()
    } else {
        node.image().metadata_index()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_behind_from_when_something_was_committed_that_it_does_not_reach() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut target = Target { index: 0, since: start };
        assert_eq!(target.lag(at(1), 10, 9), Duration::ZERO, "it may be on its way");
        // Always one behind, but never for long.
        assert_eq!(target.lag(at(2), 20, 19), Duration::ZERO);
        assert_eq!(target.lag(at(3), 30, 19), Duration::from_secs(1));
        assert_eq!(target.lag(at(9), 40, 19), Duration::from_secs(7));
        assert_eq!(target.lag(at(10), 40, 40), Duration::ZERO);
    }
}
