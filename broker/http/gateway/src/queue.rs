//! Queues: receives the records of a share group, and acknowledges them by their receipts.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use tidemark_client::{Queue, QueueBatch, QueueConfig, QueueReceipt, Relayed};
use tidemark_formats::schemas::Decoder;
use tidemark_protocol::{
    ErrorCode,
    batch::BatchError,
    messages::{Operation, QueueOutcome, ResourceKind},
};

use crate::{
    ApiError, Call,
    messages::{AcknowledgeRequest, DeletedJobs, Empty, ReceiveRequest, RecordResult},
    read::{Delivered, Unpacked, WAIT_MAX, detach},
    sessions::{QueueKey, Session, cached},
};

/// Most records that one request receives or acknowledges.
const RECORDS_MAX: u32 = 1_000;
/// Bounds the received batches. One batch may exceed it.
const RECEIVE_BYTES: u32 = 256 << 10;
/// Bounds the records of a response. One record may exceed it.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Records that could not be sent stay locked this long, so that other records get their turn. It is less
/// than the shortest lock.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
const QUEUES_KEPT: usize = 64;

/// A record that is locked for the caller.
pub(crate) struct Locked {
    pub(crate) record: Delivered,
    pub(crate) receipt: String,
    pub(crate) delivery_count: u32,
    pub(crate) lock_ms: u32,
}

pub(crate) struct Received {
    pub(crate) locked: Vec<Locked>,
    pub(crate) deleted: Vec<DeletedJobs>,
}

/// The records of a response so far.
struct Taken {
    decoder: Option<Decoder>,
    locked: Vec<Locked>,
    bytes: usize,
    bytes_max: usize,
}

impl Taken {
    /// Records that do not fit have to be returned, and received again. So a large batch enlarges the
    /// response, by no more than the memory that it takes already.
    fn new(decoder: Option<Decoder>, batches: &[QueueBatch]) -> Self {
        let largest = batches.iter().map(|it| it.batch.bytes().len()).max().unwrap_or(0);
        let bytes_max = (RECEIVE_BYTES as usize + largest).min(RESPONSE_BYTES_MAX);
        Self { decoder, locked: Vec::new(), bytes: 0, bytes_max }
    }

    /// Takes the first locked records of a batch, until the response is full.
    async fn add(&mut self, call: &Call, batch: &QueueBatch) -> Result<(), ApiError> {
        let QueueBatch { ref topic, partition, lock_duration, .. } = *batch;
        let corrupt = |error: &BatchError| {
            let offset = batch.batch.header.base_offset;
            let message =
                format!("{topic}/{partition}: the batch at offset {offset} is corrupt: {error}");
            ApiError::new(ErrorCode::CorruptData, message)
        };
        if self.is_full() {
            return Ok(());
        }
        for record in Unpacked::new(call, &batch.batch, corrupt)? {
            let mut record = record.map_err(|error| corrupt(&error))?;
            let Some((receipt, delivery_count)) = batch.lock(record.offset) else { continue };
            // A few records of each of many batches would keep all those in memory.
            detach(&mut record);
            let parts = [record.key.as_deref(), record.value.as_deref()];
            let decoded = match &mut self.decoder {
                Some(decoder) => Box::pin(decoder.decode(topic, parts, &record.headers)).await?,
                None => Default::default(),
            };
            let record = Delivered { topic: Arc::clone(topic), partition, record, decoded };
            self.bytes += record.bytes();
            self.locked.push(Locked {
                record,
                receipt: receipt.to_string(),
                delivery_count: delivery_count.into(),
                lock_ms: lock_duration.as_millis().try_into().unwrap_or(u32::MAX),
            });
            if self.is_full() {
                break;
            }
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }
}

impl Call {
    /// Records that are locked but not sent are returned to the queue, and use up no attempt.
    pub(crate) async fn receive(&self, request: ReceiveRequest) -> Result<Received, ApiError> {
        let ReceiveRequest { group, topic, max_records, wait_ms, lock_ms, decode } = request;
        self.caller.require(Operation::Read, ResourceKind::Topic, &topic)?;
        self.caller.require(Operation::Read, ResourceKind::Group, &group)?;
        let (_memory, session) = (self.reserve(2 * RECEIVE_BYTES as usize)?, self.session().await?);
        let queue = queue_of(&session, (group, Some(topic), lock_ms));
        let wait = Duration::from_millis(wait_ms.into()).min(WAIT_MAX);
        let max_records = max_records.clamp(1, RECORDS_MAX);
        let Relayed { batches, deleted, .. } = tokio::select! {
            biased;
            failure = self.caller.ended() => return Err(failure.into()),
            relayed = Box::pin(queue.relay(max_records, wait)) => relayed?,
        };
        let decoder =
            decode.then(|| Decoder::new(Arc::clone(&self.shared.schemas), session.admin()));
        let mut taken = Taken::new(decoder, &batches);
        let (mut left, mut failed, mut error) = (Vec::new(), Vec::new(), None);
        for batch in &batches {
            let before = taken.locked.len();
            let outcome = if error.is_some() { Ok(()) } else { taken.add(self, batch).await };
            let rest = batch.receipts().skip(taken.locked.len() - before);
            if outcome.is_ok() { &mut left } else { &mut failed }.extend(rest);
            error = error.or(outcome.err());
        }
        if !failed.is_empty() {
            let queue = queue.clone();
            let later = async move {
                tokio::time::sleep(FAILURE_PAUSE).await;
                give_back(&queue, failed).await;
            };
            self.shared.host.spawn(later.boxed());
        }
        Box::pin(give_back(&queue, left)).await;
        if let Some(error) = error.filter(|_| taken.locked.is_empty()) {
            return Err(error);
        }
        let deleted = deleted.into_iter().map(|report| DeletedJobs {
            partition: report.jobs.partition,
            records: report.jobs.records,
            log_start_offset: report.jobs.log_start_offset,
            receipt: report.receipt.to_string(),
        });
        Ok(Received { locked: taken.locked, deleted: deleted.collect() })
    }

