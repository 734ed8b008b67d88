//! S9, the high watermark never decreases within one leadership, and readers never see a higher
//! one. (That committed records never shrink follows from how the oracles record them.)

use tidemark_protocol::Offset;

use super::{Observed, ReplicaKey, Verdict, model::Led, require};

pub(super) fn check(
    (node, partition): ReplicaKey,
    led_before: &Option<Led>,
    watermark_before: Offset,
    seen: &Observed,
) -> Verdict {
    let shown = seen.shown_watermark <= seen.high_watermark;
    require(shown, "S9", || {
        format!("node {node} exposes uncommitted records of {partition}: {seen:?}")
    })?;
    let epoch = |led: &Option<Led>| led.as_ref().map(|led| led.epoch);
    let is_same = seen.led.is_some() && epoch(led_before) == epoch(&seen.led);
    require(!is_same || seen.high_watermark >= watermark_before, "S9", || {
        format!(
            "node {node} leads {partition} and lowers its high watermark from {watermark_before} to {}",
            seen.high_watermark
        )
    })
}
