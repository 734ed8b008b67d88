//! S38, an unclean election takes the most complete live replica: the one with the highest last
//! epoch, and then the highest end offset.

use tidemark_controller::Image;
use tidemark_protocol::{NodeId, TopicPartition};

use super::{Ghost, Verdict, require};

/// A partition has changed. Without a leader its logs stood still, so they can be compared now.
pub(super) fn check(ghost: &mut Ghost, partition: TopicPartition, before: &Image) -> Verdict {
    let Some(leader) = ghost.metadata.partition(partition).and_then(|it| it.leader) else {
        return Ok(());
    };
    let Some(was) = before.partition(partition).filter(|_| ghost.unclean.remove(&partition)) else {
        return Ok(());
    };
    let position = |node: NodeId| {
        let shadow = ghost.replicas.get(&(node, partition)).filter(|it| it.is_running)?;
        Some((shadow.marks.iter().flatten().next_back()?.epoch, shadow.end()))
    };
    let live = was.replicas.iter().copied().filter(|node| before.is_eligible(*node));
    let Some(best) = live.max_by_key(|node| position(*node)) else { return Ok(()) };
    require(position(leader) >= position(best), "S38", || {
        format!(
            "node {leader} is elected for {partition} with the last epoch and end {:?}, although node {best} has {:?}",
            position(leader),
            position(best)
        )
    })
}
