//! The audit topic: its creation and settings, and the calls that its leader serves.

use std::{sync::Arc, time::Duration};

use tidemark_controller::{AlterTopic, Command, Image};
use tidemark_node::{coordinators::topics::ensure_with, timeout};
use tidemark_partitions::{
    shard::{self, AppendRequest},
    view::PartitionView,
};
use tidemark_protocol::{
    Compression, ErrorCode, Failure, TopicPartition,
    batch::{Batch, BatchBuilder},
    ids::AUDIT_TOPIC,
    messages::{
        Acks, AuditCall, AuditChange, AuditEvent, AuditOutcome, AuditStoreRequest,
        AuditStoreResponse, Durability, TopicSettings,
    },
};
use tidemark_runtime::{config::NodeConfig, metrics::Protocol};
use tidemark_security::audit::{Action, format, node_actor};
use tokio::sync::oneshot;

use super::{search, writer};
use crate::{broker::Broker, list_offsets};

const TIMEOUT_MS: u32 = 5_000;
/// Retention deletes whole segments, so each holds about this share of what is retained.
const SEGMENTS: u64 = 16;
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
const SEGMENT_BYTES_MAX: u64 = 64 << 20;
const SEGMENT_MS_MIN: u64 = 1_000;

/// Whether this node stores its events in the topic.
pub fn is_enabled(config: &NodeConfig) -> bool {
    !config.audit_retention.is_zero()
}

/// The topic's only partition.
pub(super) fn partition(image: &Image) -> Option<TopicPartition> {
    image.topic(AUDIT_TOPIC).map(|topic| TopicPartition { topic_id: topic.id, partition: 0 })
}

fn retention_ms(config: &NodeConfig) -> u64 {
    u64::try_from(config.audit_retention.as_millis()).unwrap_or(u64::MAX)
}

fn segment_ms(config: &NodeConfig) -> u64 {
    (retention_ms(config) / SEGMENTS).max(SEGMENT_MS_MIN)
}

/// The settings that follow from this node's configuration.
fn retention(config: &NodeConfig) -> TopicSettings {
    let retention_bytes = config.audit_retention_bytes;
    let settings = [
        ("retention_ms", retention_ms(config)),
        ("retention_bytes", retention_bytes),
        ("segment_ms", segment_ms(config)),
        ("segment_bytes", (retention_bytes / SEGMENTS).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)),
    ];
    settings.into_iter().map(|(name, value)| (name.to_owned(), value.to_string())).collect()
}

pub(super) async fn ensure(broker: &Broker) -> Result<(), Failure> {
    let mut settings = retention(&broker.config);
    settings.insert("cleanup_policy".to_owned(), "delete".to_owned());
    // A segment is at least as large as this.
    settings.insert("max_batch_bytes".to_owned(), SEGMENT_BYTES_MIN.to_string());
    ensure_with(broker, AUDIT_TOPIC, settings, TIMEOUT_MS).await.map(drop)
}

/// Applies this node's retention to the topic if it is the leader. Only one node does so, because
/// their settings differ during a rolling restart.
pub(super) async fn apply_retention(broker: &Broker) {
    let image = broker.image();
    let Some(topic) = image.topic(AUDIT_TOPIC) else { return };
    let mut set = retention(&broker.config);
    let stored = topic.settings();
    set.retain(|name, value| stored.get(name) != Some(value));
    if set.is_empty() || topic.partition(0).is_none_or(|it| it.leader != Some(broker.id)) {
        return;
    }
    let (actor, action) = (node_actor(broker.id), Action::TopicConfigure.name());
    let mut event = AuditEvent::new(actor, action, AUDIT_TOPIC, AuditOutcome::Success);
    for (name, value) in &set {
        let old = stored.get(name).cloned();
        event.changes.push(AuditChange::new(name.clone(), old, Some(value.clone())));
    }
    let name = AUDIT_TOPIC.to_owned();
    let command = AlterTopic { name, set, unset: Vec::new(), validate_only: false, given: None };
    match broker.change_metadata(Command::AlterTopic(command), TIMEOUT_MS).await {
        Ok(_) => broker.audit_log.record(event),
        Err(failure) => tracing::debug!(%failure, "cannot change the audit topic's retention yet"),
    }
}

