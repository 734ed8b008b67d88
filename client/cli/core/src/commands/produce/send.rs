//! Sends the records of a source, and collects their outcomes.

use std::{
    collections::{BTreeMap, VecDeque},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Instant,
};

use tidemark_client::{Delivered, Delivery, Durability, ProduceError, Producer};
use tidemark_protocol::PartitionIndex;

use super::{
    PartitionSummary, RecordTemplate, Summary, obstacle,
    source::{Checks, Pass, Source},
};
use crate::{
    exit::{CliError, Exit},
    format::{input::InputOptions, output, progress::Progress},
    stop::Stop,
};

/// Most deliveries waited for at once; beyond this, sending waits for the oldest one.
const DELIVERIES_MAX: usize = 1 << 20;

/// The outcomes so far.
#[derive(Debug)]
pub(super) struct Tally {
    started: Instant,
    records: u64,
    bytes: u64,
    failed: u64,
    partitions: BTreeMap<PartitionIndex, PartitionSummary>,
    /// The first failure.
    pub(super) error: Option<CliError>,
}

struct Sender<'a> {
    producer: Arc<Producer>,
    template: RecordTemplate,
    /// In the order of sending, with the bytes of key and value.
    outstanding: VecDeque<(Delivery, u64)>,
    tally: &'a mut Tally,
}

/// Sends all records and waits for their outcomes. Returns the exit code if a signal interrupted
/// it. With `quiet`, remarks about the input are not printed.
pub(super) async fn send_all(
    producer: Producer,
    source: Source,
    options: InputOptions,
    checks: Checks,
    quiet: bool,
    tally: &mut Tally,
) -> Result<Option<Exit>, CliError> {
    let producer = Arc::new(producer);
    tokio::select! {
        stopped = send(producer.clone(), source, options, checks, quiet, tally) => stopped,
        never = obstacle::report(&producer) => match never {},
    }
}

async fn send(
    producer: Arc<Producer>,
    source: Source,
    options: InputOptions,
    checks: Checks,
    quiet: bool,
    tally: &mut Tally,
) -> Result<Option<Exit>, CliError> {
    // A bar would stand between the lines that a person types.
    let mut progress = if source.reads_terminal() {
        Progress::hidden()
    } else {
        Progress::new(source.total_bytes)
    };
    let template = checks.rules.template().clone();
    let mut chunks = source.start(options, checks, Pass::Send);
    let mut sender = Sender { producer, template, outstanding: VecDeque::new(), tally };
    let mut stop = Stop::new()?;
    let (mut stopped, mut bad_input) = (None, None);
    let mut read_bytes = 0;
    while sender.tally.error.is_none() {
        let chunk = tokio::select! {
            chunk = chunks.recv() => chunk,
            // Notice failures even while there is no input.
            () = sender.next_outcome(), if !sender.outstanding.is_empty() => continue,
            exit = stop.next() => {
                stopped = Some(exit);
                break;
            }
        };
        match chunk {
            Some(Ok(chunk)) => {
                read_bytes += chunk.bytes;
                for remark in chunk.remarks.iter().filter(|_| !quiet) {
                    output::note(format_args!("note: {remark}"));
                }
                tokio::select! {
                    sent = sender.send(chunk.records) => {
                        sent.unwrap_or_else(|error| sender.tally.fail(error));
                    }
                    exit = stop.next() => {
                        stopped = Some(exit);
                        break;
                    }
                }
            }
            Some(Err(error)) => {
                bad_input = Some(error);
                break;
            }
            None => break,
        }
        sender.take_outcomes();
        progress.update(read_bytes, sender.tally.records, sender.tally.bytes);
    }
    // A second signal also ends the wait for outcomes.
    tokio::select! {
        () = sender.finish() => {}
        exit = stop.next() => return Ok(Some(exit)),
    }
    // Its hint skips the records in front of it, which is right only if all of them are stored.
    tally.error = tally.error.take().or(bad_input);
    Ok(stopped)
}

