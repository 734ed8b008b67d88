//! One batch of a producer, from its first record to its outcome.

use std::sync::Arc;

use bytes::Bytes;
use tidemark_protocol::{
    PartitionIndex,
    batch::{Batch, BatchBuilder, BatchError, Record, with_producer},
    messages::{Acks, Durability},
};
use tokio::time::Instant;

use super::{config::ProducerConfig, delivery::Outcome, identity::BatchNumber};
use crate::{error::RequestError, record::ProducerRecord};

/// What all records of a batch, and all batches of a request, have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Guarantee {
    acks: u8,
    durability: u8,
}

impl Guarantee {
    /// The smallest value in order.
    pub(super) const MIN: Self = Self { acks: 0, durability: 0 };

    pub(super) fn of(record: &ProducerRecord, config: &ProducerConfig) -> Self {
        Self {
            acks: record.acks.unwrap_or(config.acks).into(),
            durability: record.durability.unwrap_or(config.durability).into(),
        }
    }

    pub(super) fn acks(self) -> Acks {
        self.acks.try_into().expect("it was made from one")
    }

    pub(super) fn durability(self) -> Durability {
        self.durability.try_into().expect("it was made from one")
    }
}

/// A batch and its state. Owned by the queue or by a request, never by both.
#[derive(Debug)]
pub(super) struct QueuedBatch {
    content: Content,
    pub(super) outcome: Arc<Outcome>,
    pub(super) guarantee: Guarantee,
    pub(super) opened: Instant,
    /// The bytes that the batch takes in the producer's buffer.
    pub(super) charged_bytes: usize,
    pub(super) record_count: u32,
    /// The number that the batch was sent with. The batch keeps it for as long as it may have been
    /// written.
    pub(super) number: Option<BatchNumber>,
    /// Whether an earlier attempt may have written the batch.
    pub(super) maybe_written: bool,
    pub(super) last_error: Option<Arc<RequestError>>,
}

#[derive(Debug)]
enum Content {
    Filling(BatchBuilder),
    Built(Bytes, Option<BatchNumber>),
    /// Building failed, or is under way.
    Spent,
}

impl QueuedBatch {
    pub(super) fn open(
        partition: PartitionIndex,
        guarantee: Guarantee,
        builder: BatchBuilder,
    ) -> Self {
        Self {
            content: Content::Filling(builder),
            outcome: Arc::new(Outcome::new(partition)),
            guarantee,
            opened: Instant::now(),
            charged_bytes: 0,
            record_count: 0,
            number: None,
            maybe_written: false,
            last_error: None,
        }
    }

    /// The encoded batch with this number. It is compressed the first time and kept for retries.
    pub(super) fn bytes(&mut self, number: Option<BatchNumber>) -> Result<Bytes, BatchError> {
        let bytes = match std::mem::replace(&mut self.content, Content::Spent) {
            Content::Filling(mut builder) => {
                if let Some(BatchNumber { producer, sequence }) = number {
                    builder.set_producer(producer.producer_id, producer.epoch, sequence);
                }
                builder.build()?
            }
            Content::Built(bytes, before) if before == number => bytes,
            Content::Built(bytes, _) => {
                let BatchNumber { producer, sequence } = number.expect("it has had one before");
                with_producer(&bytes, producer.producer_id, producer.epoch, sequence)
            }
            Content::Spent => unreachable!("a batch that failed to build is never sent again"),
        };
        self.content = Content::Built(bytes.clone(), number);
        Ok(bytes)
    }

    /// Divides a batch that was certainly not written, so that the broker's next refusal concerns fewer records.
    /// The deliveries of its records follow the halves. `None`: it has one record, or its outcome already.
    pub(super) fn split(&self) -> Option<[Self; 2]> {
        let Content::Built(bytes, _) = &self.content else { return None };
        if self.record_count < 2 || self.maybe_written || self.outcome.is_set() {
            return None;
        }
        let whole = Batch::parse(&mut bytes.clone()).ok()?;
        let records = whole.records().ok()?;
        let compression = whole.header.compression();
        let half = |records: &[Record], charged_bytes| {
            let mut builder = BatchBuilder::new(compression);
            if whole.header.is_transactional() {
                builder.set_transactional();
            }
            let mut half = Self::open(self.outcome.partition, self.guarantee, builder);
            for Record { timestamp_ms, key, value, headers, .. } in records {
                half.builder().push(*timestamp_ms, key.as_deref(), value.as_deref(), headers);
                half.record_count += 1;
            }
            Self { opened: self.opened, charged_bytes, ..half }
        };
        let (first, second) = records.split_at(records.len() / 2);
        let first = half(first, self.charged_bytes / 2);
        let second = half(second, self.charged_bytes - first.charged_bytes);
        self.outcome.split(first.record_count, [first.outcome.clone(), second.outcome.clone()]);
        Some([first, second])
    }

    pub(super) fn builder(&mut self) -> &mut BatchBuilder {
        match &mut self.content {
            Content::Filling(builder) => builder,
            Content::Built(..) | Content::Spent => unreachable!("an open batch is filling"),
        }
    }
}
