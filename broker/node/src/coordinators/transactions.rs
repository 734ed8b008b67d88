//! Adapts transaction coordinators to the host, and handles their effects.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidemark_controller::Image;
use tidemark_coordinator::{
    LoadError, Now, Record, Token, TransactionConfig, TransactionCoordinator, TransactionLoader,
    limits::TRANSACTIONS_MAX,
    memory::{MemoryUse, TRANSACTIONAL_ID_BYTES},
    transactions::{
        AbortCause, MarkerResult, Markers, MarkersWritten, TransactionEffect, TransactionRequest,
        TransactionResponse,
    },
};
use tidemark_partitions::unconfirmed::Started;
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, PartitionIndex, TopicPartition,
    messages::{WriteMarkersRequest, WriteMarkersResponse},
    quantity::millis,
};
use tidemark_runtime::{memory::state::Share, metrics::TransactionEnd};
use tokio::time::sleep;

use super::{CarryOut, Coordinator, Coordinators, DecisionOf, Start, topics};
use crate::{
    Node,
    coordinators::{markers::write_markers, producer_ids},
};

/// How long the leaders of partitions have for markers. After a while the coordinator asks for them
/// again.
const MARKERS_TIMEOUT_MS: u32 = 10_000;
/// How long one attempt to get producer ids may take, and the pause before the next.
const IDS_TIMEOUT: Duration = Duration::from_secs(5);
const IDS_PAUSE: Duration = Duration::from_millis(500);

impl Coordinator for TransactionCoordinator {
    const TOPIC: &'static str = topics::TRANSACTIONS;
    type Loader = TransactionLoader;
    type Config = TransactionConfig;
    type Request = TransactionRequest;
    type Response = TransactionResponse;
    type Effect = TransactionEffect;
    /// It knows nothing of the metadata.
    type MetadataView = ();

    fn metadata_view(_image: &Image) {}

    fn replay(
        loader: &mut TransactionLoader,
        offset: Offset,
        record: &Record,
    ) -> Result<(), LoadError> {
        loader.replay(offset, record)
    }

    fn finish(
        mut loader: TransactionLoader,
        start: Start<'_, Self>,
    ) -> Result<(Self, DecisionOf<Self>), LoadError> {
        // Epochs count elections: there are not so many.
        let coordinator_epoch = i32::try_from(start.leader_epoch).unwrap_or(i32::MAX);
        loader.distrust_below(start.unconfirmed_end);
        for (id, transaction) in loader.outdated_open_transactions() {
            tracing::error!(
                transactional_id = id,
                producer_id = transaction.producer_id,
                started_ms = transaction.started_ms,
                "aborting an open transaction, because the coordinator's log may have lost records; \
                 if they had its commit, it stays committed in the partitions that have the marker"
            );
        }
        let (mut machine, first) = loader.finish(
            start.first_offset,
            coordinator_epoch,
            start.config.clone(),
            start.now,
        )?;
        machine.keep_new_ids();
        Ok((machine, first))
    }

    fn started_transactions(&self) -> impl Iterator<Item = Started> {
        self.outdated_producers().map(|producer| Started { producer, start: 0 })
    }

    fn take_memory_use(&mut self) -> MemoryUse {
        self.take_memory_use()
    }

    /// A second abort could end the producer's next transaction.
    fn is_repeatable(request: &TransactionRequest) -> bool {
        !matches!(request, TransactionRequest::Abort { .. })
    }

    fn handle(&mut self, now: Now, token: Token, request: TransactionRequest) -> DecisionOf<Self> {
        self.handle(now, token, request)
    }

    fn on_timer(&mut self, now: Now) -> DecisionOf<Self> {
        self.on_timer(now)
    }

    /// Comes once, when it begins to serve: producer ids are asked for before they are needed.
    fn on_metadata_view(&mut self, _metadata_view: &()) -> DecisionOf<Self> {
        self.on_start()
    }
}

