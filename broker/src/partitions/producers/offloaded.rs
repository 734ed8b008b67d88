//! Keeps the idempotent producers whose batches are only in the bucket. Those batches can still be
//! read, so every replica must recognize a retry of one.
//!
//! Before its log start rises, a replica stores a *partial summary* with the producers below the new
//! start. A follower that has to start over gets them from the leader. A partial summary says nothing
//! about transactions, so the whole local log is replayed after it.

use bytes::Bytes;
use tidemark_coordinator::ProducerStates;
use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchBuilder, Compression},
};
use tidemark_storage::{DiskError, Summary};

use super::Producers;
use crate::disk::Log;

/// Precedes the snapshot in a partial summary. It is no version of a snapshot, so earlier releases
/// ignore the summary.
const PARTIAL_VERSION: u8 = 0x81;

impl Producers {
    /// Stores the producers below `start`, unless the summary on disk has them. Blocks on the disk.
    pub(crate) fn store_below(&mut self, log: &Log, start: Offset) -> Result<(), DiskError> {
        let is_stored = log.stored_summary_end().is_some_and(|end| end >= start);
        if is_stored || start <= log.log_start_offset() || start > log.log_end_offset() {
            return Ok(());
        }
        let Some(summary) = partial_summary(&self.states, start) else { return Ok(()) };
        // It replaces the complete summary, so the next checkpoint has to store one again.
        self.stored_end = 0;
        log.summary_job(summary).run()
    }

    /// The producers below `start`, for a follower: a batch whose only record is their snapshot.
    /// Empty if there are none.
    pub(crate) fn batch_below(&self, start: Offset) -> Bytes {
        let earlier = self.states.idempotent_below(start);
        if earlier.is_empty() {
            return Bytes::new();
        }
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(0, None, Some(&earlier.to_snapshot()), &[]);
        builder.build().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot send the producers of offloaded records to a follower");
            Bytes::new()
        })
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
    Ok(partial_summary(&states, start))
}

/// The snapshot in a summary's content, if the summary is partial.
pub(super) fn partial_snapshot(content: &[u8]) -> Option<&[u8]> {
    content.strip_prefix(&[PARTIAL_VERSION])
}

fn partial_summary(states: &ProducerStates, start: Offset) -> Option<Summary> {
    let earlier = states.idempotent_below(start);
    (!earlier.is_empty()).then(|| Summary {
        end_offset: start,
        content: [&[PARTIAL_VERSION], &*earlier.to_snapshot()].concat(),
    })
}

#[cfg(test)]
mod tests {
    use tidemark_coordinator::producer_state::Content;
    use tidemark_protocol::batch::{BatchHeader, with_producer};

    use super::*;

    #[test]
    fn a_partial_summary_has_the_bytes_of_its_fixture() {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(1_000, None, Some(b"v"), &[]);
        let (batch, mut states) = (builder.build().unwrap(), ProducerStates::new());
        for (base_offset, (id, sequence)) in (0..).zip([(7, 0), (7, 1), (7, 2), (8, 0)]) {
            let header = BatchHeader::parse(&with_producer(&batch, id, 0, sequence)).unwrap();
            states.replay(&BatchHeader { base_offset, ..header }, Content::Data);
        }
        let fixture = include_bytes!("../../../../tests/data/partial-producers.summary");
        assert_eq!(partial_summary(&states, 2).unwrap().content, fixture);
        assert!(ProducerStates::from_snapshot(fixture).is_err(), "it is no complete snapshot");
    }
}
