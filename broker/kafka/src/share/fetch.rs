//! `ShareFetch` and `ShareAcknowledge`. The second is the first without the fetch.
//!
//! A temporary problem in a partition is answered without records and without an error, because the
//! consumers' `poll` throws on most error codes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use tidemark_connection::{Pending, Reply, Started};
use tidemark_coordinator::limits::{NAME_BYTES_MAX, SHARE_PARTITIONS_MAX};
use tidemark_node::queues::settings_of;
use tidemark_protocol::{
    ErrorCode, Failure, TopicId, TopicPartition,
    kafka::{
        Request, RequestError, ResponseError, StrBytes,
        messages::{ApiKey, GroupId, ShareAcknowledgeRequest, ShareFetchRequest},
        share::{Refusal, SharePartition, ShareResponse, acknowledgements},
    },
    messages::{Operation, QueueOutcome},
    queue::Acknowledgement,
};
use tidemark_queue::{Demand, Settings};
use tidemark_runtime::metrics::Protocol;
use tidemark_service::{
    queues::{
        acknowledge::{self, Uncommitted},
        fetch::{Fetch, Fetched},
        require_group,
    },
    throttle::FetchThrottle,
    timeout,
};
use tidemark_storage::disk::FileSlice;

use super::session::{CLOSING_EPOCH, Member, OPENING_EPOCH, Update};
use crate::{
    Context, KafkaHandler, code_by_id, fetch::with_files, leaders::Leaders, milliseconds,
    partition, reply::refused, unsigned,
};

/// The longest wait of an empty fetch in `record_limit` mode, if other brokers lead partitions of its
/// topics. Such a consumer asks one broker at a time.
const RECORD_LIMIT_WAIT: Duration = Duration::from_millis(50);
/// How long a fetch waits beyond its deadline for a scan. It delays the outcome of acknowledgements.
const CATCH_UP: Duration = Duration::from_millis(10);
/// `ShareAcquireMode`: `MaxRecords` is a strict limit (KIP-1206).
const RECORD_LIMIT: i8 = 1;

/// A request of either API.
struct Asked {
    update: Update,
    /// For every partition that the request names.
    acknowledgements: BTreeMap<TopicPartition, Result<Vec<Acknowledgement>, Failure>>,
    limits: FetchLimits,
}

/// The limits of a fetch. They are 0 in a request that only acknowledges.
#[derive(Clone, Copy, Default)]
struct FetchLimits {
    records: u32,
    bytes: u32,
    wait_ms: u32,
    /// Whether the fetch is in `record_limit` mode.
    is_strict: bool,
}

/// A request whose acknowledgements have been applied.
struct Accepted {
    member: Arc<Member>,
    settings: Settings,
    /// Those of the session.
    partitions: Vec<TopicPartition>,
    /// `None` for a partition without acknowledgements.
    named: Vec<(TopicPartition, Option<Result<Uncommitted, Failure>>)>,
}

pub(crate) fn begin(handler: &mut KafkaHandler, request: Request) -> Started {
    let (replier, context, held_bytes) = handler.open(&request);
    let (api, correlation) = (request.api.key, request.correlation);
    let asked = match decode(request) {
        Ok(asked) => asked,
        Err(error) => return handler.closing(error.to_string()),
    };
    let limits = asked.limits;
    let accepted = accept(handler, &context, api, asked);
    let pending = async move {
        let mut throttle = FetchThrottle::new(&context.broker, context.quota_id());
        let (mut response, payload) = match accepted {
            Ok(accepted) => respond(&context, api, accepted, limits, &mut throttle).await,
            Err(error) => {
                let mut response = ShareResponse::default();
                response.error = error;
                (response, Vec::new())
            }
        };
        let record_bytes = payload.iter().map(|slice| slice.len()).sum();
        let pause = throttle.wait(&context.broker, record_bytes).await;
        response.throttle_time_ms = milliseconds(pause);
        let reply = response.encode(api, context.version, correlation).map(|slices| {
            // Records are in the page cache, or have a lease of their own.
            let heap_bytes = slices.iter().map(Bytes::len).sum::<usize>() - record_bytes;
            Reply::new(Bytes::new(), with_files(slices, &payload)).holding(heap_bytes, None)
        });
        replier.finish(reply).with_pause(pause)
    };
    Started::Reply { held_bytes, pending: Pending::Waiting(Box::pin(pending)) }
}