impl CarryOut for TransactionCoordinator {
    fn config(node: &Node) -> TransactionConfig {
        if let Some(sandbox) = &node.tasks.sandbox {
            return sandbox.limits().transactions.clone();
        }
        let timeout_ms_max = millis(node.config.transaction_timeout_max);
        // One broker may come to lead all coordinators.
        let bytes = node.memory.state.transactions.limit_bytes / topics::PARTITIONS as usize;
        TransactionConfig {
            ids_max: (bytes / TRANSACTIONAL_ID_BYTES).min(TRANSACTIONS_MAX),
            ended_kept_ms: millis(node.config.producer_idle_timeout)
                .max(TransactionConfig::default().ended_kept_ms),
            timeout_ms_max: u32::try_from(timeout_ms_max).unwrap_or(u32::MAX),
            ..TransactionConfig::default()
        }
    }

    fn memory(node: &Node) -> Option<&Share> {
        Some(&node.memory.state.transactions)
    }

    fn carry_out(
        coordinators: &Arc<Coordinators>,
        partition: PartitionIndex,
        effect: TransactionEffect,
    ) {
        let task_of = Arc::clone(coordinators);
        let shutdown = coordinators.node.tasks.shutdown().clone();
        match effect {
            // The coordinator asks again, until an operator has released it.
            TransactionEffect::SendMarkers(markers)
                if is_unconfirmed(&coordinators.node, partition, &markers) => {}
            TransactionEffect::SendMarkers(markers) => {
                coordinators.node.tasks.spawn("markers", async move {
                    shutdown.or_stop(send_markers(&task_of, partition, markers)).await;
                });
            }
            TransactionEffect::NeedProducerIds => {
                coordinators.node.tasks.spawn("producer-ids", async move {
                    shutdown.or_stop(get_producer_ids(&task_of, partition)).await;
                });
            }
            TransactionEffect::Aborted { id, producer, cause } => {
                let (end, why) = match cause {
                    AbortCause::TimedOut => (TransactionEnd::TimedOut, "it timed out"),
                    AbortCause::Operator => (TransactionEnd::Operator, "an operator requested it"),
                    AbortCause::Fenced => {
                        (TransactionEnd::Fenced, "another producer took over its transactional id")
                    }
                };
                coordinators.node.metrics.transactions().ended(end);
                tracing::warn!(
                    transactional_id = id,
                    producer_id = producer.producer_id,
                    why,
                    "a transaction was aborted"
                );
            }
        }
    }

    fn ended(_coordinators: &Coordinators, _partition: PartitionIndex) {}
}

/// Whether the markers could commit a later transaction, which the coordinator's log has lost.
fn is_unconfirmed(node: &Node, partition: PartitionIndex, markers: &Markers) -> bool {
    let is_listed = || {
        let topic_id = node.image().topic(topics::TRANSACTIONS)?.id;
        let view = node.partitions.get(TopicPartition { topic_id, partition })?;
        let producers = view.unconfirmed.producers(view.leader_epoch(None).ok()?);
        Some(producers.contains(&markers.producer.producer_id))
    };
    // After a change of leader, the successor sends them.
    markers.commit && markers.keeps_epoch && is_listed().unwrap_or(true)
}

/// Gets a block from the controller, however long that takes, unless the coordinator ends first.
async fn get_producer_ids(coordinators: &Arc<Coordinators>, partition: PartitionIndex) {
    loop {
        match producer_ids::block(&coordinators.node, IDS_TIMEOUT).await {
            Ok(block) => {
                // An error: it has ended, and the block is lost with it.
                let add = |machine: &mut TransactionCoordinator| machine.add_producer_ids(block);
                drop(coordinators.transactions.visit(partition, add).await);
                return;
            }
            Err(failure) => tracing::debug!(%failure, "no producer ids yet"),
        }
        sleep(IDS_PAUSE).await;
        if coordinators.transactions.visit(partition, |_machine| ()).await.is_err() {
            return;
        }
    }
}

