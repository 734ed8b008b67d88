//! Keeps the producers whose batches have left the disk. The retry of an offloaded batch
//! would otherwise be stored twice, and that of a deleted one would bring its records back.
//!
//! Before its log start rises, a replica stores a *partial summary* with the producers below the new
//! start. A follower that has to start over gets them from the leader. A partial summary has no
//! transactions but those that are open across the start, so the whole local log is replayed after it.
//! An offloading replica stores one even if it has no producers, so that a missing summary is noticed.

use bytes::Bytes;
use tidemark_coordinator::ProducerStates;
use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchBuilder, BatchHeader, Compression},
    limits::BATCH_BYTES_MAX,
};
use tidemark_runtime::disk::Log;
use tidemark_storage::{DiskError, Summary};

use super::Producers;

/// Precedes the snapshot in a partial summary. It differs from every version of a snapshot.
const PARTIAL_VERSION: u8 = 0x81;
/// Leaves room for the headers of a batch and its record.
const SNAPSHOT_BYTES_MAX: usize = BATCH_BYTES_MAX - 1024;

impl Producers {
    /// The state was built without a summary, so it lacks the batches below this offset. 0: it lacks none.
    pub(crate) fn unknown_end(&self) -> Offset {
        self.unknown_end
    }

    /// Whether the batch could repeat one that the state lacks. Only ended transactions are offloaded, and
    /// their retries fail verification.
    pub(crate) fn may_repeat_unknown(&self, header: &BatchHeader) -> bool {
        let is_next = self.states.producer(header.producer_id).is_some() && self.is_next(header);
        header.producer_id >= 0 && !header.is_transactional() && !is_next
    }

    /// Completes the state with the bucket's summary for the log start, if it has one. Blocks on the disk.
    pub fn adopt(&mut self, log: &Log, summary: Option<Summary>) -> Result<(), DiskError> {
        if summary.is_some() {
            self.reload_after(log, summary)?;
        }
        self.unknown_end = 0;
        Ok(())
    }

    /// Stores the producers below `start`, unless the summary on disk has them. Blocks on the disk.
    pub(crate) fn store_below(&mut self, log: &Log, start: Offset) -> Result<(), DiskError> {
        if (self.states.is_empty() && log.offloaded().is_empty())
            || !(log.log_start_offset().max(1)..=log.log_end_offset()).contains(&start)
            || log.stored_summary_end().is_some_and(|end| end >= start)
        {
            return Ok(());
        }
        // It replaces the complete summary, so the next checkpoint has to store one again.
        self.stored_end = 0;
        log.summary_job(partial_summary(self.below(start), start)).run()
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
        self.stored_end = 0;
        log.replace_summary(partial_summary(self.below(start), start))
    }

    /// The last offset of the oldest batch whose retry would be recognized.
    #[cfg(feature = "simulation")]
    pub fn oldest_batch(&self, producer_id: i64) -> Option<Offset> {
        Some(self.states.producer(producer_id)?.batches.front()?.last_offset)
    }

    fn below(&self, start: Offset) -> ProducerStates {
        // The marker of a transaction that seems open may be in a gap.
        if self.gaps().is_empty() {
            self.states.below(start)
        } else {
            self.states.idempotent_below(start)
        }
    }

    /// The producers below `start`, for a follower or the bucket: a batch whose only record is their
    /// snapshot.
    pub(crate) fn batch_below(&self, start: Offset) -> Bytes {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(0, None, Some(&snapshot(self.below(start))), &[]);
        builder.build().expect("a snapshot fits into a batch")
    }
}

/// The summary for a log that starts over at `start`, from the leader's [`Producers::batch_below`].
pub fn summary_from_leader(batches: &[Batch], start: Offset) -> Result<Option<Summary>, String> {
    let Some(batch) = batches.first() else { return Ok(None) };
    Ok(Some(partial_summary(states_in(batch)?.below(start), start)))
}

/// Whether a [`Producers::batch_below`] has any.
pub fn has_producers(mut batch: Bytes) -> bool {
    let batch = Batch::parse(&mut batch).expect("it was just built");
    !states_in(&batch).expect("it was just built").is_empty()
}

fn states_in(batch: &Batch) -> Result<ProducerStates, String> {
    let record = batch.iter_records().ok().and_then(|mut records| records.next()?.ok());
    let snapshot = record.and_then(|it| it.value).ok_or("the producer snapshot is missing")?;
    ProducerStates::from_snapshot(&snapshot).map_err(|error| error.to_string())
}

/// The snapshot in a summary's content, if the summary is partial.
pub(super) fn partial_snapshot(content: &[u8]) -> Option<&[u8]> {
    content.strip_prefix(&[PARTIAL_VERSION])
}

fn partial_summary(below: ProducerStates, start: Offset) -> Summary {
    Summary { end_offset: start, content: [&[PARTIAL_VERSION], &*snapshot(below)].concat() }
}

fn snapshot(below: ProducerStates) -> Vec<u8> {
    let snapshot = below.into_snapshot_within(SNAPSHOT_BYTES_MAX);
    snapshot.unwrap_or_else(|| ProducerStates::new().to_snapshot())
}

#[cfg(test)]
mod tests {
    use tidemark_coordinator::producer_state::Content;
    use tidemark_protocol::batch::with_producer;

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
        assert_eq!(partial_summary(states.below(2), 2).content, fixture);
        assert!(ProducerStates::from_snapshot(fixture).is_err(), "it is no complete snapshot");
    }

    #[test]
    fn the_buckets_fixture_has_the_same_producers() {
        let mut fixture =
            Bytes::from_static(include_bytes!("../../../../tests/data/producers-1.batch"));
        let summary = summary_from_leader(&[Batch::parse(&mut fixture).unwrap()], 2).unwrap();
        let expected = include_bytes!("../../../../tests/data/partial-producers.summary");
        assert_eq!(summary.unwrap().content, expected);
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
