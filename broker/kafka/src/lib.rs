//! The Kafka protocol handler: translates Kafka's requests into calls to `service`, and the results
//! into Kafka's responses.
//!
//! [`KafkaHandler::begin_request`] dispatches each API to a submodule. Nothing here decides anything
//! about topics, logs or groups. Only this crate knows Kafka's wire conventions: topic names
//! instead of ids, numeric error codes, -1 for "none".

#![expect(missing_debug_implementations, reason = "many types hold futures or sockets")]

mod admin;
mod api_versions;
mod coordinator;
mod divergence;
mod fetch;
mod groups;
mod head;
mod leader_epochs;
mod leaders;
mod list_offsets;
mod message_sets;
mod metadata;
mod mistakes;
mod produce;
mod reply;
mod security;
mod share;
mod standby;
mod transactions;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::{Future, ready},
    ops::RangeInclusive,
    sync::Arc,
    time::Duration,
};

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use tidemark_connection::{
    Closed, Connection, FramingError, Inspection, Order, Pending, ProducerThreads, ProtocolHandler,
    Reply, Started,
};
use tidemark_controller::{Image, Topic};
use tidemark_mirror::Mirrors;
use tidemark_protocol::{
    TopicId, TopicPartition,
    kafka::{
        Decodable, Encodable, HeaderVersion, Message, Request, RequestError, ResponseError,
        StrBytes, decode_request, messages::ApiKey, streams,
    },
    messages::{Isolation, MetadataRequest, MetadataResponse, Operation, WantedState},
};
use tidemark_runtime::metrics::{Protocol, Timing};
use tidemark_security::access::{AnonymousAccess, Caller, ConnectionSlot, Identity};
use tidemark_service::{
    Guarded, HIDDEN, broker::Broker, fetch::Redirects, produce::ProduceSession,
    throttle::Reservation,
};

use self::{
    admin::{
        cluster, configs, create_topics, elections, features, log_dirs, quorum, quotas,
        reassignments, topic_partitions, topics,
    },
    groups::{classic, consumer, offsets},
    reply::Replier,
    security::{
        acls, credentials, delegation_tokens,
        sasl::{self, Incoming},
    },
    transactions::producer_id,
};

/// Time limit for requests that carry none. It is the default of Kafka's clients.
const TIMEOUT_MS: u32 = 30_000;

/// What a client has called itself in `ApiVersions`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientKind {
    /// A mirror of another cluster, which needs the batches as they are stored.
    Mirror,
    /// Apache Kafka's Java client.
    Java,
    Other,
}

/// One client connection in the Kafka protocol.
pub struct KafkaHandler {
    pub broker: Guarded,
    mirrors: Arc<Mirrors>,
    logins: sasl::Logins,
    /// The last client id, in memory of its own.
    client_id: StrBytes,
    /// Whether a password that it carries cannot be overheard.
    is_private: bool,
    client: ClientKind,
    /// Whether it has carried a `Produce` request.
    has_produced: bool,
    is_encrypted: bool,
    request_bytes_max: usize,
    /// When the connection was opened, on the monotonic clock.
    opened_ms: u64,
    /// The quota that is reserved for the next request.
    reservation: Option<Reservation>,
    fetch_session: fetch::SessionSlot,
    redirects: Redirects,
    produce_session: ProduceSession,
    share_sessions: share::session::Sessions,
}

/// What a handler receives besides its request.
#[derive(Clone)]
struct Context {
    broker: Guarded,
    is_private: bool,
    client: ClientKind,
    has_produced: bool,
    version: i16,
    client_id: Option<StrBytes>,
}

/// Serves a connection until it ends or `stop` completes. The future is boxed, so that this crate
/// compiles the request path, and not the caller's.
pub fn serve(
    connection: Connection<KafkaHandler>,
    threads: ProducerThreads,
    stop: BoxFuture<'static, Closed>,
) -> BoxFuture<'static, Closed> {
    Box::pin(connection.run_with(threads, stop))
}