impl Sender<'_> {
    async fn send(
        &mut self,
        records: Vec<crate::format::input::InputRecord>,
    ) -> Result<(), ProduceError> {
        for input in records {
            let record = self.template.record(input);
            let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
            let bytes = (length(&record.key) + length(&record.value)) as u64;
            let delivery = match self.producer.try_send(record) {
                Ok(delivery) => delivery,
                Err(refused) if matches!(refused.error, ProduceError::WouldBlock) => {
                    self.producer.send(*refused.record).await?
                }
                Err(refused) => return Err(refused.error),
            };
            self.outstanding.push_back((delivery, bytes));
            if self.outstanding.len() >= DELIVERIES_MAX {
                self.next_outcome().await;
            }
        }
        Ok(())
    }

    /// Waits for the oldest outcome. Dropping the future loses nothing.
    async fn next_outcome(&mut self) {
        if let Some((delivery, bytes)) = self.outstanding.front_mut() {
            self.tally.record(delivery.await, *bytes);
            self.outstanding.pop_front();
        }
    }

    /// Collects the outcomes that are known already, without waiting.
    fn take_outcomes(&mut self) {
        let mut context = Context::from_waker(Waker::noop());
        while let Some((delivery, bytes)) = self.outstanding.front_mut() {
            let Poll::Ready(outcome) = Pin::new(delivery).poll(&mut context) else { break };
            self.tally.record(outcome, *bytes);
            self.outstanding.pop_front();
        }
    }

    async fn finish(&mut self) {
        // The flush sends lingering batches; failures are in the outcomes, too.
        drop(self.producer.flush().await);
        while !self.outstanding.is_empty() {
            self.next_outcome().await;
        }
    }
}

impl Tally {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            records: 0,
            bytes: 0,
            failed: 0,
            partitions: BTreeMap::new(),
            error: None,
        }
    }

    fn fail(&mut self, error: ProduceError) {
        self.failed += 1;
        if self.error.is_none() {
            self.error = Some(error.into());
        }
    }

    fn record(&mut self, outcome: Result<Delivered, ProduceError>, bytes: u64) {
        let delivered = match outcome {
            Ok(delivered) => delivered,
            Err(error) => return self.fail(error),
        };
        self.records += 1;
        self.bytes += bytes;
        let Delivered { partition, offset, timestamp_ms, receipt } = delivered;
        let durability = receipt.map(|receipt| durability_name(receipt.durability));
        let partition = self.partitions.entry(partition).or_insert(PartitionSummary {
            partition,
            records: 0,
            first_offset: offset,
            last_offset: offset,
            max_timestamp_ms: timestamp_ms,
            durability,
        });
        partition.records += 1;
        partition.first_offset = partition.first_offset.min(offset);
        partition.last_offset = partition.last_offset.max(offset);
        partition.max_timestamp_ms = partition.max_timestamp_ms.max(timestamp_ms);
        if durability == Some("memory") {
            partition.durability = durability;
        }
    }

    pub(super) fn summary(&mut self, topic: &str) -> Summary {
        Summary {
            topic: topic.to_owned(),
            records: self.records,
            bytes: self.bytes,
            failed_records: self.failed,
            elapsed_seconds: self.started.elapsed().as_secs_f64(),
            partitions: std::mem::take(&mut self.partitions).into_values().collect(),
        }
    }
}

fn durability_name(durability: Durability) -> &'static str {
    match durability {
        Durability::Disk => "disk",
        Durability::Memory | Durability::Topic => "memory",
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tidemark_protocol::messages::ProduceReceipt;

    use super::*;
    use crate::exit::Exit;

    fn delivered(partition: PartitionIndex, offset: u64, durability: Durability) -> Delivered {
        let receipt = ProduceReceipt {
            base_offset: offset,
            record_count: 1,
            leader_epoch: 0,
            durability,
            replicas_memory: 1,
            replicas_durable: 1,
            log_start_offset: 0,
        };
        Delivered {
            partition,
            offset: Some(offset),
            timestamp_ms: 5,
            receipt: Some(Arc::new(receipt)),
        }
    }

    #[test]
    fn outcomes_add_up_by_partition_and_the_weakest_durability_counts() {
        let mut tally = Tally::new();
        tally.record(Ok(delivered(1, 10, Durability::Disk)), 3);
        tally.record(Ok(delivered(1, 11, Durability::Memory)), 4);
        tally.record(Ok(delivered(0, 7, Durability::Disk)), 5);
        let summary = tally.summary("t");
        assert_eq!((summary.records, summary.bytes, summary.failed_records), (3, 12, 0));
        let [zero, one] = &summary.partitions[..] else { panic!("two partitions") };
        assert_eq!((zero.first_offset, zero.durability), (Some(7), Some("disk")));
        assert_eq!((one.first_offset, one.last_offset), (Some(10), Some(11)));
        assert_eq!(one.durability, Some("memory"));
    }

    #[test]
    fn the_first_failure_is_the_one_reported() {
        let mut tally = Tally::new();
        let unknown = ProduceError::UnknownTopic { topic: "t".into() };
        tally.record(Err(unknown), 1);
        tally.record(Err(ProduceError::Closed), 1);
        assert_eq!(tally.failed, 2);
        assert_eq!(tally.error.map(|error| error.exit), Some(Exit::NotFound));
    }
}
