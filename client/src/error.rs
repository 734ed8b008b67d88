//! The errors of this crate: one enum for each family of calls.
//!
//! Every error is `Clone`, because one failed request fails all records and callers that shared it.

use std::{io, ops::Range, sync::Arc, time::Duration};

use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, PartitionIndex, batch::BatchError,
    compression::CompressionError,
};

/// Any error of a program's own code. `?` converts others into it.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// No connection could be made. No request was sent.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// [`ClientConfig::bootstrap`](crate::ClientConfig::bootstrap) is empty.
    #[error("no bootstrap address given; name at least one broker as host:port")]
    NoBootstrap,
    /// An address is not of the form `host:port`.
    #[error("{address:?} is not host:port")]
    BadAddress { address: String },
    /// The name service does not know the host, or is not available.
    #[error("cannot resolve {address}: {source}; check the host name and DNS")]
    Resolve { address: Arc<str>, source: Arc<io::Error> },
    /// The operating system could not connect, or the other side closed the connection at once.
    #[error("cannot connect to {address}: {source}; {}", likely_cause(source))]
    Refused { address: Arc<str>, source: Arc<io::Error> },
    /// See [`ClientConfig::connect_timeout`](crate::ClientConfig::connect_timeout).
    #[error("{address} did not accept a connection within {} ms", after.as_micros().div_ceil(1_000))]
    TimedOut { address: Arc<str>, after: Duration },
    /// Another kind of server listens at this address.
    #[error("{address} does not speak the Tidemark protocol; check the port")]
    NotTidemark { address: Arc<str> },
    /// TLS failed. Nothing was sent without it.
    #[error("TLS handshake with {address} failed: {reason}")]
    Insecure { address: Arc<str>, reason: Arc<str> },
    /// The broker does not take the client for the user that it logs in as.
    #[error("{address} rejected the credentials of {user:?}: {reason}")]
    LoginRefused { address: Arc<str>, user: Arc<str>, reason: Arc<str> },
    /// The broker refuses the credentials that the provider gives now, and has accepted the
    /// provider's earlier ones.
    #[error("{address} no longer accepts the credentials of {user:?}: {reason}; replace them")]
    CredentialsOutdated { address: Arc<str>, user: Arc<str>, reason: Arc<str> },
    /// The provider of credentials has failed.
    #[error("cannot get the credentials: {reason}")]
    NoCredentials { reason: Arc<str> },
    /// Client and broker have no protocol version in common.
    #[error(
        "{address} supports protocol versions {min} to {max}, and this client supports none of \
         them; upgrade the older of the two"
    )]
    Version { address: Arc<str>, min: u16, max: u16 },
    /// The broker runs a release that this client does not support. It has received no request.
    #[error(
        "{address} runs Tidemark 0.4.0 or earlier, but this client needs 0.5.0 or later; upgrade all \
         nodes to 0.5.0 first, and use the client of their release until then"
    )]
    OldBroker { address: Arc<str> },
    /// A broker answered, but could not describe its cluster.
    #[error("{address} accepted the connection but did not describe its cluster: {reason}")]
    Metadata { address: Arc<str>, reason: Arc<str> },
    /// A node answered that it is still starting, or waiting for other nodes.
    #[error("the cluster is not ready: {reason}")]
    NotReady { reason: Arc<str> },
    /// One address answers, but the brokers advertise only others, which do not.
    #[error(
        "{bootstrap} is reachable, but advertises the brokers at {advertised}, which cannot be \
         reached"
    )]
    Unadvertised { bootstrap: Arc<str>, advertised: Arc<str> },
    /// The cluster has no broker with this id.
    #[error("broker {broker} is not in the cluster's metadata")]
    UnknownBroker { broker: BrokerId },
}

fn likely_cause(error: &io::Error) -> &'static str {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    match error.kind() {
        UnexpectedEof | ConnectionReset | BrokenPipe => {
            "the broker may be stopping, or have reached its `max_connections`"
        }
        _ => "is tidemarkd running there?",
    }
}

