//! The mapping of our error codes to Kafka's.

use kafka_protocol::error::ResponseError as Kafka;

use crate::ErrorCode;

/// The code on the wire of an outcome without a value.
pub fn code<T>(outcome: &Result<T, impl Into<ErrorCode> + Copy>) -> i16 {
    match outcome {
        Ok(_) => 0,
        Err(error) => to_kafka((*error).into()).code(),
    }
}

/// Kafka's code for an error, chosen by what its clients do with it: they repeat a request that can
/// succeed later.
#[expect(clippy::too_many_lines, reason = "a line for each code")]
pub fn to_kafka(code: ErrorCode) -> Kafka {
    match code {
        ErrorCode::InvalidRequest
        | ErrorCode::InvalidUpdateVersion
        | ErrorCode::StaleRequest
        | ErrorCode::WrongCluster => Kafka::InvalidRequest,
        ErrorCode::NotAuthenticated => Kafka::SaslAuthenticationFailed,
        ErrorCode::NotAuthorized => Kafka::ClusterAuthorizationFailed,
        ErrorCode::TopicNotAuthorized => Kafka::TopicAuthorizationFailed,
        ErrorCode::GroupNotAuthorized => Kafka::GroupAuthorizationFailed,
        ErrorCode::TransactionNotAuthorized => Kafka::TransactionalIdAuthorizationFailed,
        ErrorCode::UnsupportedApi => Kafka::UnsupportedVersion,
        ErrorCode::TooLarge | ErrorCode::BatchTooLarge => Kafka::MessageTooLarge,
        ErrorCode::Timeout | ErrorCode::Overloaded | ErrorCode::Cancelled => Kafka::RequestTimedOut,
        ErrorCode::NotReady | ErrorCode::RegistryChanged => Kafka::LeaderNotAvailable,
        ErrorCode::UnknownTopicOrPartition => Kafka::UnknownTopicOrPartition,
        ErrorCode::TopicExists => Kafka::TopicAlreadyExists,
        ErrorCode::InvalidTopicName => Kafka::InvalidTopicException,
        ErrorCode::InvalidPartitions => Kafka::InvalidPartitions,
        ErrorCode::InvalidConfig => Kafka::InvalidConfig,
        ErrorCode::NotLeader | ErrorCode::NotLeaderAfterAppend => Kafka::NotLeaderOrFollower,
        ErrorCode::FencedLeaderEpoch => Kafka::FencedLeaderEpoch,
        ErrorCode::UnknownLeaderEpoch => Kafka::UnknownLeaderEpoch,
        ErrorCode::NotEnoughReplicas => Kafka::NotEnoughReplicas,
        ErrorCode::NotEnoughReplicasAfterAppend => Kafka::NotEnoughReplicasAfterAppend,
        ErrorCode::NotController => Kafka::NotController,
        ErrorCode::IneligibleReplica => Kafka::IneligibleReplica,
        ErrorCode::StaleBrokerEpoch => Kafka::StaleBrokerEpoch,
        ErrorCode::DuplicateBroker => Kafka::DuplicateBrokerRegistration,
        ErrorCode::UnknownBroker => Kafka::BrokerNotAvailable,
        ErrorCode::ChangeInProgress => Kafka::ReassignmentInProgress,
        ErrorCode::OffsetOutOfRange => Kafka::OffsetOutOfRange,
        ErrorCode::InvalidTimestamp => Kafka::InvalidTimestamp,
        ErrorCode::DamagedBatch => Kafka::CorruptMessage,
        ErrorCode::OffsetNotAvailable => Kafka::OffsetNotAvailable,
        ErrorCode::CorruptData | ErrorCode::DiskFull | ErrorCode::StorageFailed => {
            Kafka::KafkaStorageError
        }
        ErrorCode::UnknownMember | ErrorCode::NotAssigned => Kafka::UnknownMemberId,
        ErrorCode::FencedMemberEpoch => Kafka::FencedMemberEpoch,
        ErrorCode::StaleMemberEpoch => Kafka::StaleMemberEpoch,
        ErrorCode::UnknownGroup => Kafka::GroupIdNotFound,
        ErrorCode::GroupNotEmpty => Kafka::NonEmptyGroup,
        ErrorCode::InvalidGroup => Kafka::InvalidGroupId,
        ErrorCode::GroupProtocolMismatch => Kafka::InconsistentGroupProtocol,
        ErrorCode::GroupFull => Kafka::GroupMaxSizeReached,
        ErrorCode::FencedInstance => Kafka::FencedInstanceId,
        ErrorCode::UnreleasedInstance => Kafka::UnreleasedInstanceId,
        ErrorCode::InvalidRegex => Kafka::InvalidRegularExpression,
        ErrorCode::UnknownAssignor => Kafka::UnsupportedAssignor,
        ErrorCode::OffsetMetadataTooLarge => Kafka::OffsetMetadataTooLarge,
        ErrorCode::UnstableOffset => Kafka::UnstableOffsetCommit,
        ErrorCode::IllegalGeneration => Kafka::IllegalGeneration,
        ErrorCode::RebalanceInProgress => Kafka::RebalanceInProgress,
        ErrorCode::MemberIdRequired => Kafka::MemberIdRequired,
        ErrorCode::NotCoordinator => Kafka::NotCoordinator,
        ErrorCode::CoordinatorLoading => Kafka::CoordinatorLoadInProgress,
        ErrorCode::InvalidRecordState => Kafka::InvalidRecordState,
        ErrorCode::ProducerFenced => Kafka::ProducerFenced,
        ErrorCode::InvalidProducerEpoch => Kafka::InvalidProducerEpoch,
        ErrorCode::InvalidProducerId => Kafka::InvalidProducerIdMapping,
        ErrorCode::OutOfOrderSequence => Kafka::OutOfOrderSequenceNumber,
        ErrorCode::InvalidTransactionState => Kafka::InvalidTxnState,
        ErrorCode::ConcurrentTransactions => Kafka::ConcurrentTransactions,
        ErrorCode::TransactionCoordinatorFenced => Kafka::TransactionCoordinatorFenced,
        ErrorCode::TransactionAborted | ErrorCode::TransactionUnverified => {
            Kafka::TransactionAbortable
        }
        ErrorCode::InvalidTransactionTimeout => Kafka::InvalidTransactionTimeout,
        ErrorCode::UnknownTransaction => Kafka::TransactionalIdNotFound,
        ErrorCode::UnknownSubject
        | ErrorCode::UnknownSchemaVersion
        | ErrorCode::UnknownSchema
        | ErrorCode::InvalidSubject
        | ErrorCode::InvalidSchema
        | ErrorCode::IncompatibleSchema
        | ErrorCode::SchemaTooLarge
        | ErrorCode::SchemaReferenced
        | ErrorCode::SchemaAlreadyDeleted
        | ErrorCode::SchemaNotDeleted
        | ErrorCode::RegistryForbids
        | ErrorCode::InvalidBatch => Kafka::InvalidRecord,
        ErrorCode::Internal | ErrorCode::UnknownSeek | ErrorCode::Unknown(_) => {
            Kafka::UnknownServerError
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_succeed_later_is_repeated_by_kafkas_clients() {
        for code in ErrorCode::ALL.iter().filter(|code| code.is_retriable()) {
            let kafka = to_kafka(*code);
            // Kafka's clients do not repeat the request after these: they react in another way.
            let is_handled = matches!(
                code,
                ErrorCode::IneligibleReplica
                    | ErrorCode::ConcurrentTransactions
                    | ErrorCode::DuplicateBroker
                    | ErrorCode::StaleMemberEpoch
                    | ErrorCode::UnreleasedInstance
                    | ErrorCode::TransactionUnverified
                    | ErrorCode::ChangeInProgress
            );
            assert!(kafka.is_retriable() || is_handled, "{code:?} is told as {kafka:?}");
        }
    }
}
