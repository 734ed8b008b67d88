//! Stores finished work: the outputs of records, and the offsets after those records.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use tidemark_protocol::{Offset, PartitionIndex};
use tokio::time::Instant;

use super::{Guarantee, RunError};
use crate::{
    Client, ConsumeError, GroupConfig, GroupConsumer, GroupError, Producer, ProducerRecord,
    TransactionalConfig, TransactionalProducer, telemetry,
};

const TRANSACTION_INTERVAL: Duration = Duration::from_millis(100);
/// It outlasts a failover. A transaction is open only while it is written, but one of a killed process holds back the readers of
/// its output for this long.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) type Partition = (Arc<str>, PartitionIndex);
pub(super) type Offsets = BTreeMap<Partition, Offset>;

/// What the handlers had finished at one moment.
#[derive(Debug, Default)]
pub(super) struct Finished {
    pub(super) outputs: Vec<ProducerRecord>,
    /// For each partition of the member, the offset after the records that these and all earlier outputs are of.
    pub(super) offsets: Offsets,
}

/// Whether a commit of plain offsets is waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Confirmation {
    Background,
    Awaited,
}

pub(super) enum Committer {
    /// The outputs are dead letters.
    Offsets(Producer),
    Transactions {
        producer: Box<TransactionalProducer>,
        group: String,
        committed: Offsets,
    },
}

impl Committer {
    /// Fails if a topic is missing. A transactional producer comes before the member, because it ends the transaction that
    /// its predecessor has left open.
    pub(super) async fn open(
        client: &Client,
        config: &GroupConfig,
        guarantee: Guarantee,
        transactional_id: &str,
    ) -> Result<Self, RunError> {
        for topic in &config.topics {
            let found = client.cluster.topic(topic, client.cluster.deadline()).await;
            let missing = || ConsumeError::UnknownTopic { topic: topic.as_str().into() }.into();
            found.map_err(GroupError::from).and_then(|it| it.ok_or_else(missing))?;
        }
        if guarantee == Guarantee::AtLeastOnce {
            return Ok(Self::Offsets(client.shared_producer().clone()));
        }
        let mut settings = TransactionalConfig::new(transactional_id);
        settings.transaction_timeout = TRANSACTION_TIMEOUT;
        settings.timeout = TRANSACTION_TIMEOUT;
        settings.producer.delivery_timeout = TRANSACTION_TIMEOUT;
        let producer = Box::new(client.transactional_producer(settings).await?);
        Ok(Self::Transactions { producer, group: config.group.clone(), committed: Offsets::new() })
    }

    /// `None`: only when the member gives partitions up.
    pub(super) fn interval(&self, config: &GroupConfig) -> Option<Duration> {
        match self {
            Self::Offsets(_) => config.auto_commit,
            Self::Transactions { .. } => Some(TRANSACTION_INTERVAL),
        }
    }

    /// After an error, some outputs may be lost, so no later offset may be committed.
    pub(super) async fn commit(
        &mut self,
        consumer: &mut GroupConsumer,
        Finished { outputs, offsets }: Finished,
        confirmation: Confirmation,
    ) -> Result<(), RunError> {
        match self {
            Self::Offsets(producer) => {
                let mut deliveries = Vec::new();
                for letter in outputs {
                    deliveries.push(producer.send(letter).await?);
                }
                try_join_all(deliveries).await?;
                if confirmation == Confirmation::Background {
                    consumer
                        .commit_below(|topic, index| offsets.get(&(topic.clone(), index)).copied());
                    return Ok(());
                }
                let offsets = offsets.into_iter();
                let offsets =
                    offsets.map(|((topic, index), offset)| (topic, index, offset, String::new()));
                Ok(consumer.commit_offsets(offsets).await?)
            }
            Self::Transactions { producer, group, committed } => {
                let changed =
                    offsets.iter().filter(|(id, offset)| committed.get(*id) != Some(*offset));
                let changed: Vec<_> = changed
                    .map(|((topic, index), offset)| (topic.clone(), *index, *offset))
                    .collect();
                if changed.is_empty() && outputs.is_empty() {
                    return Ok(());
                }
                let began = Instant::now();
                let transaction = async {
                    producer.begin()?;
                    for output in outputs {
                        drop(producer.send(output).await?);
                    }
                    producer.send_offsets(group, Some(consumer.member()), changed).await?;
                    producer.commit().await
                };
                let outcome = transaction.await;
                telemetry::committed(group, began.elapsed(), outcome.is_ok());
                match outcome {
                    Ok(()) => *committed = offsets,
                    // If this fails too, the next producer or the timeout ends the transaction.
                    Err(_) => drop(producer.abort().await),
                }
                Ok(outcome?)
            }
        }
    }

    /// Another member may commit other offsets for these partitions.
    pub(super) fn forget(&mut self, partitions: &[Partition]) {
        if let Self::Transactions { committed, .. } = self {
            committed.retain(|id, _| !partitions.contains(id));
        }
    }
}
