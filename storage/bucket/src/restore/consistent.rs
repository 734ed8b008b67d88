//! Gives a partition the state that it had at a consistent cut, and ends the transactions that were open
//! then, as their coordinators would after a crash.

use tidemark_protocol::messages::CutPosition;

use super::{Plan, transactions::Open};
use crate::{Bucket, BucketError, Moment, consistent::ConsistentCut, layout};

impl Plan {
    /// Rewinds the plan to the partition's position in a cut. Call it while the plan's state is
    /// still the newest manifest.
    pub(super) async fn rewind(
        &mut self,
        bucket: &Bucket,
        dir: &str,
        cut: &ConsistentCut,
        position: &CutPosition,
    ) -> Result<(), BucketError> {
        let CutPosition { start, end, manifest, .. } = *position;
        self.is_at_cut = true;
        self.left_out = self.state.end.saturating_sub(end.max(self.state.start));
        self.left_out_until_ms = self.state.newest_mark_ms().filter(|_| self.left_out > 0);
        if start == end {
            self.state.start_over(end, Moment::default());
            return Ok(());
        }
        // Release 0.5.0 drops `forgotten`, and keeps only `history_ms`.
        let is_forgotten = manifest <= self.state.forgotten || cut.at_ms < self.state.history_ms;
        self.history_ms = is_forgotten.then_some(self.state.history_ms);
        // Manifests only add records to the one before, except for those that supersede it.
        if let Some(replaced) = self.state.superseded.iter().find(|it| it.number >= manifest) {
            self.state = bucket.manifest_numbered(dir, replaced.number).await?;
        }
        let state = &mut self.state;
        // Once that manifest has expired, a shorter one is no damage: copying may have been turned off since.
        let has_expired = is_forgotten && state.number > 0;
        if state.number < manifest || state.end < end && !has_expired {
            let name = layout::numbered(&layout::manifests(dir), manifest);
            self.damage.get_or_insert(BucketError::missing(&name));
        }
        let first = state.first_offset();
        if first > start {
            self.history_ms.get_or_insert(cut.at_ms);
        }
        if first.max(start) >= end.min(state.end) {
            state.start_over(end, Moment::default());
            return Ok(());
        }
        state.start = first.max(start);
        state.truncate(bucket, end).await?;
        // The bucket has the outcomes that the undecided transactions got after the cut, but those
        // do not count.
        let open = position.open.iter().map(|&(producer, first_offset)| Open {
            producer,
            first_offset,
            is_commit: cut.committing.contains(&producer.producer_id),
        });
        let reached = self.state.end;
        let open = open.filter(|it| it.first_offset < reached).collect();
        self.plan_ending(bucket, open, cut.at_ms).await
    }
}