/// Tells the leaders of all partitions, and the coordinator what they say. Once: it asks again for
/// what is left.
async fn send_markers(
    coordinators: &Arc<Coordinators>,
    partition: PartitionIndex,
    markers: Markers,
) {
    let image = coordinators.node.image();
    let mut by_leader: BTreeMap<BrokerId, Vec<TopicPartition>> = BTreeMap::new();
    let mut deleted = Vec::new();
    for id in &markers.partitions {
        match image.partition(*id) {
            Some(state) => {
                if let Some(leader) = state.leader {
                    by_leader.entry(leader).or_default().push(*id);
                }
            }
            // The metadata here is as new as the coordinator, which knows no partition that was not
            // in it before.
            None => deleted.push((*id, MarkerResult::TopicDeleted)),
        }
    }
    let telling = by_leader
        .into_iter()
        .map(|(leader, ids)| tell(coordinators, partition, &markers, leader, ids));
    join_all(telling).await;
    report(coordinators, partition, &markers, deleted).await;
}

/// Tells one leader, and the coordinator what it says.
async fn tell(
    coordinators: &Arc<Coordinators>,
    partition: PartitionIndex,
    markers: &Markers,
    leader: BrokerId,
    ids: Vec<TopicPartition>,
) {
    match ask_leader(coordinators, leader, markers, ids.clone()).await {
        Ok(answer) => {
            let is_stale = |it: &Result<(), Failure>| {
                it.as_ref().is_err_and(|it| it.code == ErrorCode::InvalidProducerEpoch)
            };
            let id = markers.id.clone();
            let visit = move |machine: &mut TransactionCoordinator| machine.is_retired_commit(&id);
            let had_them = answer.partitions.iter().any(is_stale)
                && coordinators.transactions.visit(partition, visit).await == Ok(true);
            let outcomes = answer.partitions.into_iter();
            let outcomes = outcomes.map(|it| if had_them && is_stale(&it) { Ok(()) } else { it });
            let results = ids.into_iter().zip(outcomes);
            let results = results.filter_map(|(id, outcome)| Some((id, result(outcome)?)));
            report(coordinators, partition, markers, results.collect()).await;
        }
        Err(failure) => tracing::debug!(leader, %failure, "markers are not written yet"),
    }
}

async fn ask_leader(
    coordinators: &Arc<Coordinators>,
    leader: BrokerId,
    markers: &Markers,
    partitions: Vec<TopicPartition>,
) -> Result<WriteMarkersResponse, Failure> {
    let request = WriteMarkersRequest {
        producer: markers.producer,
        coordinator_epoch: markers.coordinator_epoch,
        commit: markers.commit,
        partitions,
        timeout_ms: MARKERS_TIMEOUT_MS,
        keeps_epoch: markers.keeps_epoch,
    };
    if leader == coordinators.node.id {
        return write_markers(Arc::clone(coordinators), request).await;
    }
    let wait = Duration::from_millis(MARKERS_TIMEOUT_MS.into());
    coordinators
        .node
        .control
        .peers()
        .ask(leader, &request, wait)
        .await
        .map(|(answer, _payload)| answer)
}

/// What an answer means to the coordinator; `None`: that it has to ask again.
fn result(outcome: Result<(), Failure>) -> Option<MarkerResult> {
    match outcome {
        Ok(()) => Some(MarkerResult::Written),
        Err(failure) if failure.code == ErrorCode::TransactionCoordinatorFenced => {
            Some(MarkerResult::Fenced)
        }
        Err(failure) => {
            tracing::debug!(%failure, "a marker is not written yet");
            None
        }
    }
}

async fn report(
    coordinators: &Coordinators,
    partition: PartitionIndex,
    markers: &Markers,
    results: Vec<(TopicPartition, MarkerResult)>,
) {
    if results.is_empty() {
        return;
    }
    let Markers { number, producer, .. } = *markers;
    let written = MarkersWritten { id: markers.id.clone(), producer, number, results };
    let request = TransactionRequest::MarkersWritten(written);
    // An error: the next coordinator sends them again.
    drop(coordinators.transactions.ask(partition, request).await);
}
