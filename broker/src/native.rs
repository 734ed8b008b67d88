//! The native protocol: decodes frames into requests for `service`, and encodes the responses.
//!
//! Requests that carry a payload or outlive their response have their own files. All others are a
//! row in [`NativeHandler::begin_request`]. This module makes no decisions about topics or logs.

mod act_for;
mod audit;
mod bucket;
mod cluster;
mod damage;
mod elections;
mod fetch;
mod groups;
mod handshake;
mod head;
mod history;
mod levels;
mod login;
mod members;
mod metadata;
mod mirror;
mod produce;
mod queues;
mod registry;
mod relay;
mod repair;
mod replicate;
mod reply;
mod starting;
mod subscribe;
mod topic_defaults;

use std::{collections::HashMap, future::Future, ops::RangeInclusive, sync::Arc, time::Instant};

use bytes::BytesMut;
use tidemark_controller::FeatureLevel;
use tidemark_protocol::{
    ErrorCode, Failure,
    frame::{FRAME_BYTES_MIN, Frame, FrameDecoder, FrameKind},
    message::{AddedApi, Api, Request},
    messages::{
        CreditHeader, DescribeAccessRequest, DescribeBrokerRequest, PagedDescribeTopicRequest,
        PagedLogDirsRequest, PlanMovesRequest,
    },
};
use tokio::sync::{mpsc, oneshot};

pub(crate) use self::handshake::{GreetError, greet};
use self::{reply::Replier, subscribe::Subscriptions};
use crate::{
    access::{AnonymousAccess, Caller, ConnectionSlot, Identity},
    broker::Broker,
    cluster::copies::Process,
    connection::{FramingError, Inspection, Order, Pending, ProtocolHandler, Reply, Started},
    coordinators::markers::write_markers,
    login::Session,
    metrics::Timing,
    quotas::Admitted,
    service::{
        Guarded,
        access::{change_access, describe_access},
        cluster::{
            change_broker::change_broker,
            describe_broker::describe_broker,
            describe_log_dirs::describe_log_dirs,
            describe_replicas::describe_replicas,
            elect_leaders::elect_leaders,
            internode::quorum_hello,
            plan_moves::plan_moves,
            quorum::{
                change_quorum, change_quorum_anywhere, describe_with_levels,
                describe_with_levels_anywhere,
            },
            reassign_partitions::reassign_partitions,
        },
        find_coordinator::find_coordinator,
        groups::{administer, inspect, lag, offsets, seek},
        init_producer_id::init_producer_id,
        list_offsets::list_offsets,
        throttle::Reservation,
        topics::{
            add_partitions::add_partitions, alter_topic::alter_topic, create_topic::create_topic,
            delete_records::delete_records, delete_topic::delete_topic,
            describe_topic::describe_topic,
        },
        transactions::{
            end_transaction,
            inspect::{
                abort_transaction, describe_transaction, list_open_transactions, list_transactions,
                write_markers_as_operator,
            },
            join::join_transaction,
            offsets::commit_transactional_offsets,
        },
    },
};

/// Number of fetches beyond which answered ones are removed from the list of those that can be
/// cancelled.
const CANCELLABLE_KEPT_MAX: usize = 64;

/// One client connection in the native protocol.
pub(crate) struct NativeHandler {
    broker: Guarded,
    session: Session,
    decoder: FrameDecoder,
    subscriptions: Subscriptions,
    /// Fetches that may still wait, by correlation id. Bounded by the connection's requests in
    /// flight.
    cancellable: HashMap<u32, oneshot::Sender<()>>,
    pushes: mpsc::Sender<Reply>,
    /// Set when the peer is a follower that replicates from this broker.
    stream: Option<replicate::Stream>,
    /// Set once all frames are forwarded to another broker.
    relay: Option<relay::Relay>,
    /// Identifies this connection within the process.
    connection: u64,
    /// Whether the client has introduced itself as a node of this cluster.
    is_introduced: bool,
    /// Which process of that node it is.
    process: Option<Arc<Process>>,
    /// Whether it did so before nodes needed certificates.
    was_believed: bool,
    /// The highest feature level that the client supports, if it is a node.
    peer_level: FeatureLevel,
    /// Whether a broker sends its heartbeats over this connection.
    has_heartbeats: bool,
    /// The quota that is reserved for the next request.
    reservation: Option<Reservation>,
    pub(crate) admitted: Admitted,
}