fn decode(request: Request) -> Result<Asked, RequestError> {
    let id = |topic: uuid::Uuid, index| partition(TopicId(topic.into_bytes()), index);
    if request.api.key == ApiKey::ShareAcknowledge {
        let request: ShareAcknowledgeRequest = request.decode()?;
        let mut asked =
            Asked::new(request.group_id, request.member_id, request.share_session_epoch);
        for topic in &request.topics {
            for one in &topic.partitions {
                let batches = one.acknowledgement_batches.iter();
                let batches =
                    batches.map(|it| (it.first_offset, it.last_offset, &*it.acknowledge_types));
                asked.name(id(topic.topic_id, one.partition_index), acknowledgements(batches));
            }
        }
        return Ok(asked);
    }
    let request: ShareFetchRequest = request.decode()?;
    let mut asked = Asked::new(request.group_id, request.member_id, request.share_session_epoch);
    for topic in &request.topics {
        for one in &topic.partitions {
            let batches = one.acknowledgement_batches.iter();
            let batches =
                batches.map(|it| (it.first_offset, it.last_offset, &*it.acknowledge_types));
            asked.name(id(topic.topic_id, one.partition_index), acknowledgements(batches));
        }
    }
    asked.update.added = asked.acknowledgements.keys().copied().collect();
    for topic in &request.forgotten_topics_data {
        asked
            .update
            .forgotten
            .extend(topic.partitions.iter().map(|index| id(topic.topic_id, *index)));
    }
    asked.limits = FetchLimits {
        records: unsigned(request.max_records),
        bytes: unsigned(request.max_bytes),
        wait_ms: unsigned(request.max_wait_ms),
        is_strict: request.share_acquire_mode == RECORD_LIMIT,
    };
    Ok(asked)
}

impl Asked {
    fn new(group: Option<GroupId>, member: Option<StrBytes>, epoch: i32) -> Self {
        let group = group.unwrap_or_default().to_string();
        let member = member.unwrap_or_default().to_string();
        let update = Update { group, member, epoch, added: Vec::new(), forgotten: Vec::new() };
        Self { update, acknowledgements: BTreeMap::new(), limits: FetchLimits::default() }
    }

    fn name(
        &mut self,
        id: TopicPartition,
        acknowledgements: Result<Vec<Acknowledgement>, Failure>,
    ) {
        let twice = || Err(Failure::new(ErrorCode::InvalidRequest, "the partition is named twice"));
        self.acknowledgements
            .entry(id)
            .and_modify(|known| *known = twice())
            .or_insert(acknowledgements);
    }

    fn check(&self) -> Result<(), Failure> {
        let has_any = |all: &Result<Vec<_>, _>| !all.as_ref().is_ok_and(Vec::is_empty);
        let why = if !(1..=NAME_BYTES_MAX).contains(&self.update.member.len()) {
            format!("the member's id must have 1 to {NAME_BYTES_MAX} bytes")
        } else if self.acknowledgements.len() > SHARE_PARTITIONS_MAX {
            format!("a request can name {SHARE_PARTITIONS_MAX} partitions")
        } else if self.update.epoch == OPENING_EPOCH && self.acknowledgements.values().any(has_any)
        {
            "a request that opens a share session cannot acknowledge records".to_owned()
        } else {
            return Ok(());
        };
        Err(Failure::new(ErrorCode::InvalidRequest, why))
    }
}

/// Updates the session and applies the acknowledgements, before the connection's next request begins.
fn accept(
    handler: &mut KafkaHandler,
    context: &Context,
    api: ApiKey,
    asked: Asked,
) -> Result<Accepted, Refusal> {
    let (broker, image) = (&context.broker, context.broker.image());
    let of_request = |failure: Failure| Some((refused(context, api, &failure), failure.message));
    let of_session = |error: ResponseError| Some((error.code(), error.to_string()));
    require_group(broker, &image, Operation::Read, &asked.update.group).map_err(of_request)?;
    if api == ApiKey::ShareAcknowledge && asked.update.epoch == OPENING_EPOCH {
        return Err(of_session(ResponseError::InvalidShareSessionEpoch));
    }
    asked.check().map_err(of_request)?;
    let fetches = asked.limits.records > 0 && asked.update.epoch != CLOSING_EPOCH;
    let (member, mut partitions) =
        handler.share_sessions.update(broker, asked.update).map_err(of_session)?;
    partitions.retain(|_| fetches);
    let settings = settings_of(broker, &image, &member.group);
    let apply = |id, all: Vec<Acknowledgement>| {
        let ended = all.iter().filter(|one| one.outcome != QueueOutcome::Renew);
        member.acknowledged(ended.map(|one| one.offsets.end - one.offsets.start).sum());
        acknowledge::begin(broker, &member.group, id, member.holder, settings.lock_ms, &all)
    };
    let named = asked.acknowledgements.into_iter().map(|(id, all)| match all {
        Ok(all) if all.is_empty() => (id, None),
        all => (id, Some(all.and_then(|all| apply(id, all)))),
    });
    let named = named.collect();
    Ok(Accepted { member, settings, partitions, named })
}

