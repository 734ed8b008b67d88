//! Queues: receives the records of a share group, and acknowledges them by their receipts.

use std::{sync::Arc, time::Duration};

use tidemark_client::{Queue, QueueConfig, QueueReceipt, QueueRecord};
use tidemark_formats::schemas::Decoder;
use tidemark_protocol::{
    batch::Record,
    messages::{Operation, QueueOutcome, ResourceKind},
};

use crate::{
    ApiError, Call,
    messages::{AcknowledgeRequest, Empty, ReceiveRequest, RecordResult},
    read::{Delivered, WAIT_MAX},
    sessions::{Session, lock},
};

/// Most records that one request receives or acknowledges.
const RECORDS_MAX: u32 = 1_000;
/// A single batch may exceed it.
const RECEIVE_BYTES: u32 = 256 << 10;
const QUEUES_KEPT: usize = 64;

/// A group, its topic, and the duration of locks in milliseconds.
pub(crate) type QueueKey = (String, Option<String>, u32);

/// A record that is locked for the caller.
pub(crate) struct Locked {
    pub(crate) record: Delivered,
    pub(crate) receipt: String,
    pub(crate) delivery_count: u32,
    pub(crate) lock_ms: u32,
}

impl Call {
    pub(crate) async fn receive(&self, request: ReceiveRequest) -> Result<Vec<Locked>, ApiError> {
        let ReceiveRequest { group, topic, max_records, wait_ms, lock_ms, decode } = request;
        self.caller.require(Operation::Read, ResourceKind::Topic, &topic)?;
        self.caller.require(Operation::Read, ResourceKind::Group, &group)?;
        let (_memory, session) = (self.reserve(2 * RECEIVE_BYTES as usize)?, self.session().await?);
        let queue = queue_of(&session, (group, Some(topic), lock_ms));
        let wait = Duration::from_millis(wait_ms.into()).min(WAIT_MAX);
        let received = tokio::select! {
            biased;
            failure = self.caller.ended() => return Err(failure.into()),
            received = Box::pin(queue.receive(max_records.clamp(1, RECORDS_MAX), wait)) => received?,
        };
        let mut decoder =
            decode.then(|| Decoder::new(Arc::clone(&self.shared.schemas), session.admin()));
        let mut locked = Vec::new();
        for QueueRecord { record: it, delivery_count, lock_duration, receipt, .. } in received {
            let parts = [it.key.as_deref(), it.value.as_deref()];
            let decoded = match &mut decoder {
                Some(decoder) => Box::pin(decoder.decode(&it.topic, parts, &it.headers)).await?,
                None => Default::default(),
            };
            let record = Record {
                offset: it.offset,
                timestamp_ms: it.timestamp_ms,
                key: it.key,
                value: it.value,
                headers: it.headers,
            };
            locked.push(Locked {
                record: Delivered { topic: it.topic, partition: it.partition, record, decoded },
                receipt: receipt.to_string(),
                delivery_count: delivery_count.into(),
                lock_ms: lock_duration.as_millis().try_into().unwrap_or(u32::MAX),
            });
        }
        Ok(locked)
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

/// The workers of one queue share its requests that wait for records.
fn queue_of(session: &Session, key: QueueKey) -> Queue {
    let mut queues = lock(&session.queues);
    if queues.len() >= QUEUES_KEPT && !queues.contains_key(&key) {
        queues.clear();
    }
    let open = |(group, topic, lock_ms): &QueueKey| {
        let mut config = QueueConfig::new(group, topic);
        config.max_bytes = RECEIVE_BYTES;
        config.lock_duration = (*lock_ms > 0).then(|| Duration::from_millis((*lock_ms).into()));
        session.client.queue(config)
    };
    queues.entry(key).or_insert_with_key(open).clone()
}
