//! S5, log matching: below its own high watermark every replica holds the committed records, so any
//! two agree. With S1: no committed record is ever replaced.

use super::{Ghost, Observed, ReplicaKey, Verdict, require};

pub(super) fn check(ghost: &Ghost, key: ReplicaKey) -> Verdict {
    let (node, partition) = key;
    if ghost.is_beyond_promise(partition) {
        return Ok(());
    }
    let Some(shadow) = ghost.replicas.get(&key) else { return Ok(()) };
    let below = shadow.high_watermark.min(ghost.true_end(partition));
    let (agrees_to, watermark) = (shadow.agrees_to, shadow.high_watermark);
    require(agrees_to >= below, "S5", || {
        let truth = ghost.truths.get(&partition).and_then(|truth| truth.mark(agrees_to));
        format!(
            "node {node} has {:?} at {agrees_to} of {partition}, below its watermark {watermark}; {truth:?} was committed",
            shadow.mark(agrees_to)
        )
    })
}

/// Whether a replica may still hold removed records, because the tombstone was dropped where it
/// would have come from.
pub(super) fn misses_removals(ghost: &Ghost, key: ReplicaKey) -> bool {
    let end = ghost.replicas[&key].end();
    let others = ghost.replicas.iter().filter(|((_, partition), _)| *partition == key.1);
    others.map(|(_, shadow)| shadow.removals_end).max() > Some(end)
}

/// Checks a truncation. A replica may drop committed records only if it does not count for them:
/// its disk is damaged and the controller would not elect it; it ends before a removal whose
/// tombstone was dropped elsewhere; it does not know the present leader yet; or it completes a
/// truncation that its previous process began.
pub(super) fn check_truncation(ghost: &Ghost, key: ReplicaKey, seen: &Observed) -> Verdict {
    let (node, partition) = key;
    let shadow = &ghost.replicas[&key];
    let is_led = shadow.led.as_ref().map(|led| led.epoch) == seen.led.as_ref().map(|led| led.epoch)
        && seen.led.is_some();
    require(!is_led, "S5", || format!("node {node} truncates {partition}, which it leads"))?;
    if ghost.is_beyond_promise(partition) {
        return Ok(());
    }
    let assigned = ghost.metadata.partition(partition);
    let is_electable = assigned.is_some_and(|it| it.isr.contains(&node) || it.elr.contains(&node));
    // A replica that follows an earlier leader obeys it, and has reported nothing to the present
    // leader that counts.
    let follows_earlier =
        |(_, epoch)| assigned.is_some_and(|assigned| epoch < assigned.leader_epoch);
    // Records that are missing in a log with expected holes (`Ghost::padded`) are not truncated.
    let has_reason = ghost.damaged.contains(&key)
        || shadow.damaged > 0
        || seen.followed.is_some_and(follows_earlier)
        || shadow.cut.is_some()
        || seen.log_start_offset == seen.log_end_offset && misses_removals(ghost, key);
    if has_reason && !is_electable {
        return Ok(());
    }
    let committed = ghost.true_end(partition).min(shadow.agrees_to);
    require(seen.log_end_offset >= committed, "S5", || {
        format!(
            "node {node} truncates {partition} from {} to {}, although it agrees with what was committed up to {committed}",
            shadow.end(),
            seen.log_end_offset
        )
    })
}