impl KafkaHandler {
    pub fn new(
        broker: Arc<Broker>,
        mirrors: Arc<Mirrors>,
        caller: Caller,
        is_encrypted: bool,
    ) -> Self {
        let is_private = is_encrypted || caller.peer_ip.to_canonical().is_loopback();
        let request_bytes_max =
            usize::try_from(broker.config.max_kafka_request_bytes).unwrap_or(usize::MAX);
        Self {
            opened_ms: broker.clock.monotonic_ms(),
            broker: Guarded::naming_resources(broker, caller),
            mirrors,
            logins: sasl::Logins::default(),
            client_id: StrBytes::default(),
            is_private,
            client: ClientKind::Other,
            has_produced: false,
            is_encrypted,
            request_bytes_max,
            reservation: None,
            fetch_session: fetch::SessionSlot::default(),
            redirects: Redirects::default(),
            produce_session: ProduceSession::new(Protocol::Kafka),
            share_sessions: share::session::Sessions::default(),
        }
    }

    async fn begin_request(&mut self, request: Request) -> Started {
        match request.api.key {
            ApiKey::Produce => produce::begin(self, request).await,
            ApiKey::Fetch => fetch::begin(self, request),
            ApiKey::ListOffsets => self.answer(request, list_offsets::list_offsets),
            ApiKey::Metadata => self.answer(request, metadata::metadata),
            ApiKey::OffsetCommit => self.answer_in_line(request, offsets::commit_offsets).await,
            ApiKey::OffsetFetch => self.answer(request, offsets::fetch_offsets),
            ApiKey::FindCoordinator => self.answer(request, coordinator::find_coordinators),
            ApiKey::JoinGroup => self.answer_in_line(request, classic::join_group).await,
            ApiKey::Heartbeat => self.answer_in_line(request, classic::heartbeat).await,
            ApiKey::LeaveGroup => self.answer_in_line(request, classic::leave_group).await,
            ApiKey::SyncGroup => self.answer_in_line(request, classic::sync_group).await,
            ApiKey::ApiVersions => api_versions::answer(self, &request),
            ApiKey::CreateTopics => self.answer(request, create_topics::create_topics),
            ApiKey::DeleteTopics => self.answer(request, topics::delete_topics),
            ApiKey::DeleteRecords => self.answer(request, topics::delete_records),
            ApiKey::CreatePartitions => self.answer(request, topics::create_partitions),
            ApiKey::OffsetForLeaderEpoch => self.answer(request, leader_epochs::end_offsets),
            ApiKey::DescribeGroups => self.answer(request, groups::admin::describe_groups),
            ApiKey::ListGroups => self.answer(request, groups::admin::list_groups),
            ApiKey::DeleteGroups => self.answer(request, groups::admin::delete_groups),
            ApiKey::OffsetDelete => self.answer(request, groups::admin::delete_offsets),
            ApiKey::ConsumerGroupDescribe => {
                self.answer(request, groups::admin::describe_consumer_groups)
            }
            ApiKey::ConsumerGroupHeartbeat => {
                self.answer_in_line(request, consumer::heartbeat).await
            }
            ApiKey::AddPartitionsToTxn => self.answer(request, transactions::partitions::add),
            ApiKey::AddOffsetsToTxn => self.answer(request, transactions::add_offsets),
            ApiKey::EndTxn => self.answer(request, transactions::end_transaction),
            ApiKey::TxnOffsetCommit => self.answer(request, transactions::commit_offsets),
            ApiKey::DescribeTransactions => self.answer(request, transactions::admin::describe),
            ApiKey::ListTransactions => self.answer(request, transactions::admin::list),
            ApiKey::DescribeProducers => {
                self.answer(request, transactions::admin::describe_producers)
            }
            ApiKey::WriteTxnMarkers => self.answer(request, transactions::admin::write_markers),
            ApiKey::DescribeConfigs => self.answer(request, |context, request| {
                ready(configs::describe_configs(&context, request))
            }),
            ApiKey::AlterConfigs => self.answer(request, configs::alter_configs),
            ApiKey::IncrementalAlterConfigs => self.answer(request, configs::alter_incrementally),
            ApiKey::ListConfigResources => self.answer(request, configs::list_resources),
            ApiKey::DescribeCluster => self.answer(request, cluster::describe_cluster),
            ApiKey::DescribeLogDirs => self.answer(request, log_dirs::describe),
            ApiKey::ElectLeaders => self.answer(request, elections::elect),
            ApiKey::AlterPartitionReassignments => self.answer(request, reassignments::alter),
            ApiKey::ListPartitionReassignments => self.answer(request, reassignments::list),
            ApiKey::DescribeTopicPartitions => self.answer(request, topic_partitions::describe),
            ApiKey::DescribeQuorum => self.answer(request, quorum::describe),
            ApiKey::UnregisterBroker => self.answer(request, cluster::unregister),
            ApiKey::AlterReplicaLogDirs => self.answer(request, log_dirs::alter),
            ApiKey::UpdateFeatures => self.answer(request, features::update),
            ApiKey::DescribeClientQuotas => self.answer(request, quotas::describe),
            ApiKey::AlterClientQuotas => self.answer(request, quotas::alter),
            ApiKey::InitProducerId => self.answer(request, producer_id::init_producer_id),
            ApiKey::DescribeAcls => self.answer(request, acls::describe),
            ApiKey::CreateAcls => self.answer(request, acls::create),
            ApiKey::DeleteAcls => self.answer(request, acls::delete),
            ApiKey::CreateDelegationToken => self.answer(request, delegation_tokens::create),
            ApiKey::RenewDelegationToken => self.answer(request, delegation_tokens::renew),
            ApiKey::ExpireDelegationToken => self.answer(request, delegation_tokens::expire),
            ApiKey::DescribeDelegationToken => self.answer(request, delegation_tokens::describe),
            ApiKey::DescribeUserScramCredentials => self.answer(request, credentials::describe),
            ApiKey::AlterUserScramCredentials => self.answer(request, credentials::alter),
            _ => self.begin_share_request(request),
        }
    }

