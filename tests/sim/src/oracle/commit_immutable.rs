//! S1, committed records never change: once a leader's high watermark has passed a record, it stays
//! the same under every later leader.

use tidemark_protocol::Offset;

use super::{Model, Observed, ReplicaKey, Verdict, require};

/// Records everything that a leader's high watermark has newly passed as committed.
pub(super) fn advance(model: &mut Model, key: ReplicaKey, seen: &Observed) -> Verdict {
    let (node, partition) = key;
    let is_guaranteed =
        !model.may_have_lost_data(partition) && model.metadata.partition(partition).is_some();
    let Model { replicas, committed_logs, appends, scan, .. } = model;
    let (replica, committed_log) = (&replicas[&key], committed_logs.entry(partition).or_default());
    // A leader that commits alone can append and commit a record in the step in which retention deletes it.
    let has_led_alone = [&replica.led, &seen.led]
        .iter()
        .all(|led| led.as_ref().is_some_and(|it| it.maximal_isr == [node]));
    let unobserved_end = if has_led_alone { replica.start } else { 0 };
    for at in committed_log.end()..seen.high_watermark {
        require(at < replica.end(), "S1", || {
            let watermark = seen.high_watermark;
            format!("node {node} commits {partition} to {watermark} but has no record at {at}")
        })?;
        // The leader's copy may be damaged.
        let mut in_sync = seen.led.iter().flat_map(|led| &led.maximal_isr);
        let mark = in_sync.find_map(|id| replicas.get(&(*id, partition))?.mark(at));
        require(mark.is_some() || at < unobserved_end || !is_guaranteed, "S6", || {
            format!("node {node} commits {at} of {partition}, which no replica in sync can read")
        })?;
        committed_log.push(mark);
        if let Some(mark) = mark.filter(|_| is_guaranteed) {
            appends.commit(partition, at, mark);
        } else if at < unobserved_end {
            scan.skip(partition, at);
        }
    }
    Ok(())
}

impl Model {
    /// A leader can commit and acknowledge records in the step in which its shard stops, and cannot
    /// be observed afterwards. They count as committed, so every later leader must have them.
    pub fn acknowledged_at_exit(&mut self, key: ReplicaKey, end: Offset) -> Verdict {
        let Some(replica) = self.replicas.get(&key).filter(|it| it.led.is_some()) else {
            return Ok(());
        };
        let high_watermark = end.min(replica.end());
        let last = Observed {
            partition: key.1,
            log_start_offset: replica.start,
            log_end_offset: replica.end(),
            flushed_offset: replica.flushed,
            removals_end: replica.removals_end,
            high_watermark,
            shown_watermark: high_watermark,
            led: replica.led.clone(),
            followed: None,
        };
        advance(self, key, &last)
    }
}
