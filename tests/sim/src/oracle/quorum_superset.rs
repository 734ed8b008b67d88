//! S4, quorum superset: a leader waits for every replica that the controller may elect. A current
//! leader's maximal ISR contains the controller's ISR and eligible replicas, as long as it is large
//! enough to commit. The leader admits only replicas that follow it.

use super::{Model, ReplicaKey, Verdict, model::Led, require};

pub(super) fn check(model: &Model, key: ReplicaKey, led: &Led) -> Verdict {
    let (node, partition) = key;
    let Some(assigned) = model.metadata.partition(partition) else { return Ok(()) };
    if assigned.leader_epoch != led.epoch || led.isr.len() < led.min_insync_replicas {
        return Ok(());
    }
    let missing = assigned.isr.iter().chain(&assigned.elr).find(|id| !led.maximal_isr.contains(id));
    require(missing.is_none(), "S4", || {
        format!(
            "node {node} leads {partition} and waits for {:?}; the controller may elect {:?} and {:?}",
            led.maximal_isr, assigned.isr, assigned.elr
        )
    })
}

/// Checks that a leader proposes only replicas that have followed it in its current epoch. Others
/// may have truncated the records that they reported earlier.
pub(super) fn check_joiners(model: &Model, (node, partition): ReplicaKey, led: &Led) -> Verdict {
    let mut joiners = led.maximal_isr.iter().filter(|id| !led.isr.contains(id));
    let unheard = joiners.find(|id| !model.followed.contains(&((**id, partition), led.epoch)));
    require(unheard.is_none(), "S4", || {
        format!("node {node} proposes {unheard:?} for {partition}, which has not followed: {led:?}")
    })
}
