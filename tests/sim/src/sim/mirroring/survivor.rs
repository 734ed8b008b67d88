//! An idempotent producer that keeps running when its address moves to the promoted cluster.

use bytes::Bytes;
use tidemark_protocol::{
    batch::{BatchBuilder, Compression, Record},
    messages::{InitProducerIdRequest, ProducerIdentity},
};

use super::{
    calls::{Called, NamedPartition, TIMEOUT_MS, init},
    pair::{Pair, Side},
    workload::PLAIN,
};
use crate::{
    oracle::require,
    sim::{heal::RunError, world::EPOCH_MS},
};

const PARTITION: NamedPartition<'static> = (PLAIN, 1);
/// The prefix of its values. The sequence number follows.
const PREFIX: &str = "survivor ";

pub(super) struct Survivor {
    producer: ProducerIdentity,
    /// The sequence number of the batch that it is retrying until it is acknowledged.
    sequence: i32,
}

pub(super) fn is_of_survivor(record: &Record) -> bool {
    record.value.as_ref().is_some_and(|value| value.starts_with(PREFIX.as_bytes()))
}

fn value(sequence: i32) -> Bytes {
    format!("{PREFIX}{sequence}").into()
}

impl Survivor {
    pub(super) fn start(pair: &mut Pair) -> Result<Self, RunError> {
        let producer = pair.retry(("L11", "a producer id"), |pair| init(pair, None))?;
        Ok(Self { producer, sequence: 0 })
    }

    /// Makes one attempt to send. It ignores some acknowledgements, and so repeats batches that are
    /// already stored.
    pub(super) fn work(&mut self, pair: &mut Pair) -> Result<(), RunError> {
        let is_acknowledged = self.send(pair, Side::East)?.is_ok() && pair.core.chance(600);
        self.sequence += i32::from(is_acknowledged);
        Ok(())
    }

    fn send(&self, pair: &mut Pair, side: Side) -> Called<u64> {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.set_producer(self.producer.producer_id, self.producer.epoch, self.sequence);
        let now_ms = (EPOCH_MS + pair.core.now_ms()).cast_signed();
        builder.push(now_ms, None, Some(&value(self.sequence)), &[]);
        pair.produce(side, PARTITION, &builder.build().expect("a small record is a batch"), None)
    }

    /// Continues in the promoted cluster, which must store each acknowledged record once.
    pub(super) fn fail_over(&mut self, pair: &mut Pair) -> Result<(), RunError> {
        let first = self.sequence;
        for _ in 0..3 {
            pair.retry(("M11", "a surviving producer"), |pair| self.send(pair, Side::West))?;
            self.sequence += 1;
        }
        let records = pair.retry(("M5", "reading"), |pair| pair.read_all(Side::West, PARTITION))?;
        for sequence in first..self.sequence {
            let count = records.iter().filter(|it| it.value == Some(value(sequence))).count();
            require(count == 1, "M11", || {
                format!("the surviving producer's record {sequence} is stored {count} times")
            })
            .map_err(RunError::Safety)?;
        }
        // Each broker has its own block of ids.
        for node in Side::West.nodes() {
            let request = InitProducerIdRequest { timeout_ms: TIMEOUT_MS, transaction: None };
            let new = pair.call(node, &request, &[])?.map(|it| it.producer.producer_id);
            require(new != Ok(self.producer.producer_id), "M11", || {
                format!("both clusters have assigned the producer id {new:?}")
            })?;
        }
        pair.core.figures.happened("producers that survived a promotion");
        Ok(())
    }
}
