//! Keeps the producers whose batches have left the disk. The retry of an offloaded batch
//! would otherwise be stored twice, and that of a deleted one would bring its records back.
//!
//! Before its log start rises, a replica stores a *partial summary* with the producers below the new
//! start. A follower that has to start over gets them from the leader. A partial summary has no
//! transactions but those that are open across the start, so the whole local log is replayed after it.

use bytes::Bytes;
use tidemark_coordinator::ProducerStates;
use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchBuilder, Compression},
    limits::BATCH_BYTES_MAX,
};
use tidemark_storage::{DiskError, Summary};

use super::Producers;
use crate::disk::Log;

/// Precedes the snapshot in a partial summary. It is no version of a snapshot, so earlier releases
/// ignore the summary.
const PARTIAL_VERSION: u8 = 0x81;
/// Leaves room for the headers of a batch and its record.
const SNAPSHOT_BYTES_MAX: usize = BATCH_BYTES_MAX - 1024;

impl Producers {
    /// Stores the producers below `start`, unless the summary on disk has them. Blocks on the disk.
    pub(crate) fn store_below(&mut self, log: &Log, start: Offset) -> Result<(), DiskError> {
        if self.states.is_empty()
            || !(log.log_start_offset().max(1)..=log.log_end_offset()).contains(&start)
            || log.stored_summary_end().is_some_and(|end| end >= start)
        {
            return Ok(());
        }
        let Some(summary) = partial_summary(self.below(start), start) else { return Ok(()) };
        // It replaces the complete summary, so the next checkpoint has to store one again.
        self.stored_end = 0;
        log.summary_job(summary).run()
    }

    /// Stores the producers below the log start, if a truncation at `offset` would invalidate the
    /// summary that has them. Blocks on the disk.
    pub(crate) fn store_before_truncation(
        &mut self,
        log: &Log,
        offset: Offset,
    ) -> Result<(), DiskError> {
        let start = log.log_start_offset();
        if !(1..=offset).contains(&start)
            || log.stored_summary_end().is_none_or(|end| end <= offset)
        {
            return Ok(());
        }
        let Some(summary) = partial_summary(self.below(start), start) else { return Ok(()) };
        self.stored_end = 0;
        log.replace_summary(summary)
    }

    fn below(&self, start: Offset) -> ProducerStates {
        // The marker of a transaction that seems open may be in a gap.
        if self.gaps().is_empty() {
            self.states.below(start)
        } else {
            self.states.idempotent_below(start)
        }
    }

    /// The producers below `start`, for a follower: a batch whose only record is their snapshot.
    /// Empty if there are none.
    pub(crate) fn batch_below(&self, start: Offset) -> Bytes {
        let Some(snapshot) = self.below(start).into_snapshot_within(SNAPSHOT_BYTES_MAX) else {
            return Bytes::new();
        };
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(0, None, Some(&snapshot), &[]);
        builder.build().expect("a snapshot fits into a batch")
    }
}

/// The summary for a log that starts over at `start`, from the leader's [`Producers::batch_below`].
pub(crate) fn summary_from_leader(
    batches: &[Batch],
    start: Offset,
) -> Result<Option<Summary>, String> {
    let Some(batch) = batches.first() else { return Ok(None) };
    let record = batch.iter_records().ok().and_then(|mut records| records.next()?.ok());
    let snapshot = record.and_then(|it| it.value).ok_or("the producer snapshot is missing")?;
    let states = ProducerStates::from_snapshot(&snapshot).map_err(|error| error.to_string())?;
    Ok(partial_summary(states.below(start), start))
}

/// The snapshot in a summary's content, if the summary is partial.
pub(super) fn partial_snapshot(content: &[u8]) -> Option<&[u8]> {
    content.strip_prefix(&[PARTIAL_VERSION])
}

fn partial_summary(below: ProducerStates, start: Offset) -> Option<Summary> {
    let content = [&[PARTIAL_VERSION], &*below.into_snapshot_within(SNAPSHOT_BYTES_MAX)?].concat();
    Some(Summary { end_offset: start, content })
}

#[cfg(test)]
mod tests {
    use tidemark_coordinator::producer_state::Content;
    use tidemark_protocol::batch::{BatchHeader, with_producer};

    use super::*;

    fn snapshot_below(states: &ProducerStates, start: Offset) -> Option<Vec<u8>> {
        states.below(start).into_snapshot_within(SNAPSHOT_BYTES_MAX)
    }

    /// The state after one batch for each producer id and sequence number, from offset 0 on.
    fn after(written: impl IntoIterator<Item = (i64, i32)>) -> ProducerStates {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(1_000, None, Some(b"v"), &[]);
        let batch = with_producer(&builder.build().unwrap(), 0, 0, 0);
        let header = BatchHeader::parse(&batch).unwrap();
        let mut states = ProducerStates::with_producers_max(usize::MAX);
        for (base_offset, (producer_id, base_sequence)) in (0..).zip(written) {
            let header = BatchHeader { base_offset, producer_id, base_sequence, ..header };
            states.replay(&header, Content::Data);
        }
        states
    }

    #[test]
    fn a_partial_summary_has_the_bytes_of_its_fixture() {
        let states = after([(7, 0), (7, 1), (7, 2), (8, 0)]);
        let fixture = include_bytes!("../../../../tests/data/partial-producers.summary");
        assert_eq!(partial_summary(states.below(2), 2).unwrap().content, fixture);
        assert!(ProducerStates::from_snapshot(fixture).is_err(), "it is no complete snapshot");
    }

    #[test]
    fn a_producer_that_has_skipped_sequence_numbers_is_left_out() {
        assert_eq!(snapshot_below(&after([(7, 0), (7, 5)]), 1), None);
    }

    #[test]
    fn only_its_length_limits_a_snapshot() {
        let snapshot = snapshot_below(&after((0..200_001).map(|id| (id, 0))), 200_001).unwrap();
        assert_eq!(ProducerStates::from_snapshot(&snapshot).unwrap().producers().len(), 200_001);

        let snapshot = after((0..100).map(|id| (id, 0))).into_snapshot_within(1_000).unwrap();
        let kept = ProducerStates::from_snapshot(&snapshot).unwrap();
        assert!(
            snapshot.len() <= 1_000 && kept.producer(99).is_some() && kept.producer(0).is_none()
        );
    }
}
