//! S26, recovery invents nothing: after a restart, every record in a log was appended there with
//! that offset and epoch, and no durable record is missing, unless the disk was corrupted or
//! replaced.

use std::collections::VecDeque;

use tidemark_protocol::Offset;

use super::{
    Mark, Observed, ReplicaKey, Verdict, model::ReplicaState, require, single_leader::Leaders,
};

pub(super) fn check(
    leaders: &Leaders,
    (node, partition): ReplicaKey,
    before: &ReplicaState,
    seen: &Observed,
    marks: &VecDeque<Option<Mark>>,
) -> Verdict {
    for (mark, offset) in marks.iter().zip(seen.log_start_offset..) {
        let Some(mark) = mark else { continue };
        // An unknown record was being appended when the process was killed, or was unreadable until
        // the journal restored it.
        let is_unseen = offset >= before.start && before.mark(offset).is_none();
        let was_appended = before.mark(offset) == Some(*mark)
            || leaders.knows(partition, offset, *mark).unwrap_or(is_unseen);
        require(was_appended, "S26", || {
            format!(
                "node {node} recovers {mark:?} at {offset} of {partition}, where it had {:?}",
                before.mark(offset)
            )
        })?;
    }
    Ok(())
}

/// Whether all durable, committed records are still there. Uncommitted records may have been about
/// to be truncated; S5 checks whether a truncation was allowed.
pub(super) fn is_whole(before: &ReplicaState, seen: &Observed, committed: Offset) -> bool {
    let owed = before.flushed.min(before.agrees_to).min(committed);
    seen.log_end_offset >= before.cut.map_or(owed, |cut| cut.min(owed))
}