impl Drop for NativeHandler {
    fn drop(&mut self) {
        if self.has_heartbeats
            && let Some(local) = self.broker.control.local()
        {
            local.connection_closed(self.connection);
        }
    }
}

impl NativeHandler {
    /// `pushes`: where subscriptions send their frames.
    pub(crate) fn new(broker: Arc<Broker>, caller: Caller, pushes: mpsc::Sender<Reply>) -> Self {
        let max_frame_bytes = usize::try_from(broker.config.max_frame_bytes).unwrap_or(usize::MAX);
        Self {
            subscriptions: Subscriptions::new(&broker, pushes.clone()),
            connection: broker.next_connection(),
            broker: Guarded::new(broker, caller),
            session: Session::default(),
            decoder: FrameDecoder::new(max_frame_bytes),
            cancellable: HashMap::new(),
            pushes,
            stream: None,
            relay: None,
            is_introduced: false,
            process: None,
            was_believed: false,
            peer_level: FeatureLevel::V1,
            has_heartbeats: false,
            reservation: None,
            admitted: Admitted::Anyone,
        }
    }

    #[expect(clippy::too_many_lines, reason = "a line for each API, and none forgotten")]
    async fn begin_request(&mut self, frame: Frame) -> Started {
        self.settle();
        let received_at = self.broker.clock.now();
        let Some(api) = Api::from_number(frame.api) else {
            return self.begin_added(&frame).await;
        };
        self.broker.metrics.requests().api(api).received();
        let refused = if members::is_for_nodes(api) {
            members::refuse_others(self, api, &frame, received_at)
        } else {
            starting::refuse_too_early(self, api, &frame, received_at)
        };
        if let Some(refused) = refused {
            return refused;
        }
        match api {
            Api::Produce => produce::begin(self, frame, received_at).await,
            Api::Fetch => fetch::begin(self, &frame, received_at),
            Api::Subscribe => subscribe::begin(self, &frame, received_at),
            Api::FindCoordinator => self.answer(&frame, received_at, find_coordinator),
            Api::GroupHeartbeat => groups::begin_heartbeat(self, &frame, received_at),
            Api::CommitOffsets => self.answer(&frame, received_at, offsets::commit_offsets),
            Api::FetchOffsets => self.answer(&frame, received_at, offsets::fetch_offsets),
            Api::DeleteOffsets => self.answer(&frame, received_at, offsets::delete_offsets),
            Api::SeekGroup => self.answer(&frame, received_at, seek::seek_group),
            Api::UndoSeek => self.answer(&frame, received_at, seek::undo_seek),
            Api::SeekHistory => self.answer(&frame, received_at, seek::seek_history),
            Api::ListGroups => self.answer(&frame, received_at, inspect::list_groups),
            Api::DescribeGroup => self.answer(&frame, received_at, inspect::describe_group),
            Api::DeleteGroup => self.answer(&frame, received_at, administer::delete_group),
            Api::RemoveMember => self.answer(&frame, received_at, administer::remove_member),
            Api::DescribeLag => self.answer(&frame, received_at, lag::describe_lag),
            Api::MeasureLag => self.answer_node(&frame, received_at, lag::measure_lag),
            Api::ListOffsets => self.answer(&frame, received_at, async |broker, request| {
                Ok(list_offsets(&broker, request).await)
            }),
            Api::DeleteRecords => self.answer(&frame, received_at, delete_records),
            Api::CreateTopic => self.answer(&frame, received_at, create_topic),
            Api::DeleteTopic => self.answer(&frame, received_at, delete_topic),
            Api::AlterTopic => self.answer(&frame, received_at, alter_topic),
            Api::AddPartitions => self.answer(&frame, received_at, add_partitions),
            Api::Metadata => metadata::begin(self, &frame, received_at),
            Api::DescribeTopic => {
                self.answer_now(&frame, received_at, |request: PagedDescribeTopicRequest| {
                    describe_topic(&self.broker, &request)
                })
            }
            Api::DescribeBroker => {
                self.answer_now(&frame, received_at, |request: DescribeBrokerRequest| {
                    describe_broker(&self.broker, request)
                })
            }
            // Nodes ask the one that they take for the active controller. It does not pass the question on.
            Api::DescribeQuorum if self.is_introduced => {
                self.answer(&frame, received_at, describe_with_levels)
            }
            Api::DescribeQuorum => self.answer(&frame, received_at, describe_with_levels_anywhere),
            // The node that forwards it has audited it.
            Api::ChangeQuorum if self.is_introduced && self.is_node() => {
                self.answer(&frame, received_at, change_quorum)
            }
            Api::ChangeQuorum => self.answer(&frame, received_at, change_quorum_anywhere),
            Api::ChangeBroker => self.answer(&frame, received_at, change_broker),
            Api::ReassignPartitions => self.answer(&frame, received_at, reassign_partitions),
            Api::ElectLeaders => self.answer(&frame, received_at, elect_leaders),
            Api::PlanMoves => self.answer_now(&frame, received_at, |request: PlanMovesRequest| {
                plan_moves(&self.broker, &request)
            }),
            Api::DescribeReplicas => self.answer(&frame, received_at, describe_replicas),
            Api::InitProducerId => self.answer(&frame, received_at, init_producer_id),
            Api::EndTransaction => self.answer(&frame, received_at, end_transaction),
            Api::CommitTransactionalOffsets => {
                self.answer(&frame, received_at, commit_transactional_offsets)
            }
            Api::ListTransactions => self.answer(&frame, received_at, list_transactions),
            Api::DescribeTransaction => self.answer(&frame, received_at, describe_transaction),
            Api::AbortTransaction => self.answer(&frame, received_at, abort_transaction),
            Api::ListOpenTransactions => self.answer(&frame, received_at, list_open_transactions),
            Api::ChangeAccess => self.answer(&frame, received_at, change_access),
            Api::DescribeAccess => {
                self.answer_now(&frame, received_at, |request: DescribeAccessRequest| {
                    describe_access(&self.broker, &request)
                })
            }
            Api::Authenticate => login::authenticate(self, &frame, received_at),
            Api::JoinTransaction => self.answer_node(&frame, received_at, join_transaction),
            Api::WriteMarkers if !members::may_be_node(self) => {
                self.answer(&frame, received_at, write_markers_as_operator)
            }
            Api::WriteMarkers => self.answer_node(&frame, received_at, async |broker, request| {
                write_markers(Arc::clone(&broker.coordinators), request).await
            }),
            Api::QuorumMessage => cluster::quorum_message(self, &frame),
            Api::QuorumHello => self.answer_node(&frame, received_at, quorum_hello),
            Api::ControllerCommand => cluster::controller_command(self, &frame, received_at),
            Api::Heartbeat => cluster::heartbeat(self, &frame, received_at),
            Api::FetchMetadata => cluster::fetch_metadata(self, &frame, received_at),
            Api::Introduce => members::introduce(self, &frame),
            Api::Replicate => replicate::begin(self, &frame, received_at),
            Api::ReplicaPositions => replicate::positions(self, frame).await,
            Api::DescribeLogDirs => {
                self.answer_now(&frame, received_at, |request: PagedLogDirsRequest| {
                    describe_log_dirs(&self.broker, &request)
                })
            }
        }
    }

