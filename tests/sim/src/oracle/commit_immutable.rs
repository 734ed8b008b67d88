//! S1, committed records never change: once a leader's high watermark has passed a record, it stays
//! the same under every later leader.

use super::{Ghost, Observed, ReplicaKey, Verdict, violation};

/// Records what a leader's high watermark has newly passed as committed.
pub(super) fn advance(ghost: &mut Ghost, key: ReplicaKey, seen: &Observed) -> Verdict {
    let (node, partition) = key;
    let shadow = &ghost.replicas[&key];
    let truth = ghost.truths.entry(partition).or_default();
    while truth.end() < seen.high_watermark {
        let at = truth.end();
        if at >= shadow.end() {
            let text = format!(
                "node {node} commits {partition} to {} and has no {at}",
                seen.high_watermark
            );
            return Err(violation("S1", text));
        }
        truth.push(shadow.mark(at));
    }
    Ok(())
}
