//! Writes a list of records in batches of its own, as a gateway does for one caller's request.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use tidemark_protocol::{
    Compression, ErrorCode, Failure, PartitionIndex, TimestampMs, TopicPartition,
    batch::BatchBuilder,
    ids::KEYED_PRODUCER_ID_MIN,
    messages::{Acks, Durability, ProducePartition, ProduceReceipt, ProduceRequest},
    partitioner::partition_for_key,
};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::{ATTEMPT_MIN, Cluster},
    coordinator::ATTEMPT_TIMEOUT,
    error::{ProduceError, RequestError},
    record::{Delivered, ProducerRecord},
    tasks,
};

/// A batch has at most this size, or one record. It decides where a repeated write is split, so a change
/// would make retries across an upgrade write duplicates.
const BATCH_BYTES: usize = 512 << 10;

/// The outcome for each record.
pub(crate) type Outcomes = Vec<Result<Delivered, ProduceError>>;

pub(crate) async fn send_all(
    cluster: &Cluster,
    records: &[ProducerRecord],
    key: Option<u64>,
) -> Result<Outcomes, ProduceError> {
    let deadline = cluster.deadline();
    let spread = key.unwrap_or_else(tasks::random_u64);
    let mut shares: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    let mut known: Option<(&Arc<str>, u32)> = None;
    for (index, record) in records.iter().enumerate() {
        let topic = &record.topic;
        let partitions = match known.filter(|(name, _)| *name == topic) {
            Some((_, partitions)) => partitions,
            None => known.insert((topic, partition_count(cluster, topic, deadline).await?)).1,
        };
        let partition = match (record.partition, &record.key) {
            (Some(partition), _) if partition >= partitions => {
                return Err(ProduceError::UnknownPartition {
                    topic: topic.clone(),
                    partition,
                    partitions,
                });
            }
            (Some(partition), _) => partition,
            (None, Some(key)) => partition_for_key(key, partitions),
            (None, None) => partition_for_key(&spread.to_be_bytes(), partitions),
        };
        shares.entry((topic, partition)).or_default().push(index);
    }
    let now_ms = tasks::now_ms();
    let sent = shares.iter().map(async |((topic, partition), indexes)| {
        let share = Share { cluster, topic, partition: *partition, key, now_ms, deadline };
        let records: Vec<_> = indexes.iter().map(|index| &records[*index]).collect();
        indexes.iter().zip(share.send(&records).await)
    });
    let mut outcomes: Vec<_> = join_all(sent).await.into_iter().flatten().collect();
    outcomes.sort_by_key(|(index, _)| **index);
    Ok(outcomes.into_iter().map(|(_, outcome)| outcome).collect())
}

async fn partition_count(
    cluster: &Cluster,
    topic: &Arc<str>,
    deadline: Instant,
) -> Result<u32, ProduceError> {
    let known = cluster.topic(topic, deadline).await;
    let known = known.map_err(|source| ProduceError::Lookup { topic: topic.clone(), source })?;
    let count = known.map(|known| known.partition_count()).filter(|count| *count > 0);
    count.ok_or_else(|| ProduceError::UnknownTopic { topic: topic.clone() })
}

/// The part of a write that goes to one partition.
struct Share<'a> {
    cluster: &'a Cluster,
    topic: &'a Arc<str>,
    partition: PartitionIndex,
    key: Option<u64>,
    now_ms: TimestampMs,
    deadline: Instant,
}

