//! Ends the transactions that are open where a restored partition ends.
//!
//! Invariant: a restored log has a marker for each of its transactions, and [`crate::Entry::aborted`] agrees with
//! it. Otherwise the producer's next marker would decide those records on a mirror.

use std::collections::BTreeMap;

use tidemark_protocol::{
    Offset, TimestampMs, TopicPartition,
    batch::{Batch, BatchError, BatchHeader, stamp},
    messages::{AbortedRecords, CutPosition, ProducerIdentity},
};

use super::Plan;
use crate::{Bucket, BucketError, Entry, Mark, ObjectBuilder, consistent::ConsistentCut};

/// Without a consistent cut to begin at, open transactions are looked for among the records that
/// were committed within this time before the restored end.
const SEARCHED_MS: i64 = 60 * 60 * 1_000;

/// A transaction without a marker before the end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Open {
    pub(super) producer: ProducerIdentity,
    pub(super) first_offset: Offset,
    pub(super) is_commit: bool,
}

/// The markers that have to follow a plan's state.
#[derive(Debug, Default)]
pub(super) struct Ending {
    open: Vec<Open>,
    /// The offset of the first marker.
    base: Offset,
    at_ms: TimestampMs,
}

impl Plan {
    /// Finds the open transactions of a plan that is not a consistent cut's. Each gets the outcome that it had in
    /// the source, which is known because only decided records are uploaded. No object has to be downloaded up to
    /// the partition's position in an earlier cut.
    pub async fn find_open_transactions(
        &mut self,
        bucket: &Bucket,
        dir: &str,
        earlier: Option<(&ConsistentCut, TopicPartition)>,
    ) -> Result<(), BucketError> {
        let state = &self.state;
        let known = earlier.and_then(|(cut, id)| cut.position(id));
        let Some(last) = state.entries.last() else { return Ok(()) };
        let at_ms = committed_ms(last);
        let is_prefix = |position: &&CutPosition| {
            position.end <= state.end
                && (self.replaced_number + 1..=state.number).contains(&position.manifest)
        };
        // Below the log start, a transaction may have lost all its records.
        let is_retained =
            |position: &&CutPosition| position.open.iter().all(|(_, first)| *first >= state.start);
        let known = known.filter(is_prefix).filter(is_retained);
        let mut open: BTreeMap<_, _> = known
            .iter()
            .flat_map(|position| &position.open)
            .map(|open| (open.0.producer_id, *open))
            .collect();
        let recent = state.spans().find(|it| committed_ms(it) >= at_ms.saturating_sub(SEARCHED_MS));
        let mut from = known.map_or(recent.unwrap_or(last).base, |it| it.end).max(state.start);
        // Releases that took no cuts did not note which objects have transactions.
        let may_have_any = |entry: &Entry| entry.is_transactional || earlier.is_none();
        while from < state.end {
            let entries = bucket.entries_from(state, from).await?;
            for entry in entries.iter().filter(|entry| may_have_any(entry)) {
                let batches =
                    bucket.object(dir, entry).await?.batches(from.max(entry.base), entry.end);
                for header in batches.map(|it| it.header).filter(BatchHeader::is_transactional) {
                    let producer_id = header.producer_id;
                    let epoch = header.producer_epoch;
                    if header.is_control() {
                        open.remove(&producer_id);
                    } else {
                        let first = (ProducerIdentity { producer_id, epoch }, header.base_offset);
                        open.entry(producer_id).or_insert(first);
                    }
                }
            }
            from = entries.last().map_or(state.end, |last| last.end);
        }
        let mut decided = Vec::new();
        for (producer, seen) in open.into_values() {
            self.read_pages_from(bucket, seen).await?;
            let mut aborted = self.state.entries.iter().flat_map(|entry| &entry.aborted);
            let aborted = aborted.find(|transaction| {
                transaction.producer_id == producer.producer_id
                    && (transaction.first_offset..transaction.last_offset).contains(&seen)
            });
            let first_offset = aborted.map_or(seen, |it| it.first_offset);
            decided.push(Open { producer, first_offset, is_commit: aborted.is_none() });
        }
        self.plan_ending(bucket, decided, at_ms).await
    }

    /// Notes the markers for the state's end, and makes the entries agree with them.
    pub(super) async fn plan_ending(
        &mut self,
        bucket: &Bucket,
        open: Vec<Open>,
        at_ms: TimestampMs,
    ) -> Result<(), BucketError> {
        let base = self.state.end;
        if let Some(last) = self.state.entries.last_mut() {
            last.aborted.retain(|it| it.first_offset < base);
        }
        for (&Open { producer, first_offset, is_commit }, last_offset) in open.iter().zip(base..) {
            if is_commit {
                continue;
            }
            self.read_pages_from(bucket, first_offset).await?;
            let producer_id = producer.producer_id;
            for Entry { aborted, .. } in
                self.state.entries.iter_mut().filter(|it| it.end > first_offset)
            {
                aborted.retain(|it| it.producer_id != producer_id || it.last_offset < first_offset);
                aborted.push(AbortedRecords { producer_id, first_offset, last_offset });
                aborted.sort_by_key(|it| it.last_offset);
            }
        }
        self.ending = Ending { open, base, at_ms };
        Ok(())
    }

    /// Replaces the manifest pages from this offset on by their entries.
    async fn read_pages_from(
        &mut self,
        bucket: &Bucket,
        offset: Offset,
    ) -> Result<(), BucketError> {
        let state = &mut self.state;
        while let Some(page) = state.chapters.last().filter(|page| page.end > offset) {
            state.entries.splice(..0, bucket.chapter(page).await?);
            state.chapters.pop();
        }
        Ok(())
    }

    /// Adds the markers, unless damage has changed the end. `marker` builds one for a producer, an outcome and a time.
    pub fn end_transactions(
        &mut self,
        marker: impl Fn(ProducerIdentity, bool, TimestampMs) -> Batch,
    ) {
        let Ending { ref open, base, at_ms } = self.ending;
        let is_due = self.state.end == base && !open.is_empty();
        let Some(last) = self.state.entries.last().filter(|_| is_due) else { return };
        let mut content = Vec::new();
        for (open, offset) in open.iter().zip(base..) {
            let at = content.len();
            content.extend_from_slice(marker(open.producer, open.is_commit, at_ms).bytes());
            stamp(&mut content[at..], offset, 0);
        }
        let aborted = last.aborted.iter().filter(|it| it.last_offset >= base);
        let copy = |to: &mut [u8]| {
            to.copy_from_slice(&content);
            Ok::<_, BatchError>(())
        };
        let mut object = ObjectBuilder::new(base, content.len());
        let added = object.extend(0, content.len(), copy, &aborted.copied().collect::<Vec<_>>());
        added.expect("the markers are valid batches in order");
        let (mut entry, content) = object.finish(0, at_ms);
        entry.marks = vec![Mark::new(at_ms, at_ms, entry.end)];
        self.markers = Some((entry, content));
    }

    /// The end offset of the restored partition.
    pub fn end(&self) -> Offset {
        self.markers.as_ref().map_or(self.state.end, |(entry, _)| entry.end)
    }
}

/// A time by which the records of an entry or a page were committed.
fn committed_ms(entry: &Entry) -> TimestampMs {
    entry.marks.last().map_or(entry.copied_ms, |mark| mark.until_ms)
}
