//! A received batch, and which of its records are locked.

use std::{sync::Arc, time::Duration};

use tidemark_protocol::{
    Offset, PartitionIndex,
    batch::Batch,
    messages::{AcquiredRange, QueuePolicy},
};
use tokio::time::Instant;

use super::{QueueReceipt, QueueRecord};
use crate::{error::ConsumeError, record::ConsumedRecord};

/// A batch with locked records, not yet decompressed. Made by [`super::Queue::receive_batches`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct QueueBatch {
    pub topic: Arc<str>,
    pub partition: PartitionIndex,
    /// Its CRC is verified. Skip the records that have no [lock](Self::lock): others process them.
    pub batch: Batch,
    /// Unless a record is acknowledged or renewed within this time, it is delivered again.
    pub lock_duration: Duration,
    /// The locked offsets in this batch, in ascending order.
    pub(super) ranges: Vec<AcquiredRange>,
    /// A record's receipt is this one with the record's offset.
    pub(super) receipt: QueueReceipt,
    pub(super) terms: Terms,
}

/// What a worker needs to know about a delivery, besides its records.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// When the request was sent. The locks began later.
    pub(super) asked_at: Instant,
    /// Until then, a worker that has lost its lock may still be processing the records.
    pub(super) handover_ends_at: Instant,
    /// The leader's position in the metadata log.
    pub(super) metadata_index: u64,
    pub(super) policy: Option<QueuePolicy>,
}

impl QueueBatch {
    /// The receipt and the delivery count of a record, if it is locked for the receiver.
    pub fn lock(&self, offset: Offset) -> Option<(QueueReceipt, u16)> {
        let range = self.ranges.get(self.ranges.partition_point(|range| range.end <= offset))?;
        let receipt = QueueReceipt { offset, ..self.receipt };
        (range.start <= offset).then_some((receipt, range.delivery_count))
    }

    /// The receipts of all locked records, in the order of their offsets.
    pub fn receipts(&self) -> impl Iterator<Item = QueueReceipt> {
        let offsets = self.ranges.iter().flat_map(AcquiredRange::offsets);
        offsets.map(|offset| QueueReceipt { offset, ..self.receipt })
    }

    /// Appends the locked records.
    pub(super) fn unpack(&self, records: &mut Vec<QueueRecord>) -> Result<(), ConsumeError> {
        let Self { ref topic, partition, ref batch, lock_duration, terms, .. } = *self;
        let corrupt =
            |error| ConsumeError::undecodable(topic, partition, batch.header.base_offset, &error);
        for record in batch.iter_records().map_err(corrupt)? {
            let record = record.map_err(corrupt)?;
            if let Some((receipt, delivery_count)) = self.lock(record.offset) {
                let epoch = batch.header.leader_epoch;
                let record = ConsumedRecord::new(Arc::clone(topic), partition, epoch, record);
                records.push(QueueRecord { record, delivery_count, lock_duration, receipt, terms });
            }
        }
        Ok(())
    }
}

/// The parts of ascending ranges that are in a batch.
pub(super) fn ranges_in(batch: &Batch, ranges: &[AcquiredRange]) -> Vec<AcquiredRange> {
    let (start, end) = (batch.header.base_offset, batch.header.next_offset());
    let from_first = &ranges[ranges.partition_point(|range| range.end <= start)..];
    let cut = |it: &AcquiredRange| {
        AcquiredRange::new(it.start.max(start)..it.end.min(end), it.delivery_count)
    };
    from_first.iter().take_while(|range| range.start < end).map(cut).collect()
}