    /// Begins a request whose number is not one of [`Api`].
    async fn begin_added(&mut self, frame: &Frame) -> Started {
        let api = AddedApi::from_number(frame.api);
        match api.inspect(|api| audit::note_if_for_nodes(self, *api)) {
            Some(AddedApi::DeclareActor) => audit::declare_actor(self, frame),
            Some(AddedApi::SearchAudit) => audit::begin_search(self, frame),
            Some(AddedApi::AuditStore) => audit::begin_store(self, frame),
            Some(AddedApi::ActFor) => act_for::begin(self, frame),
            Some(AddedApi::Relay) => Box::pin(relay::begin(self, frame)).await,
            Some(AddedApi::ProbeAddress) => cluster::probe_address(self, frame),
            Some(AddedApi::DescribeNode) => cluster::describe_node(self, frame),
            Some(AddedApi::DescribeHistory) => history::begin(self, frame),
            Some(AddedApi::RaiseLevel) => levels::raise(self, frame),
            Some(AddedApi::TopicDefaults) => topic_defaults::begin(self, frame),
            Some(AddedApi::DescribeDamage) => damage::describe(self, frame),
            Some(AddedApi::ReadReplica) => repair::begin(self, frame),
            Some(AddedApi::Registry) => registry::begin(self, frame),
            Some(AddedApi::RegistryStore) => registry::begin_store(self, frame),
            Some(AddedApi::DescribeLogs) => elections::describe_logs(self, frame),
            Some(AddedApi::RaiseLogStarts) => elections::raise_log_starts(self, frame),
            Some(AddedApi::PlanElections) => elections::plan(self, frame),
            Some(
                api @ (AddedApi::DescribeBucket
                | AddedApi::Restore
                | AddedApi::BackupProgress
                | AddedApi::RecordTrims
                | AddedApi::RestoreQueue),
            ) => bucket::begin(self, api, frame),
            Some(
                api @ (AddedApi::ChangeMirror
                | AddedApi::DescribeMirrors
                | AddedApi::VerifyMirror
                | AddedApi::MirrorProgress
                | AddedApi::ListMirrorOffsets
                | AddedApi::ExportQueues
                | AddedApi::MirrorQueues
                | AddedApi::MirrorOffsets),
            ) => mirror::begin(self, api, frame),
            other => other.and_then(|api| queues::begin(self, api, frame)).unwrap_or_else(|| {
                self.broker.metrics.requests().unsupported(frame.api.to_string());
                refuse_unknown(frame)
            }),
        }
    }

