//! The prefetch buffer: payloads in arrival order. A batch is decoded only when the application
//! asks for records.

use std::collections::VecDeque;

use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchError, BatchHeader, Records},
    messages::AbortedRecords,
};

use super::{
    session::Received,
    slots::{Slot, Slots},
    window::WindowShare,
};
use crate::{
    error::ConsumeError,
    record::{ConsumedBatch, ConsumedRecord},
};

/// Batches that the program has not taken yet. The sessions' windows bound it.
#[derive(Debug)]
pub(super) struct ReadAhead {
    chunks: VecDeque<Chunk>,
    open: Option<Open>,
    verify_crc: bool,
}

/// One partition's share of one response.
#[derive(Debug)]
struct Chunk {
    slot: usize,
    version: u64,
    batches: Received,
    _held: WindowShare,
}

/// A batch whose records are being returned.
#[derive(Debug)]
struct Open {
    slot: usize,
    version: u64,
    batch: Batch,
    records: Records,
    high_watermark: Offset,
}

impl ReadAhead {
    pub(super) fn new(verify_crc: bool) -> Self {
        Self { chunks: VecDeque::new(), open: None, verify_crc }
    }

    pub(super) fn push(&mut self, slot: usize, version: u64, batches: Received, held: WindowShare) {
        if !batches.payload.is_empty() {
            self.chunks.push_back(Chunk { slot, version, batches, _held: held });
        }
    }

    pub(super) fn clear(&mut self) {
        self.chunks.clear();
        self.open = None;
    }

    /// The next record in order of arrival. Moves the partition's position past it. If the batch is
    /// damaged, reading stops at the position.
    pub(super) fn record(
        &mut self,
        slots: &mut Slots,
    ) -> Option<Result<ConsumedRecord, ConsumeError>> {
        loop {
            if self.open.is_none() {
                match self.open_next(slots)? {
                    Ok(()) => {}
                    Err(error) => return Some(Err(error)),
                }
            }
            let open = self.open.as_mut()?;
            let slot = slots.get_mut(open.slot);
            if slot.version != open.version {
                self.open = None;
                continue;
            }
            match open.records.next() {
                Some(Ok(record)) if record.offset < slot.position => {}
                Some(Ok(record)) => {
                    slot.position = record.offset + 1;
                    let epoch = open.batch.header.leader_epoch;
                    let (topic, partition) = (slot.topic.clone(), slot.partition);
                    return Some(Ok(ConsumedRecord::new(topic, partition, epoch, record)));
                }
                Some(Err(error)) => {
                    self.open = None;
                    return Some(Err(damaged(slot, &error)));
                }
                None => {
                    // Compaction may have removed the last records of the batch.
                    slot.position = slot.position.max(open.batch.header.next_offset());
                    self.open = None;
                }
            }
        }
    }

    /// The next whole batch. Moves the partition's position past it.
    pub(super) fn batch(
        &mut self,
        slots: &mut Slots,
    ) -> Option<Result<ConsumedBatch, ConsumeError>> {
        loop {
            if self.open.is_none() {
                match self.next_batch(slots)? {
                    Ok((at, high_watermark, batch)) => {
                        return Some(Ok(to_consumed(slots.get_mut(at), batch, high_watermark)));
                    }
                    Err(error) => return Some(Err(error)),
                }
            }
            let open = self.open.take()?;
            let slot = slots.get_mut(open.slot);
            if slot.version == open.version && slot.position < open.batch.header.next_offset() {
                return Some(Ok(to_consumed(slot, open.batch, open.high_watermark)));
            }
        }
    }

    fn open_next(&mut self, slots: &mut Slots) -> Option<Result<(), ConsumeError>> {
        let (at, high_watermark, batch) = match self.next_batch(slots)? {
            Ok(next) => next,
            Err(error) => return Some(Err(error)),
        };
        let slot = slots.get_mut(at);
        let opened = match batch.iter_records() {
            Ok(records) => {
                let version = slot.version;
                self.open = Some(Open { slot: at, version, batch, records, high_watermark });
                Ok(())
            }
            Err(error) => Err(damaged(slot, &error)),
        };
        Some(opened)
    }

    /// Takes the next batch that is still needed and reaches past the position.
    fn next_batch(
        &mut self,
        slots: &mut Slots,
    ) -> Option<Result<(usize, Offset, Batch), ConsumeError>> {
        loop {
            let chunk = self.chunks.front_mut()?;
            let slot = slots.get_mut(chunk.slot);
            if slot.version != chunk.version || chunk.batches.payload.is_empty() {
                self.chunks.pop_front();
                continue;
            }
            let parsed = Batch::parse(&mut chunk.batches.payload).and_then(|batch| {
                if self.verify_crc {
                    batch.verify_crc()?;
                }
                Ok(batch)
            });
            let batch = match parsed {
                Ok(batch) => batch,
                Err(error) => return Some(Err(damaged(slot, &error))),
            };
            let next_offset = batch.header.next_offset();
            if next_offset <= slot.position {
                continue;
            }
            if batch.header.is_control() || chunk.batches.is_aborted(&batch.header) {
                slot.position = next_offset;
                continue;
            }
            return Some(Ok((chunk.slot, chunk.batches.high_watermark, batch)));
        }
    }
}

impl Received {
    /// Whether the batch belongs to an aborted transaction. All records of a batch belong to the
    /// same transaction, or to none.
    fn is_aborted(&self, header: &BatchHeader) -> bool {
        let is_its = |one: &AbortedRecords| {
            one.producer_id == header.producer_id
                && (one.first_offset..=one.last_offset).contains(&header.base_offset)
        };
        header.is_transactional() && self.aborted.iter().any(is_its)
    }
}

fn to_consumed(slot: &mut Slot, batch: Batch, high_watermark: Offset) -> ConsumedBatch {
    let position = slot.position;
    slot.position = batch.header.next_offset();
    let (topic, partition) = (slot.topic.clone(), slot.partition);
    ConsumedBatch { topic, partition, batch, position, high_watermark }
}

/// Drops what was read ahead after the damage: it may be incomplete. It is read again if the
/// program continues.
fn damaged(slot: &mut Slot, error: &BatchError) -> ConsumeError {
    slot.detach();
    ConsumeError::undecodable(&slot.topic, slot.partition, slot.position, error)
}
