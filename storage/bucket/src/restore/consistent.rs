//! Gives a partition the state that it had at a consistent cut, and ends the transactions that were open
//! then, as their coordinators would after a crash.

use tidemark_protocol::{
    Offset, TimestampMs,
    batch::{Batch, BatchError, stamp},
    messages::{AbortedRecords, CutPosition, ProducerIdentity},
};

use super::Plan;
use crate::{Bucket, BucketError, Mark, Moment, ObjectBuilder, consistent::ConsistentCut, layout};

impl Plan {
    /// Call it while the state is the newest manifest.
    pub(super) fn note_undone_trims(
        &mut self,
        position: &CutPosition,
        trims: &[(TimestampMs, Offset)],
    ) {
        let state = &self.state;
        let ends = state.starts.iter().skip(1).map(|past| past.start).chain([state.start]);
        let listed = state.starts.iter().zip(ends).filter(|(past, _)| past.is_trim);
        let all = listed.map(|(_, end)| end).chain(trims.iter().map(|(_, end)| *end));
        self.undone_to = all.max().filter(|end| *end > position.start);
    }

    pub(super) async fn rewind(
        &mut self,
        bucket: &Bucket,
        dir: &str,
        cut: &ConsistentCut,
        position: &CutPosition,
    ) -> Result<(), BucketError> {
        let CutPosition { start, end, manifest, .. } = *position;
        self.left_out = self.state.end.saturating_sub(end.max(self.state.start));
        if start == end {
            self.state.start_over(end, Moment::default());
            return Ok(());
        }
        self.history_ms = Some(self.state.history_ms).filter(|history_ms| cut.at_ms < *history_ms);
        // Manifests only add records to the one before, except for those that supersede it.
        if let Some(replaced) = self.state.superseded.iter().find(|it| it.number >= manifest) {
            self.state = bucket.manifest_numbered(dir, replaced.number).await?;
        }
        let state = &mut self.state;
        if state.number < manifest || state.end < end {
            let name = layout::numbered(&layout::manifests(dir), manifest);
            self.damage.get_or_insert(BucketError::missing(&name));
        }
        let first = state.spans().next().map_or(state.end, |first| first.base);
        if first > start {
            self.history_ms.get_or_insert(cut.at_ms);
        }
        if first.max(start) >= end.min(state.end) {
            state.start_over(end, Moment::default());
            return Ok(());
        }
        state.start = first.max(start);
        state.truncate(bucket, end).await?;
        self.abort_undecided(bucket, cut, position).await
    }

    /// The bucket has the outcomes that these transactions got later.
    async fn abort_undecided(
        &mut self,
        bucket: &Bucket,
        cut: &ConsistentCut,
        position: &CutPosition,
    ) -> Result<(), BucketError> {
        let state = &mut self.state;
        for (&(ProducerIdentity { producer_id, .. }, first_offset), last_offset) in
            position.open.iter().zip(position.end..)
        {
            if cut.committing.contains(&producer_id) {
                continue;
            }
            while let Some(page) = state.chapters.pop_if(|page| page.end > first_offset) {
                state.entries.splice(..0, bucket.chapter(&page).await?);
            }
            for entry in state.entries.iter_mut().filter(|entry| entry.end > first_offset) {
                entry
                    .aborted
                    .retain(|it| it.producer_id != producer_id || it.last_offset < first_offset);
                entry.aborted.push(AbortedRecords { producer_id, first_offset, last_offset });
            }
        }
        for entry in &mut state.entries {
            entry.aborted.sort_by_key(|it| it.last_offset);
        }
        Ok(())
    }

    /// Adds a marker for each open transaction, unless damage has changed the end. Without them, a mirror
    /// of the restored partition would never get past those records. `marker` builds one, for a commit or
    /// an abort.
    pub fn end_transactions(
        &mut self,
        cut: &ConsistentCut,
        position: &CutPosition,
        marker: impl Fn(ProducerIdentity, bool) -> Batch,
    ) {
        let is_whole = self.state.end == position.end && !position.open.is_empty();
        let Some(last) = self.state.entries.last().filter(|_| is_whole) else { return };
        let mut content = Vec::new();
        for (&(producer, _), offset) in position.open.iter().zip(position.end..) {
            let at = content.len();
            let is_commit = cut.committing.contains(&producer.producer_id);
            content.extend_from_slice(marker(producer, is_commit).bytes());
            stamp(&mut content[at..], offset, 0);
        }
        let aborted = last.aborted.iter().filter(|it| it.last_offset >= position.end);
        let copy = |to: &mut [u8]| {
            to.copy_from_slice(&content);
            Ok::<_, BatchError>(())
        };
        let mut object = ObjectBuilder::new(position.end, content.len());
        let added = object.extend(0, content.len(), copy, &aborted.copied().collect::<Vec<_>>());
        added.expect("the markers are valid batches in order");
        let (mut entry, content) = object.finish(0, cut.at_ms);
        entry.marks = vec![Mark::new(cut.at_ms, cut.at_ms, entry.end)];
        self.markers = Some((entry, content));
    }

    /// The end offset of the restored partition.
    pub fn end(&self) -> Offset {
        self.markers.as_ref().map_or(self.state.end, |(entry, _)| entry.end)
    }
}
