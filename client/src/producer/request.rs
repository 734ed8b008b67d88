//! A produce request, which carries the batches of many partitions to one broker.
//!
//! Each request runs in its own task, so that compression uses several cores. It does not retry: it
//! returns the batches with their outcomes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, TopicPartition,
    backoff::Schedule,
    messages::{
        Acks, ProducePartition, ProduceReceipt, ProduceRequest, ProduceResponse, ProducerIdentity,
    },
};
use tokio::time::{Instant, sleep};

use super::{
    batch::{Guarantee, QueuedBatch},
    config::ProducerConfig,
    dispatch::Dispatch,
    queue::PartitionQueue,
    shared::Shared,
};
use crate::{
    cluster::Cluster,
    error::{ProduceError, RequestError},
    metadata::Metadata,
    tasks,
};

/// After how much silence from the broker the metadata is refreshed, and refreshed again: another
/// broker may lead by now.
const REFRESHES: Schedule = Schedule::doubling(Duration::from_millis(500), Duration::from_secs(5));
/// How long a deposed leader may still take to answer the request.
const FINAL_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// A request that is being built.
#[derive(Debug)]
pub(super) struct RequestDraft {
    pub(super) address: Arc<str>,
    pub(super) guarantee: Guarantee,
    pub(super) partitions: Vec<PartitionBatches>,
    /// Bytes of the batches, before compression.
    pub(super) charged_bytes: usize,
    pub(super) dispatch: Arc<Dispatch>,
}

/// One partition's share of a request.
#[derive(Debug)]
pub(super) struct PartitionBatches {
    pub(super) queue: Arc<PartitionQueue>,
    pub(super) partition: TopicPartition,
    pub(super) epoch: LeaderEpoch,
    pub(super) batches: Vec<QueuedBatch>,
}

/// The outcome of one partition's share of a request.
#[derive(Clone, Debug)]
pub(super) enum WriteOutcome {
    /// Written. Without a receipt if no acknowledgement was requested.
    Written(Option<ProduceReceipt>),
    Failed(RequestError),
}

/// A request that has ended.
#[derive(Debug)]
pub(super) struct FinishedRequest {
    pub(super) address: Arc<str>,
    pub(super) partitions: Vec<(PartitionBatches, WriteOutcome)>,
    /// Batches that exceed a limit which only encoding them reveals.
    pub(super) unbuildable: Vec<(QueuedBatch, ProduceError)>,
}

impl RequestDraft {
    pub(super) fn new(address: Arc<str>, guarantee: Guarantee) -> Self {
        let dispatch = Arc::default();
        Self { address, guarantee, partitions: Vec::new(), charged_bytes: 0, dispatch }
    }

    /// Builds the request, sends it and waits for the answer. `deadline` bounds the wait for a
    /// connection and for the request's turn on it.
    pub(super) async fn run(mut self, shared: Arc<Shared>, deadline: Instant) -> FinishedRequest {
        let cluster = &*shared.cluster;
        let identity = match self.identity(&shared, deadline).await {
            Ok(identity) => identity,
            Err(error) => {
                let failed = |part| (part, WriteOutcome::Failed(error.clone()));
                let partitions = self.partitions.into_iter().map(failed).collect();
                return FinishedRequest {
                    address: self.address,
                    partitions,
                    unbuildable: Vec::new(),
                };
            }
        };
        let (mut header, payload, unbuildable) = self.build(&shared.config, identity, deadline);
        header.transactional_id = shared.transactional_id.as_ref().map(ToString::to_string);
        let write_outcomes = if header.partitions.is_empty() {
            Vec::new()
        } else {
            let exchanged = tokio::select! {
                biased;
                exchanged = self.exchange(cluster, &header, payload, deadline) => exchanged,
                () = self.leaders_moved(cluster) => Err(self.abandoned()),
            };
            match exchanged {
                Ok(write_outcomes) => write_outcomes,
                Err(error) => vec![WriteOutcome::Failed(error); self.partitions.len()],
            }
        };
        let partitions = self.partitions.into_iter().zip(write_outcomes).collect();
        FinishedRequest { address: self.address, partitions, unbuildable }
    }

    /// The producer's identity, if a partition needs one.
    async fn identity(
        &self,
        shared: &Shared,
        deadline: Instant,
    ) -> Result<Option<ProducerIdentity>, RequestError> {
        let is_numbered = self.is_numbered(&shared.config);
        if !is_numbered || !self.partitions.iter().any(|part| part.queue.needs_identity()) {
            return Ok(None);
        }
        shared.identity.get(&shared.cluster, deadline).await.map(Some)
    }

    /// Requests without an answer are not numbered: the producer could not tell which numbers are
    /// used.
    fn is_numbered(&self, config: &ProducerConfig) -> bool {
        config.idempotent && self.guarantee.acks() != Acks::None
    }

