//! Hands leadership to another ISR member while this broker's disk is full or its log is corrupt.
//!
//! A full disk accepts no records. Each heartbeat tells the controller whether space is available
//! again, and the controller then returns the leadership. A broker with a corrupt log becomes a
//! follower and replicates the corrupt range again. If this broker is the only ISR member, it
//! remains the leader so that its records stay readable.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidemark_controller::{
    Command, Image,
    command::{ElectLeaders, Election},
};
use tidemark_protocol::{BrokerId, TopicPartition};
use tokio::time::sleep;

use crate::{
    disk::watch::{DiskState, DiskWatch},
    node::Node,
    partitions::registry::PartitionRegistry,
    process::long_scan::long_scan,
    process::tasks::Shutdown,
};

/// How often disk and logs are checked.
const INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait for the controller.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
/// Partitions handed over at a time.
const PARTITIONS_MAX: usize = 1_000;

/// Runs until `shutdown`.
pub(crate) async fn run(node: Arc<Node>, shutdown: Shutdown) {
    let watching = async {
        loop {
            sleep(INTERVAL).await;
            give_up_leadership(&node).await;
        }
    };
    shutdown.or_stop(watching).await;
}

async fn give_up_leadership(node: &Node) {
    let Node { id, disk_watch, partitions, .. } = node;
    if disk_watch.state() != DiskState::Full
        && !long_scan(partitions.count(), || partitions.are_damaged())
    {
        return;
    }
    for command in commands(&node.image(), *id, disk_watch, partitions) {
        match node.control.command(command, COMMAND_TIMEOUT).await {
            Ok(_) => tracing::warn!(
                "transferred leadership to other brokers: the disk is full, or a log is corrupt"
            ),
            Err(failure) => tracing::debug!(%failure, "cannot hand over leadership yet"),
        }
    }
}

/// The commands for the controller; none if all is well.
pub(crate) fn commands(
    image: &Image,
    me: BrokerId,
    disk_watch: &DiskWatch,
    partitions: &PartitionRegistry,
) -> Vec<Command> {
    let is_full = disk_watch.state() == DiskState::Full;
    let is_given_up = |id: TopicPartition| {
        let is_damaged = || partitions.get(id)?.reader.damaged_from();
        is_full || is_damaged().is_some()
    };
    let heirs = heirs(image, me, is_given_up).into_iter();
    let commands = heirs.map(|(to, partitions)| {
        let election = Election::Transfer { to };
        Command::ElectLeaders(ElectLeaders { election, partitions: Some(partitions) })
    });
    commands.collect()
}

/// The brokers that can lead instead of `me`, and the partitions for each.
fn heirs(
    image: &Image,
    me: BrokerId,
    is_given_up: impl Fn(TopicPartition) -> bool,
) -> BTreeMap<BrokerId, Vec<TopicPartition>> {
    let mut heirs: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let all = image.topics().flat_map(|topic| {
        let topic_id = topic.id;
        let id = move |partition| TopicPartition { topic_id, partition };
        topic.partitions.iter().zip((0..).map(id))
    });
    let led = all.filter(|(state, id)| state.leader == Some(me) && is_given_up(*id));
    for (state, id) in led.take(PARTITIONS_MAX) {
        let eligible = state.isr.iter().copied().filter(|heir| image.is_eligible(*heir));
        if let Some(heir) = next_after(me, eligible) {
            heirs.entry(heir).or_default().push(id);
        }
    }
    heirs
}

/// The broker with the next higher id, or else the lowest. The heir may be damaged, too, and then hands over in its turn: in
/// a ring the leadership reaches a whole replica, whereas the first two of a list would pass it back and forth for ever.
fn next_after(me: BrokerId, brokers: impl Iterator<Item = BrokerId>) -> Option<BrokerId> {
    brokers.filter(|broker| *broker != me).min_by_key(|broker| (*broker < me, *broker))
}

#[cfg(test)]
mod tests {
    use std::iter::successors;

    use super::*;

    #[test]
    fn leadership_that_is_handed_on_reaches_each_replica_in_sync() {
        let isr = [4, 1, 7, 2];
        let leaders = successors(Some(4), |leader| next_after(*leader, isr.into_iter()));
        assert_eq!(leaders.take(5).collect::<Vec<_>>(), [4, 7, 1, 2, 4]);
        assert_eq!(next_after(4, [4].into_iter()), None);
    }
}
