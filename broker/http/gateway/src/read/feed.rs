//! Turns polled batches into records, within the memory budget, and keeps the cursor after the last one.

use std::{collections::VecDeque, sync::Arc};

use tidemark_client::ConsumedBatch;
use tidemark_formats::schemas::{Decoded, Decoder};
use tidemark_protocol::{
    ErrorCode, Offset, PartitionIndex,
    batch::{BatchError, Record},
};

use super::unpack::{Unpacked, detach};
use crate::{
    ApiError, Call,
    cursor::{Cursor, PartitionKey},
};

/// The fields of a record besides its topic, key, value and headers, in either encoding.
const RECORD_BYTES: usize = 64;

/// A record for the caller.
#[derive(Debug)]
pub(crate) struct Delivered {
    pub(crate) topic: Arc<str>,
    pub(crate) partition: PartitionIndex,
    pub(crate) record: Record,
    /// Its key and its value.
    pub(crate) decoded: [Decoded; 2],
}

/// How much more may be taken.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) records: usize,
    pub(super) bytes: usize,
}

impl Limits {
    pub(super) fn is_reached(self) -> bool {
        self.records == 0 || self.bytes == 0
    }
}

pub(super) struct Feed {
    call: Call,
    pub(super) cursor: Cursor,
    decoder: Option<Decoder>,
    batches: VecDeque<ConsumedBatch>,
    /// The unread records of the first batch.
    open: Option<Unpacked>,
}

impl Feed {
    pub(super) fn new(call: Call, cursor: Cursor, decoder: Option<Decoder>) -> Self {
        Self { call, cursor, decoder, batches: VecDeque::new(), open: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(super) fn push(&mut self, batches: Vec<ConsumedBatch>) {
        self.batches.extend(batches.into_iter().filter(|it| !it.batch.header.is_control()));
    }

    /// Drops the unread records of the partitions that `is_kept` refuses.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&PartitionKey) -> bool) {
        let is_kept = |batch: &ConsumedBatch| is_kept(&(Arc::clone(&batch.topic), batch.partition));
        if self.batches.front().is_some_and(|first| !is_kept(first)) {
            self.open = None;
        }
        self.batches.retain(is_kept);
    }

    /// Once all is taken, moves the cursor to the consumer's positions: past markers and aborted records.
    pub(super) fn catch_up(&mut self, position: impl Fn(&str, PartitionIndex) -> Option<Offset>) {
        if self.is_empty() {
            for ((topic, partition), next) in &mut self.cursor.offsets {
                *next = position(topic, *partition).unwrap_or(*next);
            }
        }
    }

    /// Takes records, and subtracts them from the limits. After an error the cursor is of no use.
    pub(super) async fn take(&mut self, limits: &mut Limits) -> Result<Vec<Delivered>, ApiError> {
        let mut taken = Vec::new();
        while let Some(batch) = self.batches.front().filter(|_| !limits.is_reached()) {
            let mut open = match self.open.take() {
                Some(open) => open,
                None => Unpacked::new(&self.call, &batch.batch, |error| corrupt(batch, error))?,
            };
            let (topic, partition) = (&batch.topic, batch.partition);
            let mut next = batch.position;
            while !limits.is_reached() && next < batch.batch.header.next_offset() {
                let Some(record) = open.next() else {
                    // Compaction may have removed the last records of the batch.
                    next = batch.batch.header.next_offset();
                    break;
                };
                let mut record = record.map_err(|error| corrupt(batch, &error))?;
                if record.offset < batch.position {
                    continue;
                }
                if open.is_large() {
                    detach(&mut record);
                }
                let parts = [record.key.as_deref(), record.value.as_deref()];
                let decoded = match &mut self.decoder {
                    Some(decoder) => {
                        Box::pin(decoder.decode(topic, parts, &record.headers)).await?
                    }
                    None => Default::default(),
                };
                next = record.offset + 1;
                let record = Delivered { topic: Arc::clone(topic), partition, record, decoded };
                (limits.records, limits.bytes) =
                    (limits.records - 1, limits.bytes.saturating_sub(record.bytes()));
                taken.push(record);
            }
            self.cursor.offsets.insert((Arc::clone(topic), partition), next);
            if next < batch.batch.header.next_offset() {
                self.open = Some(open);
            } else {
                self.batches.pop_front();
            }
        }
        Ok(taken)
    }
}

impl Delivered {
    /// Its key and its value, as they are sent.
    pub(crate) fn parts(&self) -> [Option<&[u8]>; 2] {
        [
            self.decoded[0].bytes(self.record.key.as_deref()),
            self.decoded[1].bytes(self.record.value.as_deref()),
        ]
    }

    pub(crate) fn bytes(&self) -> usize {
        let headers = self.record.headers.iter();
        let headers = headers
            .map(|it| RECORD_BYTES + it.key.len() + it.value.as_ref().map_or(0, bytes::Bytes::len));
        let parts = self.parts().into_iter().flatten().map(<[u8]>::len);
        RECORD_BYTES + self.topic.len() + headers.chain(parts).sum::<usize>()
    }
}

fn corrupt(batch: &ConsumedBatch, error: &BatchError) -> ApiError {
    let (ConsumedBatch { topic, partition, .. }, header) = (batch, &batch.batch.header);
    let message = format!(
        "{topic}/{partition}: the batch at offset {} is corrupt: {error}; continue from offset {}",
        header.base_offset,
        header.next_offset()
    );
    ApiError::new(ErrorCode::CorruptData, message)
}
