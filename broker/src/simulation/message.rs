//! What travels over simulated connections. Nodes send each other frames. Clients send their
//! requests as values, since they stand for clients of both protocols.

use bytes::Bytes;
use tidemark_controller::{Answer, Command};
use tidemark_coordinator::{
    groups::{GroupRequest, GroupResponse},
    transactions::{TransactionRequest, TransactionResponse},
};
use tidemark_protocol::{
    Failure, LeaderEpoch, NodeId, Offset, TopicId, TopicPartition,
    messages::{
        Acks, CommitTransactionalOffsetsRequest, Isolation, ProduceReceipt, ProducerIdentity,
        StablePart,
    },
};

/// Ties an answer to its request, within one connection.
pub type Correlation = u64;

#[derive(Clone, Debug)]
pub enum Message {
    /// What one node has written to another at once.
    Frames(Bytes),
    Request(Correlation, Box<Request>),
    Answer(Correlation, Box<Result<Response, Failure>>),
}

/// A client's request.
#[derive(Clone, Debug)]
pub enum Request {
    /// For the controller of this node.
    Command(Command),
    /// Where the partitions of all topics are, as far as the broker knows.
    Metadata,
    Produce {
        partition: TopicPartition,
        leader_epoch: Option<LeaderEpoch>,
        acks: Acks,
        timeout_ms: u32,
        batches: Bytes,
        /// Whose transaction the batches are part of.
        transactional_id: Option<String>,
    },
    Fetch {
        partition: TopicPartition,
        leader_epoch: Option<LeaderEpoch>,
        offset: Offset,
        max_bytes: usize,
        isolation: Isolation,
    },
    LatestOffset(TopicPartition),
    /// An identity for a producer without transactions.
    InitProducer,
    /// For the coordinator of this group.
    Group(String, Box<GroupRequest>),
    OffsetsInTransaction(CommitTransactionalOffsetsRequest),
    /// For the coordinator of this transactional id.
    Transaction(String, TransactionRequest),
}

#[derive(Clone, Debug)]
pub enum Response {
    Command(Answer),
    /// With the index of the metadata that says so.
    Metadata(u64, Vec<TopicView>),
    Produce(ProduceReceipt),
    Fetch(Fetched),
    LatestOffset {
        offset: Offset,
        leader_epoch: LeaderEpoch,
    },
    Producer(ProducerIdentity),
    Group(GroupResponse),
    Transaction(TransactionResponse),
}

/// What a read found.
#[derive(Clone, Debug)]
pub struct Fetched {
    pub bytes: Bytes,
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub next_offset: Offset,
    pub stable: Option<StablePart>,
}

/// A topic as a client sees it.
#[derive(Clone, Debug)]
pub struct TopicView {
    pub name: String,
    pub id: TopicId,
    /// Leader and leader epoch of each partition.
    pub partitions: Vec<(Option<NodeId>, LeaderEpoch)>,
}