/// Waits for the commit of the acknowledgements, and then fetches. With key order, the response may thus
/// have the successors of the records that the request accepts.
async fn respond(
    context: &Context,
    api: ApiKey,
    Accepted { member, settings, partitions, named }: Accepted,
    limits: FetchLimits,
    throttle: &mut FetchThrottle,
) -> (ShareResponse, Vec<FileSlice>) {
    let (broker, mut outcomes) = (&context.broker, Vec::with_capacity(named.len()));
    let mut max_wait = timeout(limits.wait_ms).min(member.wait_max());
    for (id, applied) in named {
        let Some(applied) = applied else {
            outcomes.push((id, Ok(())));
            continue;
        };
        // The member learns the outcome at once, even without records.
        max_wait = Duration::ZERO;
        outcomes.push((id, async { applied?.committed().await }.await));
    }
    if limits.is_strict && has_other_leaders(context, &partitions) {
        max_wait = max_wait.min(RECORD_LIMIT_WAIT);
    }
    let fetch = Fetch {
        broker,
        group: &member.group,
        settings: &settings,
        partitions: &partitions,
        demand: Demand::new(member.holder, limits.records.into(), settings.lock_ms),
        confirmed_gaps: None,
        max_bytes: throttle.limit(limits.bytes) as usize,
        limits_records: limits.is_strict,
        max_wait,
        catch_up: CATCH_UP,
        is_sessionless: false,
        protocol: Protocol::Kafka,
    };
    let fetched =
        if partitions.is_empty() { Fetched::default() } else { fetch.run(throttle).await };
    member.sent(fetched.records());
    let (mut response, payload) = show(context, api, outcomes, fetched);
    response.lock_ms = i32::try_from(settings.lock_ms).unwrap_or(i32::MAX);
    (response, payload)
}

fn has_other_leaders(context: &Context, partitions: &[TopicPartition]) -> bool {
    let (image, me) = (context.broker.image(), Some(context.broker.id));
    let of_topics = partitions.chunk_by(|left, right| left.topic_id == right.topic_id);
    let mut topics = of_topics.filter_map(|some| image.topic_by_id(some[0].topic_id));
    topics.any(|topic| topic.partitions.iter().any(|partition| partition.leader != me))
}

/// The response, and its records in the order in which it has them.
fn show(
    context: &Context,
    api: ApiKey,
    outcomes: Vec<(TopicPartition, Result<(), Failure>)>,
    mut fetched: Fetched,
) -> (ShareResponse, Vec<FileSlice>) {
    let (image, mut leaders) = (context.broker.image(), Leaders::new(&context.broker));
    let mut refuse = |id: TopicPartition, shown: &mut SharePartition, failure: Failure| {
        if failure.code == ErrorCode::NotLeader {
            shown.leader = leaders.of(id);
        }
        Some((code_by_id(&image, id.topic_id, refused(context, api, &failure)), failure.message))
    };
    let (mut partitions, mut payload) =
        (BTreeMap::<TopicPartition, SharePartition>::new(), Vec::new());
    for (id, outcome) in outcomes {
        let shown = partitions.entry(id).or_default();
        shown.acknowledge_error = outcome.err().and_then(|failure| refuse(id, shown, failure));
    }
    for (id, failure) in fetched.failures {
        let shown = partitions.entry(id).or_default();
        shown.fetch_error = refuse(id, shown, failure);
    }
    fetched.deliveries.sort_by_key(|delivery| delivery.queue.view.id);
    for delivery in fetched.deliveries {
        let shown = partitions.entry(delivery.queue.view.id).or_default();
        shown.records = delivery.batches.iter().map(|slice| slice.bytes().clone()).collect();
        shown.acquired = delivery.ranges;
        payload.extend(delivery.batches);
    }
    let mut response = ShareResponse::default();
    (response.partitions, response.endpoints) =
        (partitions.into_iter().collect(), leaders.endpoints());
    (response, payload)
}
