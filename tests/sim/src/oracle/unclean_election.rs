//! S38, an unclean election takes the most complete live replica: the one with the highest last
//! epoch, and then the highest end offset.

use tidemark_controller::Image;
use tidemark_protocol::{NodeId, TopicPartition};

use super::{Model, Verdict, require};

/// Called after a partition has changed. Its logs could not change while it had no leader, so they
/// can still be compared.
pub(super) fn check(model: &mut Model, partition: TopicPartition, before: &Image) -> Verdict {
    let Some(leader) = model.metadata.partition(partition).and_then(|it| it.leader) else {
        return Ok(());
    };
    let Some(was) = before.partition(partition).filter(|_| model.unclean.remove(&partition)) else {
        return Ok(());
    };
    let position = |node: NodeId| {
        let replica = model.replicas.get(&(node, partition)).filter(|it| it.is_running)?;
        Some((replica.marks.iter().flatten().next_back()?.epoch, replica.end()))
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
