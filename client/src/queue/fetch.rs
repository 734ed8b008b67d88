//! One request that locks records, and what becomes of it when its caller stops waiting.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use tidemark_protocol::{
    BrokerId,
    batch::batches,
    messages::{AcquiredPartition, QueueFetchRequest, QueueFetchResponse, QueueOutcome},
};
use tokio::time::{Instant, timeout_at};

use super::{
    QueueBatch, QueueReceipt, Relayed, Shared,
    batch::{Terms, ranges_in},
    receive::{Routes, Wanted},
};
use crate::{
    coordinator::ATTEMPT_TIMEOUT,
    error::{ConsumeError, RequestError},
    tasks,
};

/// A broker that has not responded in this time counts as silent. A healthy one may take a second to open
/// its queues.
pub(super) const SLOW_FETCH: Duration = Duration::from_secs(3);

pub(super) type Fetched = Result<Vec<QueueBatch>, ConsumeError>;

/// A fetch in flight.
pub(super) struct Fetch {
    pub(super) broker: BrokerId,
    pub(super) address: Arc<str>,
    pub(super) began: Instant,
    /// Whether the broker has responded. The fetch may then still wait for the group to be started.
    has_response: Arc<AtomicBool>,
    pub(super) result: BoxFuture<'static, Result<Relayed, ConsumeError>>,
}

impl Fetch {
    pub(super) fn has_response(&self) -> bool {
        self.has_response.load(Ordering::Relaxed)
    }
}

impl Shared {
    pub(super) fn begin_fetch(
        self: &Arc<Self>,
        routes: &Arc<Routes>,
        broker: BrokerId,
        address: &Arc<str>,
        wanted: Wanted,
    ) -> Fetch {
        let mut request = self.request(routes, wanted.max_records);
        (request.max_bytes, request.lock_ms) = (self.config.max_bytes, self.config.lock_ms());
        request.relays_gaps = wanted.is_relayed;
        request.confirmed_gaps = Some(if wanted.is_relayed {
            Vec::new()
        } else {
            self.gaps.confirmations(routes, broker)
        });
        let (began, has_response) = (Instant::now(), Arc::new(AtomicBool::new(false)));
        let (queue, routes) = (Arc::clone(self), Arc::clone(routes));
        let (at, responded) = (Arc::clone(address), Arc::clone(&has_response));
        let result = async move {
            let fetched = queue.fetch(broker, &at, &request, &responded).await;
            let (response, payload) = fetched.inspect_err(|_| queue.receiver.failed(broker))?;
            queue.receiver.responded(broker, began.elapsed() > SLOW_FETCH);
            if response.metadata_index > routes.metadata_index {
                queue.receiver.distrust_routes();
            }
            queue.gaps.confirmed(request.confirmed_gaps.as_deref().unwrap_or_default());
            let mut deleted = Vec::new();
            for gap in &response.gaps {
                let Some(topic) = routes.topics.get(&gap.partition.topic_id) else { continue };
                if wanted.is_relayed {
                    deleted.push(queue.gaps.relay(&topic.name, broker, *gap));
                } else {
                    queue.gaps.add(&topic.name, *gap);
                }
            }
            let batches = split(&routes, began, broker, &at, &response, payload)?;
            Ok(Relayed { batches, deleted })
        };
        Fetch { broker, address: Arc::clone(address), began, has_response, result: result.boxed() }
    }

    /// Fetches from one leader, and starts the group in partitions that are new to it.
    async fn fetch(
        &self,
        broker: BrokerId,
        address: &Arc<str>,
        request: &QueueFetchRequest,
        has_response: &AtomicBool,
    ) -> Result<(QueueFetchResponse, Bytes), RequestError> {
        let ask = || async {
            let pool = self.cluster.receive_pool();
            let connection = pool.get(address, Instant::now() + ATTEMPT_TIMEOUT).await?;
            // Giving up on a slow response would leave its records locked.
            connection.request(request, Vec::new(), Duration::ZERO, self.cluster.deadline()).await
        };
        let fetched = ask().await?;
        has_response.store(true, Ordering::Relaxed);
        if !fetched.0.needs_heartbeat {
            return Ok(fetched);
        }
        let heartbeat = self.starting_heartbeat();
        let started = self.coordinator.ask_idempotent(&heartbeat, self.cluster.deadline()).await;
        if !fetched.0.partitions.is_empty() || !fetched.0.gaps.is_empty() {
            return Ok(fetched);
        }
        started?;
        let fetched = ask().await?;
        if fetched.0.needs_heartbeat {
            self.receiver.pause(broker);
        }
        Ok(fetched)
    }

    /// Lets a fetch end in the background, and returns its records to the queue.
    pub(super) fn abandon(self: &Arc<Self>, fetch: Fetch) {
        let (queue, Fetch { broker, began, mut result, .. }) = (Arc::clone(self), fetch);
        // The next call may begin before the task does.
        if began.elapsed() >= SLOW_FETCH {
            self.receiver.set_silent(broker, true);
        }
        // The timeouts of its requests end the task.
        tasks::spawn("queue-fetch", &self.config.group, async move {
            let fetched = match timeout_at(began + SLOW_FETCH, &mut result).await {
                Ok(fetched) => fetched,
                Err(_elapsed) => {
                    queue.receiver.set_silent(broker, true);
                    result.await
                }
            };
            let batches = fetched.iter().flat_map(|fetched| &fetched.batches);
            let receipts = batches.flat_map(QueueBatch::receipts);
            let returns: Vec<_> = receipts.map(|it| it.with(QueueOutcome::Return)).collect();
            if !returns.is_empty()
                && let Err(error) = queue.acknowledge(broker, returns, None).await
            {
                tracing::debug!(%error, "cannot return records; their locks will expire");
            }
            queue.receiver.set_silent(broker, false);
        });
    }
}

/// The batches in a response.
fn split(
    routes: &Routes,
    asked_at: Instant,
    broker: BrokerId,
    address: &Arc<str>,
    response: &QueueFetchResponse,
    mut payload: Bytes,
) -> Result<Vec<QueueBatch>, ConsumeError> {
    let mut received = Vec::new();
    let lock_duration = Duration::from_millis(response.lock_ms.into());
    for acquired in &response.partitions {
        let AcquiredPartition { partition, ranges, batch_bytes, .. } = acquired;
        let (partition, length) = (*partition, *batch_bytes as usize);
        let topic = routes.topics.get(&partition.topic_id).filter(|_| length <= payload.len());
        let topic = topic.ok_or_else(|| RequestError::Protocol {
            address: Arc::clone(address),
            detail: "a response has an unknown topic, or lacks batches".into(),
        })?;
        let terms = Terms {
            asked_at,
            handover_ends_at: Instant::now() + Duration::from_millis(acquired.handover_ms.into()),
            metadata_index: response.metadata_index,
            policy: acquired.policy,
        };
        let mut offset = ranges.first().map_or(0, |range| range.start);
        for batch in batches(payload.split_to(length)) {
            let batch = batch.and_then(|batch| batch.verify_crc().map(|()| batch));
            let batch = batch.map_err(|error| {
                ConsumeError::undecodable(&topic.name, partition.partition, offset, &error)
            })?;
            offset = batch.header.next_offset();
            received.push(QueueBatch {
                topic: Arc::clone(&topic.name),
                partition: partition.partition,
                lock_duration,
                ranges: ranges_in(&batch, ranges),
                receipt: QueueReceipt { broker, partition, offset, lease: response.lease },
                batch,
                terms,
            });
        }
    }
    Ok(received)
}
