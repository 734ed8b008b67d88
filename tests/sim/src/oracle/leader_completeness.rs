//! S2, leader completeness: the leader of the newest epoch has all committed records.

use super::{Model, ReplicaKey, Verdict, require};

/// Checks a replica that has just become leader.
pub(super) fn check(model: &mut Model, key: ReplicaKey) -> Verdict {
    let (node, partition) = key;
    if model.may_have_lost_data(partition) {
        return Ok(());
    }
    let epoch =
        model.replicas.get(&key).and_then(|replica| replica.led.as_ref()).map(|led| led.epoch);
    let newest = model.metadata.partition(partition).map(|assigned| assigned.leader_epoch);
    if epoch < newest {
        // This leader does not know yet that it was replaced.
        return Ok(());
    }
    let complete = model.is_complete(key);
    require(complete, "S2", || {
        let replica = &model.replicas[&key];
        format!(
            "node {node} leads {partition} in epoch {epoch:?} with a log that ends at {} and matches the committed records up to {}; {} are committed",
            replica.end(),
            replica.agrees_to,
            model.committed_end(partition)
        )
    })
}