impl ConnectError {
    /// The error for a request that sets up a connection, and had `limit` to do so.
    pub(crate) fn of_setup(error: &RequestError, address: &Arc<str>, limit: Duration) -> Self {
        let address = Arc::clone(address);
        match error {
            RequestError::TimedOut { .. } => Self::TimedOut { address, after: limit },
            _ => Self::Refused { address, source: io::Error::other(error.to_string()).into() },
        }
    }

    /// The broker's error code, if the broker answered with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::LoginRefused { .. } | Self::CredentialsOutdated { .. } => {
                Some(ErrorCode::NotAuthenticated)
            }
            Self::NotReady { .. } => Some(ErrorCode::NotReady),
            _ => None,
        }
    }

    /// Whether another attempt may succeed without a change of configuration.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Resolve { .. }
            | Self::Refused { .. }
            | Self::TimedOut { .. }
            | Self::Metadata { .. }
            | Self::NotReady { .. }
            | Self::CredentialsOutdated { .. }
            | Self::NoCredentials { .. }
            | Self::UnknownBroker { .. } => true,
            Self::NoBootstrap
            | Self::Unadvertised { .. }
            | Self::BadAddress { .. }
            | Self::NotTidemark { .. }
            | Self::Insecure { .. }
            | Self::LoginRefused { .. }
            | Self::OldBroker { .. }
            | Self::Version { .. } => false,
        }
    }
}

/// A request failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// No connection: the request was not sent.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The connection was lost before the answer. `sent`: the broker may have received the request.
    #[error("lost the connection to {address}: {reason}")]
    ConnectionLost { address: Arc<str>, reason: Arc<str>, sent: bool },
    /// The broker did not answer in time. `sent`: the broker may have received the request. It is
    /// false if the time ran out while the request waited for its turn.
    #[error("{address} did not respond to {api} within {} ms", after.as_millis())]
    TimedOut { address: Arc<str>, api: &'static str, after: Duration, sent: bool },
    /// The broker refused the request, with an error code and a message.
    #[error("{0}")]
    Refused(Failure),
    /// The answer violates the protocol.
    #[error("{address} violated the protocol: {detail}")]
    Protocol { address: Arc<str>, detail: Arc<str> },
    /// The request exceeds a limit of the protocol.
    #[error("the request cannot be sent: {detail}")]
    Unsendable { detail: Arc<str> },
}

impl RequestError {
    /// The broker's error code, if the broker answered with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused(failure) => Some(failure.code),
            _ => None,
        }
    }

    /// Whether the same request may succeed later.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Connect(error) => error.is_retriable(),
            Self::ConnectionLost { .. } | Self::TimedOut { .. } => true,
            Self::Refused(failure) => failure.code.is_retriable(),
            Self::Protocol { .. } | Self::Unsendable { .. } => false,
        }
    }

    /// Whether the broker may have carried out the request although the client got no confirmation.
    pub fn is_indeterminate(&self) -> bool {
        match self {
            Self::Connect(_) | Self::Unsendable { .. } => false,
            Self::ConnectionLost { sent, .. } | Self::TimedOut { sent, .. } => *sent,
            Self::Protocol { .. } => true,
            Self::Refused(failure) => is_indeterminate_code(failure.code),
        }
    }
}

/// Whether a broker that answers with this code may nevertheless have carried out the request.
fn is_indeterminate_code(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::Timeout
            | ErrorCode::NotEnoughReplicasAfterAppend
            | ErrorCode::NotLeaderAfterAppend
            | ErrorCode::Internal
            | ErrorCode::StorageFailed
    )
}

