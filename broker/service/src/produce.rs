//! Handles produce requests: validates the batches on the connection's task, submits them to their
//! shards, and responds once the required replicas have them.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use smallvec::SmallVec;
use tidemark_cluster::presence::leaders_decided;
use tidemark_controller::{Image, TopicDurability, settings::SchemaRules};
use tidemark_partitions::{
    refusals::{Received, Refusals, TopicHash},
    shard::{self, Batches, Command, Outcomes, ProduceOutcome, Replies, Reply, ShardBatch, Thread},
    view::{PartitionView, unknown_partition},
};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, TimestampMs, TopicPartition,
    batch::{Batch, BatchHeader, TimestampType, batches},
    messages::{Acks, Durability, Operation},
};
use tidemark_runtime::metrics::Protocol;
use tokio::{sync::oneshot, task::yield_now, time::timeout};

use crate::{
    Guarded, TIMEOUT_MS_MAX,
    broker::Broker,
    record_times::RefusedRecord,
    refuse_internal, transactional_id as named,
    validate::{BatchRejection, Expansion, validate},
    validate_schemas::validate_schemas,
};

/// Maximum wait for new metadata to be applied to the local partitions.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(1);

/// One value per partition of a request. Small requests have a single partition, which needs no
/// allocation.
pub type PerPartition<T> = SmallVec<T, 1>;

/// A produce request of either protocol.
#[derive(Debug)]
pub struct Produce {
    pub acks: Acks,
    pub durability: Durability,
    pub timeout_ms: u32,
    pub protocol: Protocol,
    /// The transactional id that transactional batches belong to.
    pub transactional_id: Option<Arc<str>>,
    /// Whether the producer's transactions share an epoch, as before KIP-890.
    pub keeps_epoch: bool,
    /// See [`shard::AppendRequest::orders_retries`].
    pub orders_retries: bool,
    /// The timeout starts here, or at the end of a wait for leadership.
    pub received_at: Instant,
    pub partition_data: PerPartition<PartitionData>,
}

impl Produce {
    fn wait_ms(&self) -> u64 {
        self.timeout_ms.min(TIMEOUT_MS_MAX).into()
    }
}

/// What a connection keeps between its produce requests.
pub struct ProduceSession {
    refusals: Arc<Refusals>,
    thread: Thread,
    has_written_through: bool,
}

impl ProduceSession {
    pub fn new(protocol: Protocol) -> Self {
        let refusals = Refusals::new(protocol);
        Self { refusals, thread: Thread::Network, has_written_through: false }
    }

    /// Whether the last request had batches that the write cache may not hold.
    pub fn has_written_through(&self) -> bool {
        self.has_written_through
    }

    /// Says whether the connection has a thread of its own.
    pub fn set_may_block(&mut self, may_block: bool) {
        self.thread = if may_block { Thread::Producer } else { Thread::Network };
    }
}

/// The outcome for one partition.
#[derive(Debug)]
pub struct Outcome {
    pub partition: TopicPartition,
    pub result: ProduceOutcome,
    /// If specific records caused the rejection: their indexes in the request, and the reasons.
    pub refused_records: Vec<RefusedRecord>,
    /// The log append time, if the broker assigned the timestamps.
    pub append_time_ms: Option<TimestampMs>,
}

/// Whether the client may write to any topic of the request.
pub(crate) fn is_authorized(outcomes: &[Outcome]) -> bool {
    let may_write = |outcome: &Outcome| {
        let code = outcome.result.as_ref().err().map(|failure| failure.code);
        !matches!(
            code,
            Some(
                ErrorCode::NotAuthenticated
                    | ErrorCode::TopicNotAuthorized
                    | ErrorCode::TransactionNotAuthorized
                    | ErrorCode::UnknownTopicOrPartition
            )
        )
    };
    outcomes.iter().any(may_write)
}

/// The batches for one partition.
#[derive(Clone, Debug)]
pub struct PartitionData {
    pub partition: TopicPartition,
    pub topic: TopicHash,
    pub leader_epoch: Option<LeaderEpoch>,
    pub batches: Bytes,
}

impl PartitionData {
    fn receive(&self, first: &BatchHeader, refusals: &Arc<Refusals>) -> Option<Received> {
        refusals.receive(self.topic, self.partition, first)
    }

    /// Rejects the batches before they have reached their shard.
    fn refuse(
        &self,
        mut rejection: BatchRejection,
        broker: &Broker,
        refusals: &Arc<Refusals>,
    ) -> Submitted {
        let records = claimed_records(&self.batches);
        broker.metrics.requests().records_rejected(rejection.failure.code, records);
        let first = BatchHeader::parse(&self.batches).ok();
        if let Some(received) = first.and_then(|first| self.receive(&first, refusals)) {
            rejection.failure = received.failed(rejection.failure, broker.clock.monotonic_ms());
        }
        Submitted::Refused(rejection)
    }
}

/// What a request says about its producer.
#[derive(Clone, Copy)]
struct Producer<'a> {
    transactional_id: Option<&'a Arc<str>>,
    protocol: Protocol,
}