    fn build(
        &mut self,
        config: &ProducerConfig,
        identity: Option<ProducerIdentity>,
        deadline: Instant,
    ) -> (ProduceRequest, Vec<Bytes>, Vec<(QueuedBatch, ProduceError)>) {
        let mut payload = Vec::new();
        let mut unbuildable = Vec::new();
        let mut headers = Vec::with_capacity(self.partitions.len());
        let is_numbered = self.is_numbered(config);
        for part in &mut self.partitions {
            let mut batch_bytes = 0;
            for mut batch in std::mem::take(&mut part.batches) {
                let number = is_numbered.then(|| part.queue.number(&batch, identity)).flatten();
                match batch.bytes(number) {
                    Ok(bytes) => {
                        if let Some(number) = number {
                            part.queue.use_number(&mut batch, number);
                        }
                        batch_bytes += bytes.len();
                        payload.push(bytes);
                        part.batches.push(batch);
                    }
                    Err(error) => {
                        let detail = error.to_string().into();
                        unbuildable.push((batch, ProduceError::InvalidBatch { detail }));
                    }
                }
            }
            headers.push(ProducePartition {
                partition: part.partition,
                leader_epoch: Some(part.epoch),
                batch_bytes: u32::try_from(batch_bytes).unwrap_or(u32::MAX),
            });
        }
        let left = deadline.saturating_duration_since(Instant::now()).min(config.request_timeout);
        let request = ProduceRequest {
            acks: self.guarantee.acks(),
            durability: self.guarantee.durability(),
            timeout_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1),
            partitions: headers,
            transactional_id: None,
        };
        (request, payload, unbuildable)
    }

    async fn exchange(
        &self,
        cluster: &Cluster,
        request: &ProduceRequest,
        payload: Vec<Bytes>,
        deadline: Instant,
    ) -> Result<Vec<WriteOutcome>, RequestError> {
        let connection = cluster.produce_pool().get(&self.address, deadline).await?;
        if !self.dispatch.send() {
            let message = "an older batch of the request timed out first; nothing was sent";
            return Err(RequestError::Refused(Failure::new(ErrorCode::NotReady, message)));
        }
        if request.acks == Acks::None {
            connection.send_unanswered(request, payload, deadline).await?;
            return Ok(self.partitions.iter().map(|_| WriteOutcome::Written(None)).collect());
        }
        // The broker answers before its own deadline; if it does not, the connection is closed.
        // Giving up earlier would mean to retry a request that is still being carried out.
        let broker_wait = Duration::from_millis(request.timeout_ms.into());
        let last = Instant::now() + broker_wait + cluster.config().request_timeout;
        let (answer, _) = connection.request(request, payload, broker_wait, last).await?;
        write_outcomes(answer, request.partitions.len(), &self.address)
    }

    /// Returns when other brokers lead all partitions of the request, and this broker, if it
    /// received the request, had time to answer it. A broker that is cut off or hangs would
    /// otherwise delay the records for the whole timeout.
    async fn leaders_moved(&self, cluster: &Cluster) {
        let mut known = cluster.watch_metadata();
        // Every request gets here, so the first pause draws no random number.
        let (mut round, mut pause) = (1, REFRESHES.step(1));
        while !self.has_moved(&cluster.metadata()) {
            tokio::select! {
                // The sending half lives as long as the cluster.
                _ = known.changed() => {}
                () = sleep(pause) => {
                    round += 1;
                    pause = REFRESHES.pause(round, tasks::random_u64());
                    let topics: BTreeSet<_> =
                        self.partitions.iter().map(|part| part.queue.topic.clone()).collect();
                    let topics: Vec<_> = topics.into_iter().collect();
                    // If no broker answers, the next round asks again.
                    drop(cluster.refresh(&topics, cluster.deadline()).await);
                }
            }
        }
        if self.dispatch.is_sent() {
            sleep(FINAL_ANSWER_TIMEOUT).await;
        }
    }

    fn has_moved(&self, metadata: &Metadata) -> bool {
        self.partitions.iter().all(|part| {
            metadata.has_later_leader(&part.queue.topic, part.queue.partition, part.epoch)
        })
    }

    fn abandoned(&self) -> RequestError {
        if self.dispatch.is_sent() {
            let reason = "it does not respond, and other brokers lead its partitions now".into();
            RequestError::ConnectionLost { address: self.address.clone(), reason, sent: true }
        } else {
            let message = "other brokers lead the partitions now; nothing was sent";
            RequestError::Refused(Failure::new(ErrorCode::NotLeader, message))
        }
    }
}

fn write_outcomes(
    answer: ProduceResponse,
    expected: usize,
    address: &Arc<str>,
) -> Result<Vec<WriteOutcome>, RequestError> {
    if answer.partitions.len() != expected {
        let detail = format!("{} outcomes for {expected} partitions", answer.partitions.len());
        return Err(RequestError::Protocol { address: address.clone(), detail: detail.into() });
    }
    let write_outcome = |outcome: Result<ProduceReceipt, Failure>| match outcome {
        Ok(receipt) => WriteOutcome::Written(Some(receipt)),
        Err(failure) => WriteOutcome::Failed(RequestError::Refused(failure)),
    };
    Ok(answer.partitions.into_iter().map(write_outcome).collect())
}