/// A record was not accepted or not delivered.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProduceError {
    /// The topic does not exist, or the user has no right to it. Either may have become so meanwhile, after an attempt
    /// that wrote the record and got no answer.
    #[error("no topic named {topic:?}; create it, or grant this user an ACL for it")]
    UnknownTopic { topic: Arc<str> },
    /// The record names a partition that the topic does not have.
    #[error("topic {topic:?} has no partition {partition}: it has {partitions}")]
    UnknownPartition { topic: Arc<str>, partition: PartitionIndex, partitions: u32 },
    /// The record does not fit into a batch (32 MiB) or into
    /// [`ProducerConfig::buffer_bytes`](crate::ProducerConfig::buffer_bytes).
    #[error("the record has {bytes} bytes, but the limit is {max}; split it or raise the limit")]
    RecordTooLarge { bytes: usize, max: usize },
    /// The batch exceeds a limit of the format, such as the number of headers.
    #[error("the batch cannot be built: {detail}")]
    InvalidBatch { detail: Arc<str> },
    /// Only from [`Producer::try_send`](crate::Producer::try_send): the buffer is full, or the
    /// topic's partitions are not known yet.
    #[error("the producer cannot accept a record without waiting; use send().await")]
    WouldBlock,
    /// The producer was closed or dropped.
    #[error("the producer is closed")]
    Closed,
    /// No broker could tell which partitions the topic has.
    #[error("cannot look up topic {topic:?}: {source}")]
    Lookup { topic: Arc<str>, source: RequestError },
    /// The produce request failed. `maybe_written`: an earlier attempt got no answer and may have
    /// written the record, whatever `source` says about the last attempt.
    #[error("{topic}/{partition}: {source}")]
    Request {
        topic: Arc<str>,
        partition: PartitionIndex,
        source: RequestError,
        maybe_written: bool,
    },
    /// [`ProducerConfig::delivery_timeout`](crate::ProducerConfig::delivery_timeout) has passed.
    /// `last` is the failure of the last attempt, if there was one. `indeterminate`: the record may
    /// have been written.
    #[error(
        "{topic}/{partition}: not delivered within {} ms{}", after.as_millis(),
        because(last.as_deref(), *indeterminate)
    )]
    DeliveryTimedOut {
        topic: Arc<str>,
        partition: PartitionIndex,
        after: Duration,
        last: Option<Arc<RequestError>>,
        indeterminate: bool,
    },
}

impl ProduceError {
    /// The broker's error code, if the broker answered with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Request { source, .. } | Self::Lookup { source, .. } => source.code(),
            Self::DeliveryTimedOut { last, .. } => last.as_ref().and_then(|last| last.code()),
            _ => None,
        }
    }

    /// Whether sending the record again may succeed. If the failure is also indeterminate, the
    /// record may then be written twice.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::WouldBlock | Self::DeliveryTimedOut { .. } => true,
            Self::Request { source, .. } | Self::Lookup { source, .. } => source.is_retriable(),
            _ => false,
        }
    }

    /// Whether the record may have been written, or may still become readable.
    pub fn is_indeterminate(&self) -> bool {
        match self {
            Self::Request { source, maybe_written, .. } => {
                *maybe_written || source.is_indeterminate()
            }
            Self::DeliveryTimedOut { indeterminate, .. } => *indeterminate,
            _ => false,
        }
    }
}

