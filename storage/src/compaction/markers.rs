//! When compaction removes a transaction marker, and which batches it keeps for producer state.
//! See `docs/design/replication.md`.
//!
//! A marker is removed like a tombstone. The pass that leaves its transaction without records writes
//! a delete horizon into it. A later pass drops it after that time, so that neither a crash nor a
//! replica that is copying the log can find records of the transaction without their marker.

use std::collections::HashMap;

use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchError, BatchHeader},
};

use super::rewrite::{self, Rewritten, Rules, Tombstones};

/// The offsets of the last data batch and the last marker of each active producer. Compaction keeps
/// the header of the former and all of the latter: a replica that rebuilds its state from the log
/// takes the producer's epoch, its next sequence and the coordinator's epoch from them.
#[derive(Debug, Default)]
pub(crate) struct LastBatches(HashMap<i64, [Option<Offset>; 2]>);

impl LastBatches {
    pub(crate) fn of(producer_ids: &[i64]) -> Self {
        Self(producer_ids.iter().map(|id| (*id, [None; 2])).collect())
    }

    pub(crate) fn has_producers(&self) -> bool {
        !self.0.is_empty()
    }

    /// Batches must be added in the order of their offsets.
    pub(super) fn note(&mut self, header: &BatchHeader) {
        if let Some(last) = self.0.get_mut(&header.producer_id) {
            last[usize::from(header.is_control())] = Some(header.base_offset);
        }
    }

    pub(super) fn contains(&self, header: &BatchHeader) -> bool {
        self.0.get(&header.producer_id).is_some_and(|last| last.contains(&Some(header.base_offset)))
    }
}

/// What a pass does to the batches of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Batches {
    /// An earlier pass has emptied all of them.
    Gone,
    /// This pass empties the last of them.
    Going,
    /// Some keep records.
    Kept,
}

/// Rewrites the batches of a log in order, and tracks the transactions whose marker is still ahead.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rewriter {
    open: HashMap<i64, Batches>,
}

impl Rewriter {
    pub(super) fn rewrite(
        &mut self,
        batch: &Batch,
        rules: &Rules<'_>,
    ) -> Result<Rewritten, BatchError> {
        let header = &batch.header;
        if !header.is_transactional() || header.next_offset() > rules.latest_end {
            return rewrite::rewrite(batch, rules);
        }
        if header.is_control() {
            let batches = self.open.remove(&header.producer_id).unwrap_or(Batches::Gone);
            return rewrite_marker(batch, batches, rules);
        }
        let mut rewritten = rewrite::rewrite(batch, rules)?;
        let mut outcome = Batches::Kept;
        if BatchHeader::parse(&rewritten.bytes)?.record_count == 0 {
            // Even an empty batch opens a transaction when it is replayed, and needs a marker.
            rewritten.bytes = rewrite::without_transaction(&rewritten.bytes)?;
            (rewritten.changed, outcome) = (true, Batches::Going);
        }
        let known = self.open.entry(header.producer_id).or_insert(outcome);
        *known = outcome.max(*known);
        Ok(rewritten)
    }
}

fn rewrite_marker(
    marker: &Batch,
    batches: Batches,
    rules: &Rules<'_>,
) -> Result<Rewritten, BatchError> {
    let (header, end) = (&marker.header, marker.header.next_offset());
    let none = Tombstones::default();
    let waiting = |ms| Tombstones { delete_horizon: Some(ms), marker_horizon: Some(ms), ..none };
    let same = |tombstones| Rewritten { bytes: marker.bytes().clone(), changed: false, tombstones };
    if batches == Batches::Kept || rules.last_batches.contains(header) {
        return Ok(same(none));
    }
    let Some(horizon) = header.delete_horizon() else {
        let horizon = rules.now_ms.saturating_add(rules.delete_retention_ms);
        let Some(bytes) = rewrite::with_delete_horizon(marker, horizon, rules.now_ms)? else {
            return Ok(same(none));
        };
        return Ok(Rewritten { bytes, changed: true, tombstones: waiting(horizon) });
    };
    // A follower may get a marker that has its horizon while it still has the records.
    if horizon > rules.now_ms || batches == Batches::Going || end > rules.cleaned_end {
        return Ok(same(waiting(horizon)));
    }
    if end > rules.removals_max {
        return Ok(same(Tombstones { held_end: Some(end), ..none }));
    }
    let age = header.max_timestamp.min(rules.now_ms);
    let bytes =
        rewrite::empty(header.base_offset, header.leader_epoch, header.last_offset_delta, age);
    Ok(Rewritten { bytes, changed: true, tombstones: Tombstones { dropped_end: end, ..none } })
}