impl Share<'_> {
    /// Sends one batch after the other. The first failure also fails the records behind it.
    async fn send(&self, records: &[&ProducerRecord]) -> Outcomes {
        let mut outcomes = Vec::with_capacity(records.len());
        while outcomes.len() < records.len() {
            let (rest, mut bytes) = (&records[outcomes.len()..], 0);
            let fitting = rest.iter().take_while(|record| {
                bytes += record.batch_bytes_max();
                bytes <= BATCH_BYTES
            });
            let batch = &rest[..fitting.count().max(1)];
            match self.deliver(batch, outcomes.len()).await {
                Ok(receipt) => {
                    let (offsets, receipt) = (receipt.base_offset.., Arc::new(receipt));
                    outcomes.extend(offsets.zip(batch).map(|(offset, record)| {
                        Ok(Delivered {
                            partition: self.partition,
                            offset: Some(offset),
                            timestamp_ms: record.timestamp_ms.unwrap_or(self.now_ms),
                            receipt: Some(Arc::clone(&receipt)),
                        })
                    }));
                }
                Err(error) => outcomes.resize(records.len(), Err(error)),
            }
        }
        outcomes
    }

    /// With a key, each batch is the only one of its producer id, so a partition recognizes it for as
    /// long as it remembers that id. `first` is its position in the share.
    fn build(&self, records: &[&ProducerRecord], first: usize) -> Result<Bytes, ProduceError> {
        let bytes = records.iter().map(|record| record.batch_bytes_max()).sum();
        let mut builder = BatchBuilder::with_capacity(Compression::None, bytes);
        if let Some(key) = self.key {
            let derived =
                key.wrapping_add(first as u64).cast_signed() & (KEYED_PRODUCER_ID_MIN - 1);
            builder.set_producer(KEYED_PRODUCER_ID_MIN | derived, 0, 0);
        }
        for ProducerRecord { timestamp_ms, key, value, headers, .. } in records {
            let timestamp_ms = timestamp_ms.unwrap_or(self.now_ms);
            builder.push(timestamp_ms, key.as_deref(), value.as_deref(), headers);
        }
        builder
            .build()
            .map_err(|error| ProduceError::InvalidBatch { detail: error.to_string().into() })
    }

    async fn deliver(
        &self,
        records: &[&ProducerRecord],
        first: usize,
    ) -> Result<ProduceReceipt, ProduceError> {
        let batch = self.build(records, first)?;
        let (mut backoff, mut maybe_written) = (self.cluster.backoff(), false);
        loop {
            let source = match self.attempt(batch.clone()).await {
                Ok(receipt) => return Ok(receipt),
                Err(source) => source,
            };
            maybe_written |= source.is_indeterminate();
            let (topic, pause) = (self.topic.clone(), backoff.after_failure());
            let is_safe = self.key.is_some() || !maybe_written;
            let has_time = Instant::now() + pause + ATTEMPT_MIN < self.deadline;
            if !(source.is_retriable() && is_safe && has_time) {
                let partition = self.partition;
                return Err(ProduceError::Request { topic, partition, source, maybe_written });
            }
            sleep(pause).await;
            // If no broker responds, the next attempt reports that.
            drop(self.cluster.refresh(&[topic], self.deadline).await);
            if !maybe_written {
                partition_count(self.cluster, self.topic, self.deadline).await?;
            }
        }
    }

    async fn attempt(&self, batch: Bytes) -> Result<ProduceReceipt, RequestError> {
        let (metadata, partition) = (self.cluster.metadata(), self.partition);
        let found = metadata.topic(self.topic).zip(metadata.leader(self.topic, partition));
        let Some((topic, leader)) = found else {
            let failure = Failure::new(ErrorCode::NotLeader, "the partition has no leader");
            return Err(RequestError::Refused(failure));
        };
        // A keyed batch can go to the successor of a leader that hangs.
        let limit = if self.key.is_some() { ATTEMPT_TIMEOUT } else { Duration::MAX };
        let wait = self.deadline.saturating_duration_since(Instant::now()).min(limit);
        let request = ProduceRequest {
            acks: Acks::All,
            durability: Durability::Topic,
            timeout_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
            partitions: vec![ProducePartition {
                partition: TopicPartition { topic_id: topic.id, partition },
                leader_epoch: Some(leader.epoch),
                batch_bytes: u32::try_from(batch.len()).expect("a built batch is within its limit"),
            }],
            transactional_id: None,
        };
        let deadline = Instant::now() + wait;
        let connection = self.cluster.produce_pool().get(&leader.address, deadline).await?;
        let (mut response, _) = connection.request(&request, vec![batch], wait, deadline).await?;
        let outcome = response.partitions.pop().ok_or_else(|| RequestError::Protocol {
            address: leader.address,
            detail: "the response omits the partition".into(),
        })?;
        outcome.map_err(RequestError::Refused)
    }
}
