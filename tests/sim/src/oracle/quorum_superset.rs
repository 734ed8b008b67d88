//! S4, quorum superset: a leader waits for every replica that the controller may elect. A current
//! leader's maximal ISR contains the controller's ISR and eligible replicas, as long as it is large
//! enough to commit. The leader admits only replicas that follow it.

use super::{Ghost, ReplicaKey, Verdict, ghost::Led, require};

pub(super) fn check(ghost: &Ghost, key: ReplicaKey, led: &Led) -> Verdict {
    let (node, partition) = key;
    let Some(assigned) = ghost.metadata.partition(partition) else { return Ok(()) };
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

/// A leader proposes only replicas that have followed it in its present epoch. They may have
/// truncated what they reported before.
pub(super) fn check_newcomers(ghost: &Ghost, (node, partition): ReplicaKey, led: &Led) -> Verdict {
    let mut newcomers = led.maximal_isr.iter().filter(|id| !led.isr.contains(id));
    let unheard = newcomers.find(|id| !ghost.followed.contains(&((**id, partition), led.epoch)));
    require(unheard.is_none(), "S4", || {
        format!("node {node} proposes {unheard:?} for {partition}, which has not followed: {led:?}")
    })
}
