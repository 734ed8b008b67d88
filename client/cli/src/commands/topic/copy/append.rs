//! `tidemark topic copy --append`: add records to a topic that others may be writing to.
//!
//! Invariant: the records are in one transaction. So an interrupted run has added nothing that a consumer of committed
//! records gets, and its repetition adds each record once.

use std::{sync::Arc, time::Duration};

use tidemark_client::{
    Client, ProducerRecord, TransactionError, TransactionalConfig, TransactionalProducer,
};
use tidemark_protocol::{TimestampMs, batch::Record, messages::state_digest, quantity::millis};

use super::{Sink, selection::Selection};
use crate::{
    commands::{
        produce,
        topic::transfer::{Omission, Portion, Transferred},
    },
    exit::{CliError, Exit},
    format::quantity,
    session,
};

/// The longest that brokers allow by default.
const TRANSACTION_TIMEOUT: Duration = Duration::from_mins(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timestamps {
    Kept,
    New,
}

pub(super) struct Appender {
    producer: TransactionalProducer,
    topic: Arc<str>,
    /// Whether both topics have the same number of partitions. Otherwise the key decides.
    keeps_partitions: bool,
    timestamps: Timestamps,
    retention: Option<Duration>,
    began_ms: TimestampMs,
    records: u64,
    bytes: u64,
    omitted: Vec<String>,
}

impl Appender {
    pub(super) async fn open(
        client: &Client,
        topic: &str,
        selection: &Selection,
        timestamps: Timestamps,
    ) -> Result<Self, CliError> {
        let admin = client.admin();
        let partitions = session::topic(&admin, topic).await?.partitions.len();
        let settings = admin.describe_topic(topic).await?.settings;
        // A repetition has the same id, and so aborts the transaction of a run that was killed.
        // `--produce` grants a user the ids that begin with its name and a hyphen.
        let owner = admin.caller().await?.unwrap_or_else(|| "topic".to_owned());
        let id = format!("{owner}-copy.{:016x}", state_digest(&(topic, &selection.id)));
        let mut config = TransactionalConfig::new(id);
        config.transaction_timeout = TRANSACTION_TIMEOUT;
        let mut producer = client.transactional_producer(config).await?;
        producer.begin()?;
        Ok(Self {
            producer,
            topic: topic.into(),
            keeps_partitions: partitions == selection.ranges.len(),
            timestamps,
            retention: produce::retention(&settings),
            began_ms: session::now_ms(),
            records: 0,
            bytes: 0,
            omitted: Vec::new(),
        })
    }

    fn require_retained(&self, record: &Record) -> Result<(), CliError> {
        let is_expired = |retention: &Duration| {
            (0..self.began_ms.saturating_sub_unsigned(millis(*retention)))
                .contains(&record.timestamp_ms)
        };
        let Some(retention) = self.retention.filter(is_expired) else { return Ok(()) };
        let message = format!(
            "a record from {} is older than the retention of {}, which is {}; nothing was appended",
            quantity::timestamp(record.timestamp_ms),
            self.topic,
            quantity::period(retention)
        );
        Err(CliError::new(Exit::Conflict, message)
            .with_hint("add --new-timestamps, or raise its retention_ms"))
    }

    pub(super) async fn abort(mut self) {
        // If this fails, a repetition or the timeout ends the transaction.
        drop(self.producer.abort().await);
    }

    pub(super) async fn commit(mut self, report: &mut Transferred) -> Result<(), CliError> {
        if let Err(error) = self.producer.commit().await {
            let hint = if error.is_indeterminate() {
                "the records may have been appended; look at the topic before you repeat the command"
            } else if matches!(error, TransactionError::Aborted) {
                "nothing was appended; a copy has to end within 15 minutes"
            } else {
                "nothing was appended"
            };
            self.abort().await;
            return Err(CliError::from(error).with_hint(hint));
        }
        report.records = self.records;
        report.bytes = self.bytes;
        report.omitted = self.omitted;
        Ok(())
    }
}

impl Sink for Appender {
    async fn add(&mut self, portion: &Portion, selection: &Selection) -> Result<(), CliError> {
        let damaged = |error| portion.damaged(&error);
        for record in portion.batch.iter_records().map_err(damaged)? {
            let record = record.map_err(damaged)?;
            if record.offset < portion.from || !selection.has(portion.partition, &record) {
                continue;
            }
            if self.timestamps == Timestamps::Kept {
                self.require_retained(&record)?;
            }
            self.records += 1;
            self.bytes += [&record.key, &record.value]
                .into_iter()
                .flatten()
                .map(|bytes| bytes.len() as u64)
                .sum::<u64>();
            let record = ProducerRecord {
                partition: self.keeps_partitions.then_some(portion.partition),
                timestamp_ms: (self.timestamps == Timestamps::Kept).then_some(record.timestamp_ms),
                key: record.key,
                value: record.value,
                headers: record.headers,
                ..ProducerRecord::to(Arc::clone(&self.topic))
            };
            // The commit reports failures of deliveries.
            drop(self.producer.send(record).await?);
        }
        Ok(())
    }

    fn omit(&mut self, omission: Omission) {
        self.omitted.push(omission.to_string());
    }

    fn written(&self) -> (u64, u64) {
        (self.records, self.bytes)
    }
}