/// Batches that have passed the checks of [`admit`].
struct Admitted {
    view: Arc<PartitionView>,
    batches: Batches,
    /// The schema rules that the batches still have to be validated against.
    schema_rules: Option<SchemaRules>,
    topic_durability: TopicDurability,
}

enum Submitted {
    Refused(BatchRejection),
    Queued { append_time_ms: Option<TimestampMs> },
}

/// A request that is queued in its shards' mailboxes. The shards start when its outcomes are
/// awaited, or when it is dropped. By then the connection has started all requests that it has
/// read, so they are appended together.
pub struct Producing {
    partitions: PerPartition<(TopicPartition, Submitted)>,
    work: ShardBatch,
    replies: oneshot::Receiver<Outcomes>,
}

/// Submits the batches to their shards, in call order. Waits only for room in the shards'
/// mailboxes, for a pending leadership change to this broker, for the memory to decompress very large
/// batches, and for schemas that this broker has not cached.
pub async fn begin(
    broker: &Guarded,
    mut image: Arc<Image>,
    produce: Produce,
    session: &mut ProduceSession,
) -> Producing {
    broker.activity().needs_leaders();
    session.has_written_through = false;
    let refusals = &session.refusals;
    let mut queued_at = produce.received_at;
    let led = produce.partition_data.iter().map(|data| broker.partitions.led(data.partition));
    let led: PerPartition<_> = led.collect();
    if led.iter().any(Option::is_none) {
        await_leadership(broker, &produce.partition_data).await;
        (image, queued_at) = (broker.image(), broker.clock.now());
    }
    let deadline_ms = broker.clock.monotonic_ms_at(queued_at) + produce.wait_ms();
    let Produce { transactional_id, protocol, .. } = produce;
    let producer = Producer { transactional_id: transactional_id.as_ref(), protocol };
    let mut begun = PerPartition::with_capacity(produce.partition_data.len());
    let mut work = ShardBatch::on(session.thread);
    let (request_replies, replies) = Replies::new(produce.partition_data.len());
    let request_bytes = produce.partition_data.iter().map(|data| data.batches.len()).sum();
    let mut expansion = Expansion::inline(&broker.memory, request_bytes);
    for (data, led) in produce.partition_data.iter().zip(led) {
        let id = data.partition;
        let mut admitted = admit(broker, &image, data, led, producer, &mut expansion);
        let is_large = expansion.take_exceeded();
        if is_large {
            admitted = Box::pin(admit_large(broker, &image, data, producer)).await;
        } else if expansion.take_yield() {
            yield_now().await;
        }
        if let Ok(Admitted { batches, schema_rules: Some(rules), .. }) = &admitted
            && let Some(topic) = image.topic_by_id(id.topic_id)
            && let Err(refusal) =
                Box::pin(validate_schemas(broker, topic, *rules, batches, is_large)).await
        {
            admitted = Err(refusal);
        }
        let Admitted { view, batches, topic_durability, .. } = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => {
                begun.push((id, data.refuse(refusal, broker, refusals)));
                continue;
            }
        };
        session.has_written_through |= writes_through(produce.acks, topic_durability);
        let transactional_id = transactional_id.clone().filter(|_| any_transactional(&batches));
        let first = batches.first().map(|batch| &batch.header);
        let append_time_ms = first.and_then(append_time_ms);
        let request = shard::AppendRequest {
            partition: id,
            received: first.and_then(|first| data.receive(first, refusals)),
            batches,
            leader_epoch: data.leader_epoch,
            base_offset: None,
            transactional_id,
            keeps_epoch: produce.keeps_epoch,
            orders_retries: produce.orders_retries,
            acks: produce.acks,
            durability: produce.durability,
            deadline_ms,
            protocol,
            queued_at,
            reply: Reply::Part { request: Arc::clone(&request_replies), index: begun.len() },
        };
        let queued = match work.add(&view.shard, Command::Produce(request)).await {
            Ok(()) => Submitted::Queued { append_time_ms },
            Err(failure) => data.refuse(failure.into(), broker, refusals),
        };
        begun.push((id, queued));
    }
    Producing { partitions: begun, work, replies }
}

/// Whether batches are acknowledged before the flush that would make cached ones safe.
fn writes_through(acks: Acks, durability: TopicDurability) -> bool {
    acks != Acks::All || durability == TopicDurability::Memory
}

fn any_transactional(batches: &[Batch]) -> bool {
    batches.iter().any(|batch| batch.header.is_transactional())
}

/// The timestamp that the broker has assigned to the batch, if any.
fn append_time_ms(header: &BatchHeader) -> Option<TimestampMs> {
    (header.timestamp_type() == TimestampType::LogAppend).then_some(header.max_timestamp)
}

/// Waits for a pending leadership change to this broker, which a client may have learned of from
/// another broker first. A rejected client would back off before it retries.
async fn await_leadership(broker: &Broker, partition_data: &[PartitionData]) {
    let leaders = |image: &Image| {
        let known = partition_data.iter().filter_map(|data| image.partition(data.partition));
        let held = known.filter(|partition| partition.isr.contains(&broker.id));
        held.filter_map(|partition| partition.leader).collect()
    };
    leaders_decided(broker.control.peers(), broker.id, broker.images.clone(), leaders).await;
    let index = broker.image().metadata_index();
    let mut assigned = broker.assigned.clone();
    let applied = assigned.wait_for(|assigned| *assigned >= index);
    // After the timeout, the request proceeds with the current state.
    timeout(LEADERSHIP_TIMEOUT, applied).await.ok();
}

