//! S3, candidate completeness: every replica that can win a clean election has all committed
//! records. These are the running, unfenced members of the controller's ISR and eligible set.
//!
//! An eligible replica with a damaged disk may be incomplete. S2 checks that such a replica is not
//! elected.

use tidemark_protocol::TopicPartition;

use super::{Model, Verdict, require};

/// Checks a partition after a commit, or after a change of its ISR or ELR.
pub(super) fn check_partition(model: &mut Model, partition: TopicPartition) -> Verdict {
    if model.may_have_lost_data(partition) {
        return Ok(());
    }
    let Some(assigned) = model.metadata.partition(partition) else { return Ok(()) };
    let intact = assigned.elr.iter().filter(|node| !model.damaged.contains(&(**node, partition)));
    let candidates: Vec<_> = assigned.isr.iter().chain(intact).copied().collect();
    for node in candidates {
        let key = (node, partition);
        // A replica whose log is not open yet is checked later.
        let is_running = model.replicas.get(&key).is_some_and(|replica| replica.is_running);
        if !is_running || !model.metadata.is_live(node) || model.loss.has_unreported_crash(node) {
            continue;
        }
        let complete = model.is_complete(key);
        require(complete, "S3", || {
            let replica = &model.replicas[&key];
            format!(
                "node {node} is in sync or eligible for {partition}, and matches the committed records only up to {} of {}; its log ends at {}",
                replica.agrees_to,
                model.committed_end(partition),
                replica.end()
            )
        })?;
    }
    Ok(())
}