    /// Makes the client the user of a login that has been decided.
    fn settle(&mut self) {
        if let Some(identity) = self.session.settle() {
            self.broker.log_in(identity);
        }
    }

    /// Answers a request of another node.
    fn answer_node<R, F>(
        &self,
        frame: &Frame,
        received_at: Instant,
        verb: impl FnOnce(Arc<Broker>, R) -> F,
    ) -> Started
    where
        R: Request,
        F: Future<Output = Result<R::Response, Failure>> + Send + 'static,
    {
        self.answer(frame, received_at, |broker, request| verb(Arc::clone(&broker), request))
    }

    /// Answers a request that has no payload and may take a while.
    fn answer<R, F>(
        &self,
        frame: &Frame,
        received_at: Instant,
        verb: impl FnOnce(Guarded, R) -> F,
    ) -> Started
    where
        R: Request,
        F: Future<Output = Result<R::Response, Failure>> + Send + 'static,
    {
        let replier = Replier::new(&self.broker, R::API, frame.correlation, received_at);
        let request = match frame.message::<R>() {
            Ok(request) => request,
            Err(error) => return replier.refuse(&invalid_header(&error)),
        };
        let answer = verb(self.broker.clone(), request);
        let pending = async move { replier.reply::<R>(&answer.await, Vec::new()) };
        Started::Reply {
            held_bytes: frame.wire_bytes(),
            pending: Pending::Waiting(Box::pin(pending)),
        }
    }

    /// Answers a request that has no payload at once.
    fn answer_now<R: Request>(
        &self,
        frame: &Frame,
        received_at: Instant,
        verb: impl FnOnce(R) -> Result<R::Response, Failure>,
    ) -> Started {
        let replier = Replier::new(&self.broker, R::API, frame.correlation, received_at);
        let request = match frame.message::<R>() {
            Ok(request) => request,
            Err(error) => return replier.refuse(&invalid_header(&error)),
        };
        let reply = replier.reply::<R>(&verb(request), Vec::new());
        Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Ready(reply) }
    }

    fn credit(&mut self, frame: &Frame) -> Started {
        match frame.message::<CreditHeader>() {
            Ok(credit) => self.subscriptions.add_credit(frame.correlation, credit.bytes),
            Err(error) => return closing(error.to_string()),
        }
        Started::Silent
    }

    /// Cancels a waiting fetch or a subscription. Any other request is answered soon anyway.
    fn cancel(&mut self, correlation: u32) {
        if let Some(cancel) = self.cancellable.remove(&correlation) {
            // The fetch may be answered already.
            cancel.send(()).ok();
        }
        self.subscriptions.cancel(correlation);
    }

    /// Registers a request that a cancel frame may end.
    fn make_cancellable(&mut self, correlation: u32) -> oneshot::Receiver<()> {
        if self.cancellable.len() >= CANCELLABLE_KEPT_MAX {
            self.cancellable.retain(|_, cancel| !cancel.is_closed());
        }
        let (cancel, cancelled) = oneshot::channel();
        self.cancellable.insert(correlation, cancel);
        cancelled
    }
}