    fn begin_share_request(&mut self, request: Request) -> Started {
        match request.api.key {
            ApiKey::ShareFetch | ApiKey::ShareAcknowledge => share::fetch::begin(self, request),
            ApiKey::ShareGroupHeartbeat => self.answer(request, share::groups::heartbeat),
            ApiKey::ShareGroupDescribe => self.answer(request, share::groups::describe),
            ApiKey::DescribeShareGroupOffsets => self.answer(request, share::offsets::describe),
            ApiKey::AlterShareGroupOffsets => self.answer(request, share::offsets::alter),
            ApiKey::DeleteShareGroupOffsets => self.answer(request, share::offsets::delete),
            other => self.closing(format!("{other:?} is advertised but has no handler")),
        }
    }

    /// Closes the connection, because this protocol has no error for what was asked.
    fn closing(&self, reason: String) -> Started {
        self.log_closing(&reason);
        Started::Reply { held_bytes: 0, pending: Pending::Ready(Reply::closing(reason)) }
    }

    fn framing_error(&self, error: &RequestError) -> FramingError {
        if let RequestError::UnknownApi(key) = error {
            self.broker.metrics.requests().unsupported(format!("kafka {key}"));
        }
        let reason = error.to_string();
        self.log_closing(&reason);
        FramingError(reason)
    }

    /// Logs why the connection is closed, because the protocol cannot tell the client.
    fn log_closing(&self, reason: &str) {
        let client = self.broker.caller().peer_ip;
        tracing::info!(%client, reason, "closed a Kafka client's connection because of its request");
    }

    fn context(&self, request: &Request) -> Context {
        Context {
            broker: self.broker.clone(),
            is_private: self.is_private,
            client: self.client,
            has_produced: self.has_produced,
            version: request.version,
            client_id: request.client_id.clone(),
        }
    }

    /// Answers a request with one future.
    fn answer<M, R, F>(&self, request: Request, handler: impl FnOnce(Context, M) -> F) -> Started
    where
        M: Decodable + Message,
        R: Encodable + HeaderVersion + Message + 'static,
        F: Future<Output = R> + Send + 'static,
    {
        let (replier, context, held_bytes) = self.open(&request);
        match request.decode() {
            Ok(message) => pending(replier, held_bytes, handler(context, message)),
            Err(error) => self.closing(error.to_string()),
        }
    }

    /// Answers a request whose place in a coordinator's mailbox matters: `handler` puts it there
    /// before the next request begins, and returns a future that waits for the answer.
    async fn answer_in_line<M, R, F>(
        &self,
        request: Request,
        handler: impl FnOnce(Context, M) -> F,
    ) -> Started
    where
        M: Decodable + Message,
        R: Encodable + HeaderVersion + Message + 'static,
        F: Future<Output = BoxFuture<'static, R>>,
    {
        let (replier, context, held_bytes) = self.open(&request);
        match request.decode() {
            Ok(message) => pending(replier, held_bytes, handler(context, message).await),
            Err(error) => self.closing(error.to_string()),
        }
    }

