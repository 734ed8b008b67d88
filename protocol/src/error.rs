//! Wire error codes, their retriability, and the failure that a response carries.
//!
//! The code tells the caller what it can do; the accompanying human-readable message says what
//! happened.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

macro_rules! error_codes {
    ($($(#[doc = $doc:literal])+ $name:ident = $code:literal, $retriable:literal;)+) => {
        /// Why a request, or one partition of it, was not carried out. Codes never change their
        /// meaning.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum ErrorCode {
            $($(#[doc = $doc])+ $name,)+
            /// A code this build does not know. Not retriable.
            Unknown(u16),
        }

        impl ErrorCode {
            /// Every code this build knows, in numeric order.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// The code on the wire.
            pub fn code(self) -> u16 {
                match self { $(Self::$name => $code,)+ Self::Unknown(code) => code }
            }

            /// The code's meaning; never fails, see [`ErrorCode::Unknown`].
            pub fn from_code(code: u16) -> Self {
                match code { $($code => Self::$name,)+ other => Self::Unknown(other) }
            }

            /// Whether the same request can succeed later.
            pub fn is_retriable(self) -> bool {
                match self { $(Self::$name => $retriable,)+ Self::Unknown(_) => false }
            }

            /// Name for logs, metrics labels and documents.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)+ Self::Unknown(_) => "Unknown" }
            }
        }
    };
}

error_codes! {
    /// The broker hit an unexpected condition. Its log has the details.
    Internal = 1, false;
    /// The request could not be decoded, or is inconsistent.
    InvalidRequest = 2, false;
    /// The broker does not support this API.
    UnsupportedApi = 3, false;
    /// A frame, header or payload exceeds its limit.
    TooLarge = 4, false;
    /// The request timed out before its outcome was known. It may still take effect.
    Timeout = 5, true;
    /// The broker is starting, stopping or catching up.
    NotReady = 6, true;
    /// A queue is full. Back off and retry.
    Overloaded = 7, true;
    /// The request or subscription ended early, usually because the client cancelled it.
    Cancelled = 8, false;
    /// Authentication is required, or has failed.
    NotAuthenticated = 9, false;
    /// No ACL allows this cluster operation, or it is reserved for cluster nodes.
    NotAuthorized = 10, false;
    /// No ACL allows this operation on the topic. The topic may or may not exist.
    TopicNotAuthorized = 11, false;
    /// No ACL allows this operation on the group. The group may or may not exist.
    GroupNotAuthorized = 12, false;
    /// No ACL allows the use of this transactional id.
    TransactionNotAuthorized = 13, false;

    /// The topic or partition does not exist.
    UnknownTopicOrPartition = 20, true;
    /// A topic with this name already exists.
    TopicExists = 21, false;
    /// The topic name is invalid.
    InvalidTopicName = 22, false;
    /// The partition count or replication factor is out of range, or the partition count would
    /// decrease.
    InvalidPartitions = 23, false;
    /// A setting is unknown, or its value is out of range.
    InvalidConfig = 24, false;

    /// This broker does not lead the partition; refresh the metadata.
    NotLeader = 40, true;
    /// The request's leader epoch is older than the broker's.
    FencedLeaderEpoch = 41, true;
    /// The request's leader epoch is newer than the broker's.
    UnknownLeaderEpoch = 42, true;
    /// The ISR is smaller than `min_insync_replicas`. Nothing was appended.
    NotEnoughReplicas = 43, true;
    /// The records were appended, but the ISR shrank before they were committed. They may still be
    /// committed.
    NotEnoughReplicasAfterAppend = 44, true;
    /// This node is not the active controller.
    NotController = 45, true;

    /// A replica in the proposed ISR is not eligible to join it. Nothing was changed.
    IneligibleReplica = 46, true;
    /// The request is based on an outdated partition epoch.
    InvalidUpdateVersion = 47, false;
    /// The broker epoch does not match the broker's registration.
    StaleBrokerEpoch = 48, false;
    /// A running broker is already registered with this id.
    DuplicateBroker = 49, true;
    /// There is no such broker or controller.
    UnknownBroker = 50, false;
    /// The node belongs to another cluster.
    WrongCluster = 51, false;
    /// Another change of the same kind is in progress.
    ChangeInProgress = 52, true;
    /// The records were appended, but the broker lost leadership before they were committed. They
    /// may still be committed.
    NotLeaderAfterAppend = 53, true;

    /// The offset is below the log start or above the log end.
    OffsetOutOfRange = 60, false;
    /// A record batch is malformed, or violates a topic setting.
    InvalidBatch = 61, false;
    /// The batch is larger than the topic's `max_batch_bytes`.
    BatchTooLarge = 62, false;
    /// The stored data at this offset is corrupt. It has been quarantined and will not be served.
    CorruptData = 63, false;
    /// A newly elected leader has not established its high watermark yet.
    OffsetNotAvailable = 64, true;
    /// A record batch was corrupted in transit and failed its CRC check. Nothing was appended.
    DamagedBatch = 65, true;

    /// A record's timestamp is outside the range that the topic allows.
    InvalidTimestamp = 66, false;

    /// The disk is full. Produce requests are rejected until space is available.
    DiskFull = 80, true;
    /// The data directory had an I/O or fsync error, and rejects writes until an operator
    /// intervenes.
    StorageFailed = 81, false;

    /// The group has no member with this id: it left, was removed, or never joined. Rejoin the
    /// group.
    UnknownMember = 100, false;
    /// The member was fenced, and others now own its partitions. Release them and rejoin.
    FencedMemberEpoch = 101, false;
    /// The member epoch is outdated. A heartbeat returns the current one.
    StaleMemberEpoch = 102, true;
    /// A later request from the same member overtook this one, which had no effect.
    StaleRequest = 103, false;
    /// The group does not exist.
    UnknownGroup = 104, false;
    /// The operation requires a group without members.
    GroupNotEmpty = 105, false;
    /// A group name, member id, instance id or client id is invalid.
    InvalidGroup = 106, false;
    /// The group's members use a different group protocol, or have no assignor in common.
    GroupProtocolMismatch = 107, false;
    /// The group has reached its member limit, or the broker its group limit.
    GroupFull = 108, false;
    /// Another process has joined with this instance id.
    FencedInstance = 109, false;
    /// The instance id is in use by a process that has neither left nor timed out.
    UnreleasedInstance = 110, true;
    /// The subscription's regular expression is invalid.
    InvalidRegex = 111, false;
    /// The assignor does not exist.
    UnknownAssignor = 112, false;
    /// The member cannot commit for a partition that it does not own.
    NotAssigned = 113, false;
    /// The offset's metadata is too long.
    OffsetMetadataTooLarge = 114, false;
    /// An open transaction has a pending offset for this partition.
    UnstableOffset = 115, true;
    /// Classic groups: the generation is not the current one.
    IllegalGeneration = 116, false;
    /// Classic groups: the group is rebalancing. Rejoin it.
    RebalanceInProgress = 117, false;
    /// Classic groups: rejoin with the returned member id.
    MemberIdRequired = 118, false;
    /// There is no such offset reset to undo.
    UnknownSeek = 119, false;
    /// This broker does not coordinate the group or transaction; look up the coordinator.
    NotCoordinator = 120, true;
    /// The coordinator is loading its log.
    CoordinatorLoading = 121, true;
    /// Share groups: the record's lock has expired or was lost. The record may be delivered again.
    InvalidRecordState = 122, false;

    /// A newer process has taken over this producer's transactional id.
    ProducerFenced = 140, false;
    /// The producer epoch is older than one already seen; end the transaction and initialize again.
    InvalidProducerEpoch = 141, false;
    /// The transactional id does not belong to this producer id.
    InvalidProducerId = 142, false;
    /// The batch's sequence number does not follow the producer's previous batch.
    OutOfOrderSequence = 143, false;
    /// The operation is not valid in the transaction's current state.
    InvalidTransactionState = 144, false;
    /// The previous transaction of this transactional id is still completing.
    ConcurrentTransactions = 145, true;
    /// The marker is from a coordinator that has been replaced.
    TransactionCoordinatorFenced = 146, false;
    /// The coordinator aborted the transaction: it timed out, or an operator ended it.
    TransactionAborted = 147, false;
    /// The transaction timeout is out of range.
    InvalidTransactionTimeout = 148, false;
    /// The transactional id is unknown.
    UnknownTransaction = 149, false;
    /// The partition is not known to be part of the transaction. Retry to verify it again.
    TransactionUnverified = 150, true;

    /// The schema registry has no such subject.
    UnknownSubject = 200, false;
    /// The subject has no such version.
    UnknownSchemaVersion = 201, false;
    /// No schema has this id, or the subject does not have this schema.
    UnknownSchema = 202, false;
    /// The name breaks the rules for subjects.
    InvalidSubject = 203, false;
    /// The schema cannot be parsed, or one of its references does not exist.
    InvalidSchema = 204, false;
    /// The schema breaks the subject's compatibility level.
    IncompatibleSchema = 205, false;
    /// A schema, a subject or the registry is over its limit.
    SchemaTooLarge = 206, false;
    /// Another schema has a reference to the version.
    SchemaReferenced = 207, false;
    /// The subject or version is soft-deleted already.
    SchemaAlreadyDeleted = 208, false;
    /// The subject or version must be soft-deleted before it is deleted permanently.
    SchemaNotDeleted = 209, false;
    /// The subject's mode forbids the change, or an import would replace an id or a version.
    RegistryForbids = 210, false;
    /// The subject changed while a schema was checked against it; nothing was registered.
    RegistryChanged = 211, true;
}

impl Serialize for ErrorCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u16(self.code())
    }
}

