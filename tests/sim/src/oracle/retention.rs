//! S24, retention: no replica deletes uncommitted records, or records at or after the start of an
//! open transaction. Consumers may still need to read them, and must learn the outcome.
//!
//! Checked whenever a log start offset moves: on leaders, on followers and after restarts.

use tidemark_protocol::Offset;

use super::{Ghost, ReplicaKey, Verdict, require};

pub fn check(ghost: &Ghost, (node, partition): ReplicaKey, start: Offset) -> Verdict {
    // The committed records of a deleted topic are forgotten.
    if ghost.is_beyond_promise(partition) || ghost.metadata.partition(partition).is_none() {
        return Ok(());
    }
    let committed = ghost.true_end(partition);
    require(start <= committed, "S24", || {
        format!("node {node} begins {partition} at {start}; {committed} are committed")
    })?;
    if ghost.scan.end(partition) < committed {
        // Records that were not read yet may have ended the transaction.
        return Ok(());
    }
    let decided = ghost.scan.decided_end(partition);
    require(decided.is_none_or(|decided| start <= decided), "S24", || {
        format!("node {node} begins {partition} at {start}; {decided:?} are decided")
    })
}