/// A consumer needs a decision of its program to continue. Positions are unchanged.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumeError {
    /// The topic does not exist, or the user has no right to it. Either may have become so meanwhile.
    #[error("no topic named {topic:?}; create it, or grant this user an ACL for it")]
    UnknownTopic { topic: Arc<str> },
    /// The topic does not have this partition.
    #[error("topic {topic:?} has no partition {partition}: it has {partitions}")]
    UnknownPartition { topic: Arc<str>, partition: PartitionIndex, partitions: u32 },
    /// No broker leads the partition at the moment.
    #[error("{topic}/{partition} has no leader at the moment; try again")]
    NoLeader { topic: Arc<str>, partition: PartitionIndex },
    /// The call names a partition that is not assigned to this consumer.
    #[error("{topic}/{partition} is not assigned to this consumer")]
    NotAssigned { topic: Arc<str>, partition: PartitionIndex },
    /// The consumer has no partitions to read.
    #[error("nothing is assigned; call assign() first")]
    NothingAssigned,
    /// The position is below the log start or above the log end, or the topic was deleted and
    /// created again. See [`ConsumerConfig::out_of_range`](crate::ConsumerConfig::out_of_range).
    #[error(
        "{topic}/{partition}: offset {offset} does not exist; seek, or choose what to do in \
         ConsumerConfig::out_of_range ({message})"
    )]
    OffsetOutOfRange { topic: Arc<str>, partition: PartitionIndex, offset: Offset, message: String },
    /// Retention or a trim has deleted these offsets before the group read them. Only a
    /// [`GroupConsumer`](crate::GroupConsumer) reports this, once: it has committed the end of the
    /// gap, and the next poll continues there.
    #[error(
        "{topic}/{partition}: offsets {} to {} were deleted before the group read them",
        offsets.start, offsets.end - 1
    )]
    Gap { topic: Arc<str>, partition: PartitionIndex, offsets: Range<Offset> },
    /// The received bytes are damaged. Another poll reads them again; a seek past them skips them.
    #[error(
        "{topic}/{partition}: corrupt batch at offset {offset}: {detail}; seek past it to continue"
    )]
    Corrupt { topic: Arc<str>, partition: PartitionIndex, offset: Offset, detail: Arc<str> },
    /// The batch is compressed with a codec whose Cargo feature is off.
    #[error("{topic}/{partition}: {source}")]
    Codec { topic: Arc<str>, partition: PartitionIndex, source: CompressionError },
    /// No broker has responded for [`request_timeout`](crate::ClientConfig::request_timeout). The consumer keeps trying, and
    /// reports this again after the same time.
    #[error("no broker has responded for {} s: {last}", since.as_secs())]
    Unreachable { since: Duration, last: RequestError },
    /// The broker refused to read this partition, for good.
    #[error("{topic}/{partition}: {failure}")]
    Refused { topic: Arc<str>, partition: PartitionIndex, failure: Failure },
    /// A request failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl ConsumeError {
    /// The error for a batch at `offset` that cannot be decoded.
    pub(crate) fn undecodable(
        topic: &Arc<str>,
        partition: PartitionIndex,
        offset: Offset,
        error: &BatchError,
    ) -> Self {
        let topic = Arc::clone(topic);
        match error {
            BatchError::Compression(source @ CompressionError::Disabled(_)) => {
                Self::Codec { topic, partition, source: source.clone() }
            }
            _ => Self::Corrupt { topic, partition, offset, detail: error.to_string().into() },
        }
    }

    /// The broker's error code, if the broker answered with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused { failure, .. } => Some(failure.code),
            Self::OffsetOutOfRange { .. } | Self::Gap { .. } => Some(ErrorCode::OffsetOutOfRange),
            Self::NoLeader { .. } => Some(ErrorCode::NotLeader),
            Self::Request(error) => error.code(),
            _ => None,
        }
    }

    /// Whether another poll may succeed without a change by the program.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Refused { failure, .. } => failure.code.is_retriable(),
            Self::Request(error) => error.is_retriable(),
            Self::NoLeader { .. } | Self::Gap { .. } | Self::Unreachable { .. } => true,
            _ => false,
        }
    }
}

