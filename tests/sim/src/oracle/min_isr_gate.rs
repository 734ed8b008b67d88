//! S12, minimum ISR: the high watermark does not advance while the committed ISR is below the
//! minimum size.

use tidemark_protocol::Offset;

use super::{Observed, ReplicaKey, Verdict, model::Led, require};

pub(super) fn check(
    (node, partition): ReplicaKey,
    led_before: &Option<Led>,
    watermark_before: Offset,
    seen: &Observed,
) -> Verdict {
    let (Some(before), Some(now)) = (led_before, &seen.led) else { return Ok(()) };
    if before.epoch != now.epoch || seen.high_watermark <= watermark_before {
        return Ok(());
    }
    // The ISR must be large enough either before or after the step, because it may change within
    // the step, before or after the high watermark moves.
    let had_enough = |led: &Led| led.isr.len() >= led.min_insync_replicas;
    // A deletion also moves the high watermark, because everything below the log start was
    // committed.
    let by_deletion = seen.high_watermark == seen.log_start_offset;
    require(had_enough(before) || had_enough(now) || by_deletion, "S12", || {
        format!(
            "node {node} moves the watermark of {partition} from {watermark_before} to {} with {:?} in sync, of at least {}",
            seen.high_watermark, now.isr, now.min_insync_replicas
        )
    })
}
