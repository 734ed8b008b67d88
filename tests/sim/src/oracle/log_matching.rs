//! S5, log matching: below its own high watermark every replica holds the committed records, so any
//! two agree. With S1: no committed record is ever replaced.

use tidemark_protocol::LeaderEpoch;

use super::{Model, Observed, ReplicaKey, Verdict, require};

pub(super) fn check(model: &Model, key: ReplicaKey) -> Verdict {
    let (node, partition) = key;
    if model.may_have_lost_data(partition) {
        return Ok(());
    }
    let Some(replica) = model.replicas.get(&key) else { return Ok(()) };
    let below = replica.high_watermark.min(model.committed_end(partition));
    let (agrees_to, watermark) = (replica.agrees_to, replica.high_watermark);
    require(agrees_to >= below, "S5", || {
        let committed_log = model
            .committed_logs
            .get(&partition)
            .and_then(|committed_log| committed_log.mark(agrees_to));
        format!(
            "node {node} has {:?} at {agrees_to} of {partition}, below its watermark {watermark}; {committed_log:?} was committed",
            replica.mark(agrees_to)
        )
    })
}

/// Whether a replica may still have records whose tombstones another replica has already dropped,
/// so that it can never receive them.
pub(super) fn misses_removals(model: &Model, key: ReplicaKey) -> bool {
    let end = model.replicas[&key].end();
    let others = model.replicas.iter().filter(|((_, partition), _)| *partition == key.1);
    others.map(|(_, replica)| replica.removals_end).max() > Some(end)
}

/// Checks a truncation. A replica may drop committed records only if it cannot be elected, and one
/// of these applies: its disk is damaged; it has missed tombstones that were dropped elsewhere; it
/// does not know the current leader yet; or it completes a truncation that its previous process
/// began.
pub(super) fn check_truncation(model: &Model, key: ReplicaKey, seen: &Observed) -> Verdict {
    let (node, partition) = key;
    let replica = &model.replicas[&key];
    let is_led = replica.led.as_ref().map(|led| led.epoch)
        == seen.led.as_ref().map(|led| led.epoch)
        && seen.led.is_some();
    require(!is_led, "S5", || format!("node {node} truncates {partition}, which it leads"))?;
    if model.may_have_lost_data(partition) {
        return Ok(());
    }
    let assigned = model.metadata.partition(partition);
    let is_electable = assigned.is_some_and(|it| it.isr.contains(&node) || it.elr.contains(&node));
    // A replica that still follows an earlier leader truncates as that leader tells it, and the
    // current leader does not count on it.
    // If its disk fails during that truncation, it has no role after the step.
    let last_followed = model.followed.range((key, 0)..=(key, LeaderEpoch::MAX)).next_back();
    let had_followed = replica.led.is_none() && seen.led.is_none();
    let followed = last_followed.filter(|_| had_followed).map(|(_, epoch)| *epoch);
    let followed = seen.followed.map(|(_, epoch)| epoch).or(followed);
    let follows_earlier = |epoch| assigned.is_some_and(|assigned| epoch < assigned.leader_epoch);
    let has_reason = model.damaged.contains(&key)
        || replica.damaged > 0
        || followed.is_some_and(follows_earlier)
        || replica.cut.is_some()
        || seen.log_start_offset == seen.log_end_offset && misses_removals(model, key);
    if has_reason && !is_electable {
        return Ok(());
    }
    let committed = model.committed_end(partition).min(replica.agrees_to);
    require(seen.log_end_offset >= committed, "S5", || {
        format!(
            "node {node} truncates {partition} from {} to {}, although it matches the committed records up to {committed}",
            replica.end(),
            seen.log_end_offset
        )
    })
}
