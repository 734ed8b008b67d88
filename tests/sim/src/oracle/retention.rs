//! S24, retention: no replica deletes uncommitted records, or records at or after the start of an
//! open transaction. Consumers may still need to read them, and must learn the outcome.
//!
//! Checked whenever a log start offset moves: on leaders, on followers and after restarts.

use tidemark_protocol::Offset;

use super::{Model, ReplicaKey, Verdict, require};

pub fn check(model: &Model, (node, partition): ReplicaKey, start: Offset) -> Verdict {
    // The model has no committed records of a deleted topic.
    if model.may_have_lost_data(partition) || model.metadata.partition(partition).is_none() {
        return Ok(());
    }
    let committed = model.committed_end(partition);
    require(start <= committed, "S24", || {
        format!(
            "node {node} has moved the start of {partition} to {start}; {committed} are committed"
        )
    })?;
    if model.scan.end(partition) < committed {
        // The scan has stopped, because the log of the transaction coordinators may have lost data.
        return Ok(());
    }
    let decided = model.scan.decided_end(partition);
    require(decided.is_none_or(|decided| start <= decided), "S24", || {
        format!(
            "node {node} has moved the start of {partition} to {start}; {decided:?} are decided"
        )
    })
}