/// A member of a group needs a decision of its program to continue.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// Other members got this member's partitions, because the program did not poll in time. The
    /// next poll joins the group again.
    #[error(
        "group {group:?}: the program did not poll for more than max_poll_interval ({} ms), so this \
         member left the group and lost its partitions; poll more often, take fewer records at a \
         time, or raise max_poll_interval", after.as_millis()
    )]
    MissedProcessingDeadline { group: String, after: Duration },
    /// The group has no committed offset for this partition, and
    /// [`GroupConfig::start_at`](crate::GroupConfig::start_at) is
    /// [`StartAt::Error`](crate::StartAt::Error).
    #[error(
        "group {group:?} has committed no offset for {topic}/{partition}; commit one, or choose \
         another start_at"
    )]
    NothingCommitted { group: String, topic: Arc<str>, partition: PartitionIndex },
    /// The group's coordinator refused this offset. Other offsets of the same call may have been
    /// committed.
    #[error("not committed: {failure}")]
    CommitRefused { failure: Failure },
    /// The call names a partition that this member does not have.
    #[error("{topic}/{partition} is not assigned to this member")]
    NotAssigned { topic: Arc<str>, partition: PartitionIndex },
    /// A topic of the subscription has been missing for some seconds. The member keeps waiting for it, and reports this again
    /// every half minute.
    #[error(
        "group {group:?} subscribes to the missing topic {topic:?}; create it, or grant this user an ACL for it"
    )]
    MissingTopic { group: String, topic: Arc<str> },
    /// The member has left the group for good.
    #[error("the member is closed")]
    Closed,
    /// Reading a partition failed.
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    /// A request failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl GroupError {
    /// The broker's error code, if the broker answered with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::CommitRefused { failure } => Some(failure.code),
            Self::MissingTopic { .. } => Some(ErrorCode::UnknownTopicOrPartition),
            Self::Consume(error) => error.code(),
            Self::Request(error) => error.code(),
            _ => None,
        }
    }

    /// Whether the same call may succeed later without a change by the program.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::MissedProcessingDeadline { .. } | Self::MissingTopic { .. } => true,
            Self::CommitRefused { failure } => failure.code.is_retriable(),
            Self::Consume(error) => error.is_retriable(),
            Self::Request(error) => error.is_retriable(),
            _ => false,
        }
    }
}

/// An administrative call failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The topic does not exist.
    #[error("no topic named {topic:?}")]
    UnknownTopic { topic: Arc<str> },
    /// The topic does not have this partition.
    #[error("topic {topic:?} has no partition {partition}: it has {partitions}")]
    UnknownPartition { topic: Arc<str>, partition: PartitionIndex, partitions: u32 },
    /// No broker leads the partition at the moment.
    #[error("{topic}/{partition} has no leader at the moment; try again")]
    NoLeader { topic: Arc<str>, partition: PartitionIndex },
    /// The request failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl AdminError {
    /// The broker's error code, if the broker answered with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Request(error) => error.code(),
            Self::UnknownTopic { .. } | Self::UnknownPartition { .. } => {
                Some(ErrorCode::UnknownTopicOrPartition)
            }
            Self::NoLeader { .. } => Some(ErrorCode::NotLeader),
        }
    }

    /// Whether the same call may succeed later.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Request(error) => error.is_retriable(),
            Self::NoLeader { .. } => true,
            Self::UnknownTopic { .. } | Self::UnknownPartition { .. } => false,
        }
    }

    /// Whether the change may have happened although the client got no confirmation. Look before
    /// you repeat it.
    pub fn is_indeterminate(&self) -> bool {
        matches!(self, Self::Request(error) if error.is_indeterminate())
    }
}

impl From<ConnectError> for AdminError {
    fn from(error: ConnectError) -> Self {
        Self::Request(error.into())
    }
}

impl From<ConnectError> for ConsumeError {
    fn from(error: ConnectError) -> Self {
        Self::Request(error.into())
    }
}

fn because(last: Option<&RequestError>, indeterminate: bool) -> String {
    match last {
        Some(last) => format!("; the last attempt failed: {last}"),
        None if indeterminate => {
            "; the leader received it but did not acknowledge it, perhaps because other replicas are behind"
                .to_owned()
        }
        None => String::new(),
    }
}