    fn open(&self, request: &Request) -> (Replier, Context, usize) {
        (Replier::new(&self.broker, request), self.context(request), request.wire_bytes)
    }
}

fn pending<R: Encodable + HeaderVersion + Message + 'static>(
    replier: Replier,
    held_bytes: usize,
    answer: impl Future<Output = R> + Send + 'static,
) -> Started {
    let reply = async move { replier.reply(&answer.await) };
    Started::Reply { held_bytes, pending: Pending::Waiting(Box::pin(reply)) }
}

impl ProtocolHandler for KafkaHandler {
    type Request = Incoming;

    fn frame_lengths(&self) -> RangeInclusive<usize> {
        0..=self.request_bytes_max
    }

    fn inspect(&mut self, head: &[u8], frame_bytes: usize) -> Inspection {
        head::inspect(self, head, frame_bytes)
    }

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Incoming>, FramingError> {
        if let Some(message) = self.logins.decode(buffer) {
            return message.map(|message| message.map(Incoming::Message));
        }
        if let Some(request) = standby::decode(buffer) {
            return request.map(|request| request.map(Incoming::State));
        }
        if let Some(request) = streams::decode_request(buffer, self.request_bytes_max) {
            let request = request.map_err(|error| self.framing_error(&error))?;
            return Ok(request.map(Incoming::Streams));
        }
        let request = decode_request(buffer, self.request_bytes_max);
        let mut request = request.map_err(|error| self.framing_error(&error))?;
        if let Some(id) = request.as_mut().and_then(|request| request.client_id.as_mut()) {
            if *id != self.client_id {
                // A slice would keep all that was received with it, for as long as a request waits for its flush.
                self.client_id = StrBytes::from_string(id.as_str().to_owned());
            }
            id.clone_from(&self.client_id);
        }
        Ok(request.map(Incoming::Request))
    }

    /// Kafka reads the next request of a connection after it has answered the last one, and its
    /// clients rely on that order. Only a fetch may run beside later requests: it may wait for
    /// records that they produce.
    fn order(&self, incoming: &Incoming) -> Order {
        let Incoming::Request(request) = incoming else { return Order::Alone };
        match request.api.key {
            ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::ShareAcknowledge => Order::Beside,
            ApiKey::Produce => Order::Produce,
            ApiKey::OffsetCommit
            | ApiKey::JoinGroup
            | ApiKey::SyncGroup
            | ApiKey::Heartbeat
            | ApiKey::LeaveGroup
            | ApiKey::ConsumerGroupHeartbeat => Order::Group,
            _ => Order::Alone,
        }
    }

    async fn begin(&mut self, incoming: Incoming) -> Started {
        match sasl::begin(self, incoming) {
            Ok(begun) => begun,
            Err(request) => self.begin_request(request).await,
        }
    }

    fn sends(&self, timings: &[Timing]) {
        self.broker.metrics.requests().sent(timings, self.broker.clock.now());
    }

    fn has_written_through(&self) -> bool {
        self.produce_session.has_written_through()
    }

    fn set_may_block(&mut self, may_block: bool) {
        self.produce_session.set_may_block(may_block);
    }

    fn knows_peer(&mut self) -> bool {
        if self.broker.caller().identity == Identity::Anonymous {
            self.logins.apply_completed(&mut self.broker);
        }
        self.broker.caller().identity != Identity::Anonymous
    }

    fn anonymous_access(&self) -> AnonymousAccess {
        self.broker.anonymous_access()
    }

    fn mark_authenticated(&self, slot: &ConnectionSlot) {
        self.broker.mark_authenticated(self.broker.caller(), slot);
    }

    fn tick(&mut self) {
        self.fetch_session.expire(&self.broker);
        self.redirects.expire(self.broker.clock.now());
    }

    fn has_subscriptions(&self) -> bool {
        false
    }