impl<'de> Deserialize<'de> for ErrorCode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u16::deserialize(deserializer).map(Self::from_code)
    }
}

/// An error code, and a message that says what was wrong and, if possible, what to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message} ({})", code.name())]
pub struct Failure {
    /// An unknown code counts as not retriable.
    pub code: ErrorCode,
    /// For people. It has at most 4 KiB, and its wording may change.
    pub message: String,
}

/// Longest message of a failure, in bytes, so that every failure fits into a header.
const MESSAGE_BYTES_MAX: usize = 4096;

impl Failure {
    /// A message of more than 4 KiB is cut off.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let message: String = message.into();
        if message.len() <= MESSAGE_BYTES_MAX {
            return Self { code, message };
        }
        Self { code, message: shortened(&message, MESSAGE_BYTES_MAX) }
    }
}

/// `text`, cut off with an ellipsis if it is longer than `bytes_max`.
pub(crate) fn shortened(text: &str, bytes_max: usize) -> String {
    const ELLIPSIS: &str = "…";
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(bytes_max.saturating_sub(ELLIPSIS.len()));
    format!("{}{ELLIPSIS}", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_survives_the_wire_and_is_unique() {
        for pair in ErrorCode::ALL.windows(2) {
            assert!(pair[0].code() < pair[1].code(), "{pair:?} out of order");
        }
        for code in ErrorCode::ALL {
            assert_eq!(ErrorCode::from_code(code.code()), *code);
        }
        assert!(!ErrorCode::from_code(65_535).is_retriable());
    }

    #[test]
    fn a_message_that_repeats_too_much_is_cut_off_between_characters() {
        let failure = Failure::new(ErrorCode::InvalidRequest, "ä".repeat(1 << 20));
        assert!((4000..=MESSAGE_BYTES_MAX).contains(&failure.message.len()));
        assert!(failure.message.ends_with("ä…"));
        let whole = "x".repeat(MESSAGE_BYTES_MAX);
        assert_eq!(Failure::new(ErrorCode::Internal, whole.clone()).message, whole);
    }
}
