//! Requests to a transaction coordinator, its responses and its effects. Plain values.

use std::collections::BTreeSet;

pub use tidemark_protocol::messages::ProducerIdentity;
use tidemark_protocol::{TimestampMs, TopicPartition};

use super::record::{Transaction, TransactionState};

/// A request to a transaction coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionRequest {
    InitProducerId(InitProducerId),
    AddPartitions(AddPartitions),
    EndTxn(EndTxn),
    /// The responses to [`TransactionEffect::SendMarkers`].
    MarkersWritten(MarkersWritten),
    List,
    Describe {
        id: String,
    },
    /// An operator aborts the transaction.
    Abort {
        id: String,
    },
}

/// The response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionResponse {
    InitProducerId(ProducerIdentity),
    AddPartitions,
    /// The producer's identity for its next transaction.
    EndTxn(ProducerIdentity),
    MarkersWritten,
    List(Vec<TransactionListing>),
    Describe(Transaction),
    Abort,
}

/// A process starts to produce under a transactional id. It fences the previous one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitProducerId {
    pub id: String,
    pub timeout_ms: u32,
    /// The identity of a producer that continues after an error (KIP-360). It is refused unless
    /// that producer still owns the id.
    pub expected: Option<ProducerIdentity>,
}

/// Adds partitions to the producer's transaction, or begins one with them. The leader of a
/// partition sends it before the transaction's first append there, and so does the group
/// coordinator for committed offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddPartitions {
    pub id: String,
    pub producer: ProducerIdentity,
    pub partitions: BTreeSet<TopicPartition>,
    /// Only check whether the partitions are in the transaction.
    pub verify_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndTxn {
    pub id: String,
    pub producer: ProducerIdentity,
    pub commit: bool,
    /// From a Kafka client without KIP-890. Its next transaction has the same epoch, so a late
    /// batch of this one can get into that one.
    pub keeps_epoch: bool,
}

/// Responses of partition leaders to markers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkersWritten {
    pub id: String,
    /// `producer` and `number` are those of the markers.
    pub producer: ProducerIdentity,
    pub number: u64,
    pub results: Vec<(TopicPartition, MarkerResult)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerResult {
    /// Committed in the partition.
    Written,
    /// The topic was deleted: the metadata, which is as new as this coordinator, has no topic with
    /// this id.
    TopicDeleted,
    /// The partition has seen a later coordinator.
    Fenced,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionListing {
    pub id: String,
    pub producer: ProducerIdentity,
    pub state: TransactionState,
    /// When the last transaction began; 0 if there was none.
    pub started_ms: TimestampMs,
}

/// What the broker must do besides sending the responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionEffect {
    /// Write the markers and report the results. The same markers may be sent again.
    SendMarkers(Markers),
    /// Ask the controller for a block of producer ids, and pass it to `add_producer_ids`.
    NeedProducerIds,
    /// For the log and the metrics: the coordinator aborted a transaction without its producer.
    Aborted { id: String, producer: ProducerIdentity, cause: AbortCause },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Markers {
    pub id: String,
    /// Distinguishes ends with the same epoch. 0 if the epoch is enough.
    pub number: u64,
    pub producer: ProducerIdentity,
    /// Whether `producer` has the epoch of the transaction, and not the one after it.
    pub keeps_epoch: bool,
    pub coordinator_epoch: i32,
    pub commit: bool,
    pub partitions: BTreeSet<TopicPartition>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbortCause {
    TimedOut,
    Operator,
    /// A new process initialized the same id.
    Fenced,
}