impl Producing {
    /// Awaits the outcomes, in partition order. Borrows `self`, so that the request's future does
    /// not store a second copy of it.
    pub async fn outcomes(&mut self) -> PerPartition<Outcome> {
        // This starts the shards.
        drop(std::mem::take(&mut self.work));
        let replies = (&mut self.replies).await.expect("`Replies` sends when it is dropped");
        let mut outcomes = PerPartition::with_capacity(self.partitions.len());
        for ((partition, one), reply) in self.partitions.drain(..).zip(replies) {
            let (result, refused_records, append_time_ms) = match one {
                Submitted::Refused(BatchRejection { failure, records }) => {
                    (Err(failure), records, None)
                }
                Submitted::Queued { append_time_ms } => {
                    (reply.unwrap_or_else(|| Err(unknown())), Vec::new(), append_time_ms)
                }
            };
            outcomes.push(Outcome { partition, result, refused_records, append_time_ms });
        }
        outcomes
    }
}

fn unknown() -> Failure {
    Failure::new(
        ErrorCode::NotLeaderAfterAppend,
        "the broker stopped before the outcome was known; the records may yet become readable",
    )
}

/// Like [`admit`], for batches that decompress to more than a network thread may hold.
async fn admit_large(
    broker: &Guarded,
    image: &Arc<Image>,
    data: &PartitionData,
    Producer { transactional_id, protocol }: Producer<'_>,
) -> Result<Admitted, BatchRejection> {
    let owned = (broker.clone(), Arc::clone(image), data.clone(), transactional_id.cloned());
    let work = move || {
        let (broker, image, data, transactional_id) = owned;
        let producer = Producer { transactional_id: transactional_id.as_ref(), protocol };
        admit(&broker, &image, &data, None, producer, &mut Expansion::unlimited())
    };
    broker.memory.decompress(&broker.tasks, work).await?
}

/// Runs all checks that do not need the partition's shard. `led` is the partition, if this broker
/// was already found to lead it.
fn admit(
    broker: &Guarded,
    image: &Image,
    data: &PartitionData,
    led: Option<Arc<PartitionView>>,
    Producer { transactional_id, protocol }: Producer<'_>,
    expansion: &mut Expansion,
) -> Result<Admitted, BatchRejection> {
    let id = data.partition;
    broker.require_id(image, Operation::Write, id.topic_id)?;
    let topic = image.topic_by_id(id.topic_id).ok_or_else(|| unknown_partition(id))?;
    refuse_internal(&topic.name, "produced to")?;
    image.refuse_mirrored(topic, "produced to")?;
    if let Some(leader) = topic.partition(id.partition).and_then(|partition| partition.leader)
        && leader != broker.id
    {
        // Checked before this broker's state: a full local disk is irrelevant when another broker
        // is the leader.
        let message = format!("broker {leader} leads {}/{}", topic.name, id.partition);
        return Err(Failure::new(ErrorCode::NotLeader, message).into());
    }
    broker.require_unreplaced(topic, id.partition, ErrorCode::NotLeader)?;
    let view = led.map_or_else(|| broker.find_partition(image, Operation::Write, id), Ok)?;
    if let Some(promoted) = image.promoted_at(id)
        && view.leader_epoch(None)? < promoted.epoch
    {
        // Clients are told that the earlier epochs have ended.
        let message = format!("{} is just being promoted", view.name());
        return Err(Failure::new(ErrorCode::NotLeader, message).into());
    }
    let batches = validate(&data.batches, &topic.config, protocol, &broker.clock, expansion)?;
    let transactional = batches.iter().filter(|batch| batch.header.is_transactional());
    let mut producers = transactional.map(|it| (it.header.producer_id, it.header.producer_epoch));
    let first = producers.next();
    if first.is_some() {
        let Some(transactional_id) = transactional_id else {
            let message = "a transactional batch needs the transactional id in its request";
            return Err(Failure::new(ErrorCode::InvalidRequest, message).into());
        };
        broker.require_by(image, Operation::Write, named(transactional_id))?;
    }
    // The coordinator verifies a single producer for the whole request.
    if producers.any(|other| Some(other) != first) {
        let message = "transactional batches of several producers cannot be in one request";
        return Err(Failure::new(ErrorCode::InvalidRequest, message).into());
    }
    let schema_rules = SchemaRules::of(&topic.given);
    Ok(Admitted { view, batches, schema_rules, topic_durability: topic.config.durability })
}

/// The number of records that rejected batches claim to have, for the metrics.
fn claimed_records(bytes: &Bytes) -> u64 {
    let headers = batches(bytes.clone()).filter_map(Result::ok);
    headers.map(|batch| u64::from(batch.header.record_count)).sum()
}
