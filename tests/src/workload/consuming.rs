//! The workload's readers: consumers that tail all partitions, one that queries end offsets, and
//! one that performs the final read.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use tidemark_client::{
    Client, ClientConfig, ConsumeError, ConsumedRecord, Consumer, ConsumerConfig, Isolation,
    OffsetSpec, Position, Transport,
};
use tidemark_protocol::{Offset, PartitionIndex};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Phase, RETRY_DELAY, Recorder, Worker, WorkloadConfig};
use crate::history::{Action, Outcome, Poll, ProcessId, Read};

/// How long one poll waits for records.
const POLL_WAIT: Duration = Duration::from_millis(200);
/// The interval between two queries for end offsets.
const END_OFFSETS_INTERVAL: Duration = Duration::from_millis(250);
/// The process id under which the final read is recorded.
const FINAL_READER: ProcessId = 1_000;

/// The checker must see every record below the high watermark.
fn reading_everything(transport: Transport) -> ConsumerConfig {
    ConsumerConfig { transport, isolation: Isolation::ReadUncommitted, ..ConsumerConfig::default() }
}

/// Reads all partitions from the start until the workload ends.
pub(super) async fn consume(worker: Worker, transport: Transport) -> Result<()> {
    let client = worker.connect().await?;
    let config = reading_everything(transport);
    let reader = Reader::new(worker.process, &worker.config, &worker.recorder);
    let mut consumer = client.consumer(config);
    while !worker.is_at_least(Phase::Over) {
        if consumer.assignment().is_empty() {
            if reader.assign(&mut consumer).await.is_err() {
                sleep(RETRY_DELAY).await;
            }
        } else if !reader.poll(&mut consumer).await? {
            sleep(RETRY_DELAY).await;
        }
    }
    Ok(())
}

/// Queries the end offsets of all partitions periodically until the workload ends.
pub(super) async fn watch_ends(mut worker: Worker) -> Result<()> {
    let client = worker.connect().await?;
    let admin = client.admin();
    let topic = worker.config.topic.clone();
    while !worker.is_at_least(Phase::Over) {
        let queries: Vec<_> =
            worker.partitions().map(|index| (&topic, index, OffsetSpec::Latest)).collect();
        let invoked_ns = worker.recorder.now_ns();
        let responses = admin.list_offsets(&queries).await.unwrap_or_default();
        for (index, response) in (0..).zip(responses) {
            let (end, outcome) = match response {
                Ok(response) => (Some((response.offset, response.leader_epoch)), Outcome::Ok),
                Err(_refused) => (None, Outcome::Info),
            };
            let partition = worker.recorder.partition(index);
            let action = Action::ReadEnd { partition, end };
            worker.recorder.did(worker.process, invoked_ns, action, outcome);
        }
        let next = Instant::now() + END_OFFSETS_INTERVAL;
        // The wait is cut short when the workload ends.
        timeout_at(next, worker.phase.wait_for(|phase| *phase == Phase::Over)).await.ok();
    }
    Ok(())
}

/// Reads every partition from its start to its current end. Fails if that takes longer than
/// `timeout`.
pub(super) async fn read_all(
    client: ClientConfig,
    config: &WorkloadConfig,
    recorder: &Recorder,
    timeout: Duration,
) -> Result<()> {
    let deadline = Instant::now() + timeout;
    let client = Client::connect_with(client, config.security.clone()).await?;
    let reader = Reader::new(FINAL_READER, config, recorder);
    let mut consumer = client.consumer(reading_everything(Transport::Push));
    let ends = loop {
        let assigned = match reader.assign(&mut consumer).await {
            Ok(()) => consumer.end_offsets().await,
            Err(error) => Err(error),
        };
        match assigned {
            Ok(ends) => break ends,
            Err(error) if Instant::now() > deadline => {
                return Err(error).context("get the end offsets");
            }
            Err(_not_yet) => sleep(RETRY_DELAY).await,
        }
    };
    loop {
        let behind: Vec<_> = ends
            .iter()
            .filter(|(topic, index, end)| consumer.position(topic, *index) < Some(*end))
            .collect();
        if behind.is_empty() {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "still to read after {timeout:?}: {behind:?}");
        if !reader.poll(&mut consumer).await? {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Records a consumer's operations in the history.
struct Reader {
    process: ProcessId,
    topic: String,
    partitions: u32,
    recorder: Recorder,
}

impl Reader {
    fn new(process: ProcessId, config: &WorkloadConfig, recorder: &Recorder) -> Self {
        let (topic, partitions) = (config.topic.clone(), config.partitions);
        Self { process, topic, partitions, recorder: recorder.clone() }
    }

    /// Assigns all partitions to the consumer, each at its earliest offset.
    async fn assign(&self, consumer: &mut Consumer) -> Result<(), ConsumeError> {
        let invoked_ns = self.recorder.now_ns();
        let all = (0..self.partitions).map(|index| (&self.topic, index, Position::Earliest));
        consumer.assign(all).await?;
        let action = Action::Assign(self.positions(consumer));
        self.recorder.did(self.process, invoked_ns, action, Outcome::Ok);
        Ok(())
    }

    fn positions(&self, consumer: &Consumer) -> Vec<(crate::history::Partition, Offset)> {
        let at = |index| {
            let position = consumer.position(&self.topic, index).unwrap_or(0);
            (self.recorder.partition(index), position)
        };
        (0..self.partitions).map(at).collect()
    }

    /// Polls once. Returns false if the caller should back off before the next poll, and an error
    /// for a result that no injected fault explains.
    async fn poll(&self, consumer: &mut Consumer) -> Result<bool> {
        let invoked_ns = self.recorder.now_ns();
        match consumer.poll(POLL_WAIT).await {
            Ok(records) => {
                let action = Action::Poll(poll_of(&self.recorder, &records)?);
                self.recorder.did(self.process, invoked_ns, action, Outcome::Ok);
                Ok(true)
            }
            Err(ConsumeError::OffsetOutOfRange { partition, offset, .. }) => {
                let partition = self.recorder.partition(partition);
                let action = Action::OutOfRange { partition, position: offset };
                self.recorder.did(self.process, invoked_ns, action, Outcome::Ok);
                // The consumer starts again from the earliest offsets.
                Ok(self.assign(consumer).await.is_ok())
            }
            Err(error @ ConsumeError::Corrupt { .. }) => Err(error).context("a damaged batch"),
            Err(_interrupted) => {
                let action = Action::Poll(Poll::default());
                self.recorder.did(self.process, invoked_ns, action, Outcome::Info);
                Ok(false)
            }
        }
    }
}

/// Groups the polled records by partition, preserving their order.
fn poll_of(recorder: &Recorder, records: &[ConsumedRecord]) -> Result<Poll> {
    let mut by_partition: BTreeMap<PartitionIndex, Vec<Read>> = BTreeMap::new();
    for record in records {
        let bytes = record.value.as_deref().unwrap_or_default();
        let text = std::str::from_utf8(bytes).unwrap_or_default();
        let Ok(value) = text.trim().parse() else {
            bail!(
                "{}/{} at {}: not a value: {bytes:?}",
                record.topic,
                record.partition,
                record.offset
            );
        };
        let read = Read { offset: record.offset, value, epoch: record.leader_epoch };
        by_partition.entry(record.partition).or_default().push(read);
    }
    let named = by_partition.into_iter().map(|(index, reads)| (recorder.partition(index), reads));
    Ok(Poll { records: named.collect(), ..Poll::default() })
}