impl ProtocolHandler for NativeHandler {
    type Request = Frame;

    fn frame_lengths(&self) -> RangeInclusive<usize> {
        FRAME_BYTES_MIN..=usize::try_from(self.broker.config.max_frame_bytes).unwrap_or(usize::MAX)
    }

    fn inspect(&mut self, head: &[u8], frame_bytes: usize) -> Inspection {
        // The other broker applies its quotas.
        if self.relay.is_some() {
            Inspection::Plain
        } else {
            head::inspect(self, head, frame_bytes)
        }
    }

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, FramingError> {
        match self.decoder.decode(buffer).map_err(|error| FramingError(error.to_string()))? {
            Some(Frame { kind: kind @ (FrameKind::Response | FrameKind::Push), .. }) => {
                Err(FramingError(format!("a client sent a {kind:?} frame")))
            }
            frame => Ok(frame),
        }
    }

    /// Requests run side by side, except for what `begin` does in order: one native connection
    /// serves all producers, members and administrators of a process, and all requests of another
    /// broker.
    fn order(&self, _request: &Frame) -> Order {
        Order::Beside
    }

    /// Credit and cancel frames are not requests, and get no reply.
    async fn begin(&mut self, frame: Frame) -> Started {
        if self.admitted == Admitted::NodesOnly
            && !self.is_node()
            && frame.api != Api::Introduce.number()
        {
            self.broker.metrics.connections().over_quota();
            return closing("the client's address exceeds its connection_creation_rate".to_owned());
        }
        if let Some(relay) = &self.relay {
            return relay.forward(frame);
        }
        match frame.kind {
            FrameKind::Credit => self.credit(&frame),
            FrameKind::Cancel => {
                self.cancel(frame.correlation);
                Started::Silent
            }
            _ => self.begin_request(frame).await,
        }
    }

    fn sends(&self, timings: &[Timing]) {
        self.broker.metrics.requests().sent(timings, self.broker.clock.now());
    }

    fn knows_peer(&mut self) -> bool {
        self.settle();
        self.is_node() || self.broker.caller().identity != Identity::Anonymous
    }

    fn is_node(&self) -> bool {
        matches!(self.broker.caller().identity, Identity::Node(_))
            || (self.is_introduced && !self.broker.demands_certificates())
    }

    fn anonymous_access(&self) -> AnonymousAccess {
        self.broker.anonymous_access()
    }

    fn mark_authenticated(&self, slot: &ConnectionSlot) {
        self.broker.mark_authenticated(self.broker.caller(), slot);
    }

    fn has_subscriptions(&self) -> bool {
        !self.subscriptions.is_empty() || self.stream.is_some() || self.relay.is_some()
    }

    /// A follower's stream needs no last push: the closed connection says enough.
    fn owes_last_pushes(&self) -> bool {
        !self.subscriptions.is_empty()
    }
}

fn closing(reason: String) -> Started {
    Started::Reply { held_bytes: 0, pending: Pending::Ready(Reply::closing(reason)) }
}

fn refuse_unknown(frame: &Frame) -> Started {
    let message = format!("unknown API number {}", frame.api);
    let failure = Failure::new(ErrorCode::UnsupportedApi, message);
    let reply = reply::encode_failure(frame.api, frame.correlation, &failure);
    Started::Reply { held_bytes: 0, pending: Pending::Ready(reply) }
}

fn invalid_header(error: &tidemark_protocol::frame::FrameError) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, error.to_string())
}