    /// franz-go does not watch idle connections. If its next write fails, it connects again at once; if only the answer stays
    /// out, it waits for a quarter of a second. A reset discards what is unsent, so it is for a broker that leaves its
    /// partitions to others: a client repeats there what was not answered.
    fn resets_at_stop(&self) -> bool {
        *self.broker.wanted.borrow() == WantedState::ShutDown
    }

    fn owes_last_pushes(&self) -> bool {
        false
    }
}

impl Context {
    /// The client id that quotas apply to.
    fn quota_id(&self) -> &str {
        self.client_id.as_deref().unwrap_or_default()
    }

    /// The brokers, and the id of the active controller.
    fn cluster(&self) -> MetadataResponse {
        tidemark_service::metadata::metadata(&self.broker, &MetadataRequest::NO_TOPICS)
    }

    fn topic_id(&self, name: &str) -> TopicId {
        topic_id(&self.broker, &self.broker.image(), name)
    }

    /// A partition by topic name and number. A negative number names no partition.
    fn partition(&self, topic: &str, index: i32) -> TopicPartition {
        partition(self.topic_id(topic), index)
    }

    /// Groups partitions by topic, with the topic's name. Leaves out deleted topics, and those that the client may not
    /// see.
    fn by_topic(
        &self,
        partitions: impl IntoIterator<Item = TopicPartition>,
    ) -> Vec<(StrBytes, TopicId, Vec<i32>)> {
        let image = self.broker.image();
        let named = numbers_by_topic(partitions).into_iter().filter_map(|(id, partitions)| {
            self.broker.may_by_id(&image, Operation::Describe, id).then_some(())?;
            let name = StrBytes::from_string(image.topic_by_id(id)?.name.to_string());
            Some((name, id, partitions))
        });
        named.collect()
    }
}

fn numbers_by_topic(
    partitions: impl IntoIterator<Item = TopicPartition>,
) -> BTreeMap<TopicId, Vec<i32>> {
    let mut topics: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    for one in partitions {
        topics
            .entry(one.topic_id)
            .or_default()
            .push(i32::try_from(one.partition).unwrap_or(i32::MAX));
    }
    topics
}

/// The id of a topic. [`TopicId::ZERO`] belongs to no topic, so a request for an unknown name is
/// refused where ids are looked up. There [`HIDDEN`] is refused like a topic that the client may not see.
fn topic_id(broker: &Guarded, image: &Image, name: &str) -> TopicId {
    let may_see = |topic: &Topic| broker.require_id(image, Operation::Describe, topic.id).is_ok();
    match image.topic(image.real_name(name)) {
        Some(topic) if may_see(topic) => topic.id,
        None if broker.may_describe_named(image, name) => TopicId::ZERO,
        _ => HIDDEN,
    }
}

/// The code for a partition of a topic that the request names by id: there is one of its own for an
/// unknown id.
fn code_by_id(image: &Image, id: TopicId, code: i16) -> i16 {
    let is_unknown = code == ResponseError::UnknownTopicOrPartition.code();
    if is_unknown && image.topic_by_id(id).is_none() {
        return ResponseError::UnknownTopicId.code();
    }
    code
}

fn partition(topic_id: TopicId, index: i32) -> TopicPartition {
    TopicPartition { topic_id, partition: u32::try_from(index).unwrap_or(u32::MAX) }
}

/// Removes repetitions: an answer can be a thousand times as long as the few bytes that ask for it.
fn distinct<T, K: Ord>(asked: Vec<T>, key: impl Fn(&T) -> K) -> impl Iterator<Item = T> {
    let mut seen = BTreeSet::new();
    asked.into_iter().filter(move |one| seen.insert(key(one)))
}

/// `IsolationLevel`: 1 is `read_committed`.
fn isolation(level: i8) -> Isolation {
    if level == 1 { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
}

/// A time or count in a Kafka request. Negative numbers mean none.
fn unsigned(number: i32) -> u32 {
    u32::try_from(number).unwrap_or(0)
}

/// The timeout of a request that changes something. Clients that send zero or less expect the change
/// all the same, so they get the default, and the result.
fn timeout_ms(asked: i32) -> u32 {
    if asked > 0 { unsigned(asked) } else { TIMEOUT_MS }
}

/// A time in a Kafka response.
fn milliseconds(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}

/// An offset in a Kafka response.
fn signed(offset: u64) -> i64 {
    i64::try_from(offset).unwrap_or(i64::MAX)
}
