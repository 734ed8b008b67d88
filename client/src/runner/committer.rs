//! Stores finished work: the outputs of records, and the offsets after those records.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidemark_protocol::{Offset, PartitionIndex};
use tokio::time::Instant;

use super::{
    Guarantee, RunError,
    handler::Refused,
    outputs::{Input, Output},
};
use crate::{
    Client, ConsumeError, GroupConfig, GroupConsumer, GroupError, ProduceError, Producer,
    TransactionError, TransactionalConfig, TransactionalProducer, telemetry,
};

const TRANSACTION_INTERVAL: Duration = Duration::from_millis(100);
/// This timeout outlasts a failover. A transaction is open only while it is written, but the
/// transaction of a killed process holds back the readers of its output for this long.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) type Partition = (Arc<str>, PartitionIndex);
pub(super) type Offsets = BTreeMap<Partition, Offset>;

/// What the handlers had finished at one moment.
#[derive(Debug, Default)]
pub(super) struct Finished {
    pub(super) outputs: Vec<Output>,
    /// For each partition of the member, the offset after the last input record of these outputs
    /// and of all earlier ones.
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
        refused: &Refused,
    ) -> Result<(), RunError> {
        match self {
            Self::Offsets(producer) => {
                let mut deliveries = Vec::new();
                for Output { record, input, .. } in outputs {
                    deliveries.push((input, producer.send(record).await));
                }
                for (input, delivery) in deliveries {
                    let delivered = async { delivery?.await }.await;
                    delivered.map_err(|source| undelivered_letter(input, source))?;
                }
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
                    .map(|((topic, index), offset)| {
                        consumer.offset_of_owned(topic, *index, *offset)
                    })
                    .collect::<Result<_, _>>()?;
                if changed.is_empty() && outputs.is_empty() {
                    return Ok(());
                }
                let began = Instant::now();
                let transaction = async {
                    producer.begin()?;
                    write(producer, outputs, refused).await?;
                    producer.send_offsets_of(group, consumer.member_source(), changed).await?;
                    Ok(producer.commit().await?)
                };
                let outcome = transaction.await;
                telemetry::committed(group, began.elapsed(), outcome.is_ok());
                match outcome {
                    Ok(()) => {
                        refused.retain(|refusal| {
                            offsets
                                .get(&refusal.partition)
                                .is_none_or(|next| refusal.offset >= *next)
                        });
                        *committed = offsets;
                    }
                    // If this fails too, the next producer or the timeout ends the transaction.
                    Err(_) => drop(producer.abort().await),
                }
                outcome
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

fn undelivered_letter(
    Input { partition: (topic, partition), offset }: Input,
    source: ProduceError,
) -> RunError {
    RunError::DeadLetter { topic, partition, offset, source }
}

/// Writes the outputs of a transaction, and notes the inputs of those that are never accepted.
async fn write(
    producer: &mut TransactionalProducer,
    outputs: Vec<Output>,
    refused: &Refused,
) -> Result<(), RunError> {
    let mut deliveries = Vec::with_capacity(outputs.len());
    for Output { record, input, is_dead_letter } in outputs {
        match producer.send(record).await {
            Ok(delivery) => deliveries.push((input, is_dead_letter, Ok(delivery))),
            Err(TransactionError::Produce(error)) => {
                deliveries.push((input, is_dead_letter, Err(error)));
                break;
            }
            Err(error) => return Err(error.into()),
        }
    }
    let mut outcome = Ok(());
    for (input, is_dead_letter, delivery) in deliveries {
        let was_sent = delivery.is_ok();
        match async { delivery?.await }.await {
            Err(error) if error.is_fault_of_record() && is_dead_letter => {
                return Err(undelivered_letter(input, error));
            }
            Err(error) if error.is_fault_of_record() => {
                refused.add(input, error.clone());
                outcome = Err(RunError::Output(error));
            }
            Err(error) if !was_sent => {
                return outcome.and(Err(TransactionError::Produce(error).into()));
            }
            // The commit reports it, and knows what it means for the transaction.
            Err(_) => return outcome,
            Ok(_) => {}
        }
    }
    outcome
}
