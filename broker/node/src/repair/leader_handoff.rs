//! Hands leadership to another ISR member while this broker's disk is full or its log is corrupt.
//!
//! A full disk accepts no records. Each heartbeat tells the controller whether space is available
//! again, and the controller then returns the leadership. A corrupt log is handed only to a replica
//! that knows of no corruption in its own, so leadership does not rotate among corrupt replicas.
//! Without one this broker remains the leader. [`crate::repair`] repairs the log in either case.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidemark_controller::{
    Command, Image, LeaderRacks, Partition,
    command::{ElectLeaders, Election},
};
use tidemark_protocol::{BrokerId, Offset, TopicPartition};
use tidemark_replication::FollowerStatus;
use tidemark_runtime::{disk::watch::DiskState, long_scan::long_scan, tasks::Shutdown};
use tokio::time::{Instant, sleep};

use crate::{Node, handover, repair::OtherReplicas};

/// How often disk and logs are checked.
const INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait for the controller.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
/// Partitions handed over at a time.
const PARTITIONS_MAX: usize = 1_000;

/// How a successor gets the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    /// After a handover, or the attempt of one.
    Handover,
    /// The only copy of a record is corrupt, so no follower can catch up. While a handover waited for
    /// them, they would drop out of the ISR and could no longer be elected.
    AtOnce,
}

impl Way {
    /// `damaged_end` is the end of the leader's last corrupt range.
    fn of(damaged_end: Option<Offset>, followers: &[FollowerStatus]) -> Self {
        let has_reported =
            followers.iter().all(|follower| follower.is_known || !follower.is_in_sync);
        let copied_end = followers.iter().map(|follower| follower.log_end_offset).max();
        if has_reported && damaged_end > copied_end { Self::AtOnce } else { Self::Handover }
    }
}

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    let watching = async {
        loop {
            sleep(INTERVAL).await;
            give_up_leadership(&node).await;
        }
    };
    shutdown.or_stop(watching).await;
}

async fn give_up_leadership(node: &Node) {
    let Node { disk_watch, partitions, .. } = node;
    let is_full = disk_watch.state() == DiskState::Full;
    if !is_full && !long_scan(partitions.count(), || partitions.are_damaged()) {
        return;
    }
    let successors = successors(node, is_full).await;
    let handing_over = successors.into_iter().map(async |((to, way), partitions)| {
        if way == Way::Handover {
            // The leadership must pass even if the followers do not catch up.
            let deadline = Instant::now() + handover::TIMEOUT;
            drop(handover::hand_over(node, to, &partitions, deadline).await);
        }
        let election = Election::Transfer { to };
        let command =
            Command::ElectLeaders(ElectLeaders { election, partitions: Some(partitions) });
        match node.control.command(command, COMMAND_TIMEOUT).await {
            Ok(_) => tracing::warn!(
                successor = to,
                "giving up leadership: the disk is full, or a log is corrupt"
            ),
            Err(failure) => tracing::debug!(%failure, "cannot hand over leadership yet"),
        }
    });
    join_all(handing_over).await;
}

/// The brokers that should lead instead of this one, and the partitions for each.
async fn successors(node: &Node, is_full: bool) -> BTreeMap<(BrokerId, Way), Vec<TopicPartition>> {
    let image = node.image();
    let (mut successors, mut count) = (BTreeMap::<_, Vec<_>>::new(), 0);
    let mut replicas = OtherReplicas::new(node);
    let full = node.full_brokers().for_records;
    for (state, id, racks) in led(&image, node.id) {
        let view = node.partitions.get(id);
        let damaged_from = view.as_ref().and_then(|view| view.reader.damaged_from());
        if !is_full && damaged_from.is_none() {
            continue;
        }
        let can_lead =
            |other: &BrokerId| image.is_eligible(*other) && !(is_full && full.contains(other));
        let eligible = state.isr.iter().copied().filter(can_lead);
        let mut candidates = ring_after(node.id, eligible, |it| racks.rank_of(&image, it));
        let damaged_end =
            view.as_ref().and_then(|view| Some(view.reader.quarantined().last()?.end));
        let followers = view.map_or_default(|view| view.followers());
        let way = Way::of(damaged_end, &followers);
        if way == Way::AtOnce {
            let follower = |id| followers.iter().find(|follower| follower.id == id);
            candidates.sort_by_key(|id| Reverse(follower(*id).map(|it| it.log_end_offset)));
        }
        for other in candidates {
            let is_suitable = match damaged_from.filter(|_| !is_full) {
                Some(offset) => replicas.is_intact(other, id, offset).await,
                None => true,
            };
            if is_suitable {
                successors.entry((other, way)).or_default().push(id);
                count += 1;
                break;
            }
        }
        if count == PARTITIONS_MAX {
            break;
        }
    }
    successors
}

/// The partitions that `me` leads.
fn led(image: &Image, me: BrokerId) -> Vec<(&Arc<Partition>, TopicPartition, LeaderRacks<'_>)> {
    let all = image.topics().flat_map(|topic| {
        let (topic_id, racks) = (topic.id, image.leader_racks(topic));
        let numbered = topic.partitions.iter().zip(0..);
        numbered
            .map(move |(state, partition)| (state, TopicPartition { topic_id, partition }, racks))
    });
    all.filter(|(state, ..)| state.leader == Some(me)).collect()
}

/// The other brokers by the rank of their rack and by id, from the next after `me` on and then from the
/// first. The successor's disk may be full without this broker knowing it: in a ring the leadership reaches every broker, whereas
/// the first two of a list would pass it back and forth.
fn ring_after(
    me: BrokerId,
    brokers: impl Iterator<Item = BrokerId>,
    rank: impl Fn(BrokerId) -> usize,
) -> Vec<BrokerId> {
    let mut others: Vec<_> = brokers.filter(|broker| *broker != me).collect();
    let position = |broker| (rank(broker), broker);
    others.sort_unstable_by_key(|broker| (position(*broker) < position(me), position(*broker)));
    others
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_handover_waits_for_followers_that_corruption_keeps_from_catching_up() {
        let follower = |is_known, log_end_offset| FollowerStatus {
            id: 2,
            is_known,
            is_in_sync: true,
            is_proposed: false,
            log_end_offset,
            flushed_offset: log_end_offset,
            caught_up_ms: None,
        };
        assert_eq!(Way::of(Some(75), &[follower(true, 72), follower(true, 70)]), Way::AtOnce);
        assert_eq!(Way::of(Some(75), &[follower(true, 72), follower(true, 75)]), Way::Handover);
        assert_eq!(Way::of(Some(75), &[follower(true, 72), follower(false, 0)]), Way::Handover);
        assert_eq!(Way::of(None, &[follower(true, 72)]), Way::Handover);
    }

    #[test]
    fn the_other_brokers_are_tried_in_a_ring() {
        assert_eq!(ring_after(4, [4, 1, 7, 2].into_iter(), |_| 0), [7, 1, 2]);
        assert_eq!(ring_after(7, [4, 1, 7, 2].into_iter(), |_| 0), [1, 2, 4]);
        let rank = |broker| [4, 2].iter().position(|it| *it == broker).unwrap_or(usize::MAX);
        assert_eq!(ring_after(4, [4, 1, 7, 2].into_iter(), rank), [2, 1, 7]);
        assert!(ring_after(4, [4].into_iter(), |_| 0).is_empty());
    }
}
