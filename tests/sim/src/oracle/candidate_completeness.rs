//! S3, candidate completeness: every replica that can win a clean election has all committed
//! records. These are the running, unfenced members of the controller's ISR and eligible set.
//!
//! An eligible replica with a damaged disk may be incomplete. S2 checks that it is not elected then.

use tidemark_protocol::TopicPartition;

use super::{Ghost, Verdict, require};

/// Checks a partition after a commit, or after a change of the controller's sets.
pub(super) fn check_partition(ghost: &mut Ghost, partition: TopicPartition) -> Verdict {
    if ghost.is_beyond_promise(partition) {
        return Ok(());
    }
    let Some(assigned) = ghost.metadata.partition(partition) else { return Ok(()) };
    let intact = assigned.elr.iter().filter(|node| !ghost.damaged.contains(&(**node, partition)));
    let candidates: Vec<_> = assigned.isr.iter().chain(intact).copied().collect();
    for node in candidates {
        let key = (node, partition);
        // A replica whose log is not open yet is checked later.
        let is_running = ghost.replicas.get(&key).is_some_and(|shadow| shadow.is_running);
        if !is_running || !ghost.metadata.is_live(node) || ghost.loss.is_unheard(node) {
            continue;
        }
        let complete = ghost.is_complete(key);
        require(complete, "S3", || {
            let shadow = &ghost.replicas[&key];
            format!(
                "node {node} is in sync or eligible for {partition}, and agrees with what was committed only up to {} of {}; its log ends at {}",
                shadow.agrees_to,
                ghost.true_end(partition),
                shadow.end()
            )
        })?;
    }
    Ok(())
}