/// Records a heartbeat if this node leads the topic and it has no recent event. A search is complete
/// only if an event from before its period remains, which retention would otherwise delete.
pub(super) async fn record_heartbeat(broker: &Broker) {
    let Ok(view) = view(broker) else { return };
    let (Ok(_), Ok(end)) = (view.leader_epoch(None), view.latest_offset()) else { return };
    let since_ms = broker.clock.wall_ms().saturating_sub_unsigned(segment_ms(&broker.config));
    if let Ok(None) = list_offsets::search(broker, &view, since_ms, end).await {
        let (actor, action) = (node_actor(broker.id), Action::AuditHeartbeat.name());
        broker.audit_log.record(AuditEvent::new(actor, action, "", AuditOutcome::Success));
    }
}

/// Has the topic's leader serve an append or a read.
pub(super) async fn ask_leader(
    broker: &Broker,
    call: AuditCall,
) -> Result<AuditStoreResponse, Failure> {
    let image = broker.image();
    match partition(&image).and_then(|id| image.partition(id)?.leader) {
        Some(leader) if leader == broker.id => serve(broker, call).await,
        Some(leader) => {
            let (request, wait) = (AuditStoreRequest::new(call), timeout(TIMEOUT_MS));
            broker.control.peers().call(leader, &request, wait + Duration::from_secs(1)).await
        }
        None => Err(no_leader()),
    }
}

/// Serves the call of a node, which may be this one.
pub async fn serve(broker: &Broker, call: AuditCall) -> Result<AuditStoreResponse, Failure> {
    let mut response = AuditStoreResponse::default();
    match call {
        AuditCall::Flush => response.stored_end = writer::flush(broker).await?,
        AuditCall::Append { events } => response.stored_end = append(broker, &events).await?,
        AuditCall::Read { request, stored_end } => {
            response.page = Box::pin(search::read_page(broker, &request, stored_end)).await?;
        }
        _ => return Err(Failure::new(ErrorCode::UnsupportedApi, "upgrade this node")),
    }
    Ok(response)
}

pub(super) fn view(broker: &Broker) -> Result<Arc<PartitionView>, Failure> {
    broker.find_partition(partition(&broker.image()).ok_or_else(no_leader)?)
}

fn no_leader() -> Failure {
    let message = format!("the audit topic {AUDIT_TOPIC} has no leader");
    Failure::new(ErrorCode::NotReady, message)
}

/// Returns the offset after the events, once they are committed.
async fn append(broker: &Broker, events: &[AuditEvent]) -> Result<u64, Failure> {
    let view = view(broker)?;
    let mut builder = BatchBuilder::with_capacity(Compression::None, 0);
    let now_ms = broker.clock.wall_ms();
    for event in events {
        // A search begins at the first record that is not older than its period, and takes the
        // record before it as proof that retention has deleted nothing newer. So timestamps must
        // follow the order of the log, even for an event that is stored late.
        builder.push(event.last_ms.max(now_ms), None, Some(&format::encode(event)), &[]);
    }
    let batch = builder.build().and_then(|mut bytes| Batch::parse(&mut bytes));
    let batch = batch.map_err(|it| Failure::new(ErrorCode::InvalidRequest, it.to_string()))?;
    let (reply, outcome) = oneshot::channel();
    let request = AppendRequest {
        partition: view.id,
        batches: [batch].into(),
        leader_epoch: None,
        received: None,
        base_offset: None,
        transactional_id: None,
        keeps_epoch: false,
        orders_retries: false,
        acks: Acks::All,
        durability: Durability::Topic,
        deadline_ms: broker.clock.monotonic_ms() + u64::from(TIMEOUT_MS),
        protocol: Protocol::Native,
        queued_at: broker.clock.now(),
        reply: shard::Reply::Alone(reply),
    };
    view.shard.send(shard::Command::Produce(request)).await?;
    let stopping = |_| Failure::new(ErrorCode::NotReady, "the broker is stopping");
    let receipt = outcome.await.map_err(stopping)??;
    Ok(receipt.base_offset + u64::from(receipt.record_count))
}
