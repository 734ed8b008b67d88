//! S11, bounds: log start ≤ high watermark ≤ log end, and flushed ≤ log end, on every replica with
//! a role. Before its first assignment, a log has no high watermark and may start at any offset. A
//! log whose disk failed while it was being reset to another offset no longer has one either.

use tidemark_protocol::NodeId;

use super::{Observed, Verdict, require};

pub(super) fn check(node: NodeId, seen: &Observed) -> Verdict {
    let Observed { log_start_offset, log_end_offset, flushed_offset, high_watermark, .. } = *seen;
    let has_role = seen.led.is_some() || seen.followed.is_some();
    let in_order = (log_start_offset <= high_watermark || !has_role)
        && high_watermark <= log_end_offset
        && log_start_offset <= flushed_offset
        && flushed_offset <= log_end_offset
        && seen.shown_watermark <= log_end_offset;
    require(in_order, "S11", || format!("node {node}: {seen:?}"))
}
