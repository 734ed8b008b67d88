//! Protocol-independent client requests and responses. `native.rs` and `kafka.rs` encode them for
//! the wire.

use bytes::Bytes;
use tidemark_controller::Command;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, NodeId, Offset, TopicId, TopicPartition,
    batch::batches,
    kafka::{
        messages::{
            FetchRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
            ProduceRequest, SyncGroupRequest,
        },
        streams,
    },
    messages::{
        Acks, CommitOffsetsRequest, CommitTransactionalOffsetsRequest, DeleteOffsetsRequest,
        EndTransactionRequest, FetchOffsetsRequest, GroupHeartbeatRequest, GroupHeartbeatResponse,
        Isolation, ProducerIdentity, RegistryCall, RegistryResponse, StablePart,
        TransactionalProducer,
    },
};

/// Matches a response to its request, within one client.
pub(super) type Correlation = u64;

/// A client has a separate connection to a broker for each protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    Native,
    Kafka,
}

#[derive(Clone, Debug)]
pub enum Request {
    /// A command for the node's controller.
    Command(Command),
    /// Asks for the leaders of all partitions, as far as the broker knows them.
    Metadata,
    Produce {
        partition: TopicPartition,
        leader_epoch: Option<LeaderEpoch>,
        acks: Acks,
        timeout_ms: u32,
        batches: Bytes,
        /// Set if the batches are part of a transaction.
        transactional_id: Option<String>,
    },
    Fetch {
        partition: TopicPartition,
        leader_epoch: Option<LeaderEpoch>,
        offset: Offset,
        max_bytes: usize,
        isolation: Isolation,
        /// How long the broker waits if there are no records.
        max_wait_ms: u32,
    },
    LatestOffset(TopicPartition),
    /// Has `None` for a producer without transactions.
    InitProducer(Option<TransactionalProducer>),
    EndTransaction(EndTransactionRequest),
    OffsetsInTransaction(CommitTransactionalOffsetsRequest),
    Heartbeat(GroupHeartbeatRequest),
    CommitOffsets(CommitOffsetsRequest),
    FetchOffsets(FetchOffsetsRequest),
    DeleteOffsets(DeleteOffsetsRequest),
    Registry(RegistryCall),
    Kafka(KafkaRequest),
}

/// A request in the Kafka protocol. Offset commits and fetches always refer to the ledger topic.
#[derive(Clone, Debug)]
pub enum KafkaRequest {
    /// The number is the API version, here and in the next three variants.
    Produce(i16, ProduceRequest),
    Fetch(i16, FetchRequest),
    SessionFetch(i16, FetchRequest),
    Join(i16, JoinGroupRequest),
    Sync(SyncGroupRequest),
    Heartbeat(HeartbeatRequest),
    Leave(LeaveGroupRequest),
    ApiVersions,
    StreamsHeartbeat(Box<streams::HeartbeatRequest>),
    /// Gives each task of this Streams group one standby.
    AddStandby(String),
    CommitOffsets(CommitOffsetsRequest),
    FetchOffsets(FetchOffsetsRequest),
}

impl Request {
    pub(super) fn protocol(&self) -> Protocol {
        if let Self::Kafka(_) = self { Protocol::Kafka } else { Protocol::Native }
    }
}

#[derive(Clone, Debug)]
pub enum Response {
    /// The request succeeded, and the clients need nothing else from the response.
    Done,
    /// The metadata index, and the topics at that index.
    Metadata(u64, Vec<TopicView>),
    Produce {
        base_offset: Offset,
        /// The Kafka protocol does not return the epoch. It is then the maximum value, from which
        /// the checker infers nothing.
        leader_epoch: LeaderEpoch,
    },
    Fetch(Fetched),
    SessionFetch(SessionFetched),
    LatestOffset {
        offset: Offset,
        leader_epoch: LeaderEpoch,
    },
    Producer(ProducerIdentity),
    /// The producer's id and epoch for its next transaction.
    Ended(ProducerIdentity),
    Heartbeat(GroupHeartbeatResponse),
    /// An outcome for each offset of the request.
    Committed(Vec<Result<(), ErrorCode>>),
    Offsets(Vec<GroupOffset>),
    Registry(Box<RegistryResponse>),
    /// The member must join again with this id.
    MemberId(String),
    Joined(Box<JoinGroupResponse>),
    /// The member's assignment.
    Synced(Bytes),
    StreamsHeartbeat(Box<streams::HeartbeatResponse>),
}

/// What a group has committed for a partition, if anything.
pub(super) type GroupOffset = (TopicPartition, Result<Option<Offset>, ErrorCode>);

/// The result of a fetch from one partition.
#[derive(Clone, Debug)]
pub struct Fetched {
    pub bytes: Bytes,
    pub high_watermark: Offset,
    pub next_offset: Offset,
    pub stable: Option<StablePart>,
    /// The follower to read from instead.
    pub preferred: Option<NodeId>,
}

impl Fetched {
    /// The result of a read from `offset`.
    pub(super) fn new(
        offset: Offset,
        bytes: Bytes,
        high_watermark: Offset,
        stable: Option<StablePart>,
    ) -> Self {
        let last = batches(bytes.clone()).map_while(Result::ok).last();
        let next_offset = last.map_or(offset, |batch| batch.header.next_offset());
        Self { bytes, high_watermark, next_offset, stable, preferred: None }
    }
}

/// The response in a fetch session. It omits the partitions that have not changed.
#[derive(Clone, Debug)]
pub struct SessionFetched {
    pub session_id: i32,
    pub partitions: Vec<(TopicPartition, Result<Fetched, Failure>)>,
}

/// A topic as a client sees it.
#[derive(Clone, Debug)]
pub struct TopicView {
    pub name: String,
    pub id: TopicId,
    /// Leader and leader epoch of each partition.
    pub partitions: Vec<(Option<NodeId>, LeaderEpoch)>,
}