    /// Succeeds only if every outcome is stored.
    pub(crate) async fn acknowledge(self, request: AcknowledgeRequest) -> Result<Empty, ApiError> {
        let AcknowledgeRequest { group, receipts, outcome, lock_ms } = request;
        self.caller.require(Operation::Read, ResourceKind::Group, &group)?;
        let outcome = match outcome.as_str() {
            "" | "accept" => QueueOutcome::Accept,
            "release" => QueueOutcome::Release,
            "reject" => QueueOutcome::Reject,
            "renew" => QueueOutcome::Renew,
            _ => {
                return Err(ApiError::invalid(
                    "`outcome` must be accept, release, reject or renew",
                ));
            }
        };
        if !(1..=RECORDS_MAX as usize).contains(&receipts.len()) {
            return Err(ApiError::invalid(format!(
                "`receipts` must have 1 to {RECORDS_MAX} receipts"
            )));
        }
        let parse = |(index, text): (usize, &String)| match text.parse::<QueueReceipt>() {
            Ok(receipt) => Ok((receipt, outcome)),
            Err(error) => Err(ApiError::invalid(format!("receipt {index}: {error}"))),
        };
        let records = receipts.iter().enumerate().map(parse).collect::<Result<Vec<_>, _>>()?;
        let queue = queue_of(&*self.session().await?, (group, None, lock_ms));
        let outcomes = queue.acknowledge(&records).await.into_iter();
        let errors: Vec<_> = outcomes.map(|it| it.err().map(ApiError::from)).collect();
        let Some(mut first) = errors.iter().flatten().next().cloned() else { return Ok(Empty {}) };
        let result = |error: &Option<ApiError>| RecordResult {
            error: error.as_ref().map(|it| it.failure().code.name().to_owned()),
            ..RecordResult::default()
        };
        first.results = errors.iter().map(result).collect();
        Err(first)
    }
}

/// If this fails, the locks are lost already or will expire.
async fn give_back(queue: &Queue, receipts: Vec<QueueReceipt>) {
    let records: Vec<_> = receipts.into_iter().map(|it| (it, QueueOutcome::Return)).collect();
    queue.acknowledge(&records).await;
}

/// The workers of one queue share its requests that wait for records.
fn queue_of(session: &Session, key: QueueKey) -> Queue {
    let open = |(group, topic, lock_ms): &QueueKey| {
        let mut config = QueueConfig::new(group, topic);
        (config.max_bytes, config.is_shared_member) = (RECEIVE_BYTES, true);
        config.lock_duration = (*lock_ms > 0).then(|| Duration::from_millis((*lock_ms).into()));
        session.client.queue(config)
    };
    cached(&session.queues, QUEUES_KEPT, key, open)
}
