//! S1, committed records never change: once a leader's high watermark has passed a record, it stays
//! the same under every later leader.

use super::{Model, Observed, ReplicaKey, Verdict, violation};

/// Records everything that a leader's high watermark has newly passed as committed.
pub(super) fn advance(model: &mut Model, key: ReplicaKey, seen: &Observed) -> Verdict {
    let (node, partition) = key;
    let replica = &model.replicas[&key];
    let committed_log = model.committed_logs.entry(partition).or_default();
    while committed_log.end() < seen.high_watermark {
        let at = committed_log.end();
        if at >= replica.end() {
            let text = format!(
                "node {node} commits {partition} to {} but has no record at {at}",
                seen.high_watermark
            );
            return Err(violation("S1", text));
        }
        committed_log.push(replica.mark(at));
    }
    Ok(())
}
