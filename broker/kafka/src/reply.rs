//! Encodes responses, counts errors and measures latency.

use std::{any::Any, fmt::Debug, time::Instant};

use bytes::Bytes;
use tidemark_connection::Reply;
use tidemark_protocol::{
    ErrorCode, Failure,
    api::Api,
    kafka::{
        Encodable, HeaderVersion, Message, Request, ResponseError, apis, encode_served_response,
        error::to_kafka,
        messages::{ApiKey, SaslAuthenticateResponse},
        streams,
    },
};
use tidemark_runtime::metrics::Timing;
use tidemark_service::Guarded;

use crate::{Context, mistakes};

/// Builds the response to one request.
pub(super) struct Replier {
    broker: Guarded,
    api: &'static apis::Api,
    counterpart: Option<Api>,
    version: i16,
    correlation: i32,
    pub(super) received_at: Instant,
}

impl Replier {
    pub(super) fn new(broker: &Guarded, request: &Request) -> Self {
        broker.metrics.kafka().received(request.api, request.version);
        Self::counted(broker, request.api, request.version, request.correlation)
    }

    /// Its response must be encoded by the caller.
    pub(super) fn for_streams(broker: &Guarded, request: &streams::Request) -> Self {
        broker.metrics.kafka().received_of_streams(request);
        let api = apis::find(of_consumers(request.api) as i16).expect("it is served");
        Self::counted(broker, api, request.version, request.correlation)
    }

    fn counted(broker: &Guarded, api: &'static apis::Api, version: i16, correlation: i32) -> Self {
        let counterpart = counterpart(api.key);
        if let Some(api) = counterpart {
            broker.metrics.requests().of(api).received();
        }
        let received_at = broker.clock.now();
        Self { broker: broker.clone(), api, counterpart, version, correlation, received_at }
    }

    pub(super) fn reply<M: Encodable + HeaderVersion + Message + 'static>(
        self,
        response: &M,
    ) -> Reply {
        let encoded = encode_served_response(self.api, response, self.version, self.correlation);
        let reply = self.whole(encoded);
        if refuses_login(response) { reply.refusing_login() } else { reply }
    }

    /// Replies with a response that is encoded in a single buffer.
    pub(super) fn whole(self, encoded: Result<Bytes, String>) -> Reply {
        self.finish(encoded.map(|whole| Reply::new(whole, Vec::new())))
    }

    /// Sends an encoded response, or closes the connection if encoding failed.
    pub(super) fn finish(self, encoded: Result<Reply, String>) -> Reply {
        let reply = match encoded {
            Ok(reply) => reply,
            Err(error) => {
                tracing::error!(error, version = self.version, "cannot encode a Kafka response");
                return Reply::closing(error);
            }
        };
        let Self { broker, counterpart, received_at, .. } = self;
        let Some(api) = counterpart else { return reply };
        reply.with_timing(Timing { api, received_at, answered_at: broker.clock.now() })
    }
}

/// Whether the response reports an authentication failure. The connection is then closed, as in
/// Kafka.
fn refuses_login(response: &dyn Any) -> bool {
    let refused = ResponseError::SaslAuthenticationFailed.code();
    let answer = response.downcast_ref::<SaslAuthenticateResponse>();
    answer.is_some_and(|answer| answer.error_code == refused)
}

/// Counts an error in the same metrics as the native protocol's, and returns its Kafka error code.
/// The message is logged, because most responses have no field for it.
pub(super) fn refused(context: &Context, api: ApiKey, failure: &Failure) -> i16 {
    let code = in_version(api, context.version, failure.code).code();
    note_refusal(context, api as i16, &api, counterpart(api), code, failure);
    code
}

/// Like [`refused`], for the APIs of Streams groups.
pub(super) fn refused_in_streams(context: &Context, api: streams::Api, failure: &Failure) -> i16 {
    let code = match failure.code {
        ErrorCode::InvalidConfig => ResponseError::StreamsInvalidTopology.code(),
        other => code_for(of_consumers(api), other).code(),
    };
    note_refusal(context, api as i16, &api, counterpart(of_consumers(api)), code, failure);
    code
}

/// The API of consumer groups that has the same error codes and metrics.
fn of_consumers(api: streams::Api) -> ApiKey {
    match api {
        streams::Api::StreamsGroupHeartbeat => ApiKey::ConsumerGroupHeartbeat,
        _ => ApiKey::ConsumerGroupDescribe,
    }
}

fn note_refusal(
    context: &Context,
    key: i16,
    api: &dyn Debug,
    counterpart: Option<Api>,
    code: i16,
    failure: &Failure,
) {
    tracing::debug!(?api, %failure, "a client of Kafka is refused");
    if let Some(api) = counterpart {
        context.broker.metrics.requests().of(api).failed(failure.code);
    }
    if mistakes::is_mistake(failure.code) {
        mistakes::log_by_key(context, key, api, code, failure);
    }
}

/// [`code_for`], or its substitute in versions that predate that code, according to Kafka's message
/// schemas and `KafkaApis`.
fn in_version(api: ApiKey, version: i16, code: ErrorCode) -> ResponseError {
    use ResponseError as Kafka;
    let newest = code_for(api, code);
    let (since, older) = match (api, newest) {
        (ApiKey::ListOffsets, Kafka::OffsetNotAvailable) => (5, Kafka::LeaderNotAvailable),
        (ApiKey::Produce, Kafka::KafkaStorageError) => (4, Kafka::NotLeaderOrFollower),
        (ApiKey::Fetch, Kafka::KafkaStorageError) => (6, Kafka::NotLeaderOrFollower),
        (ApiKey::InitProducerId, Kafka::ProducerFenced) => (4, Kafka::InvalidProducerEpoch),
        (_, Kafka::ProducerFenced) => (2, Kafka::InvalidProducerEpoch),
        // A retry would be refused again.
        (_, Kafka::TransactionAbortable) if code == ErrorCode::InvalidTransactionState => {
            (4, Kafka::InvalidTxnState)
        }
        // The transaction could not be verified, and nothing was written. Older clients retry these.
        (ApiKey::Produce, Kafka::TransactionAbortable) => (11, Kafka::NotEnoughReplicas),
        (ApiKey::TxnOffsetCommit, Kafka::TransactionAbortable) => {
            (4, Kafka::CoordinatorNotAvailable)
        }
        // A client that predates KIP-890 must learn that its epoch has ended, or it waits forever.
        (ApiKey::EndTxn, Kafka::TransactionAbortable) => (5, Kafka::InvalidProducerEpoch),
        // KAFKA-7296
        (ApiKey::TxnOffsetCommit, Kafka::CoordinatorLoadInProgress) => {
            (2, Kafka::CoordinatorNotAvailable)
        }
        // Java's producer treats an unexpected code as fatal. The substitute only aborts its transaction.
        (ApiKey::TxnOffsetCommit, Kafka::StaleMemberEpoch) => (6, Kafka::IllegalGeneration),
        _ => return newest,
    };
    if version < since { older } else { newest }
}

/// The error code that makes clients react correctly for this API. The Java clients treat most
/// unexpected codes as fatal, even those that they retry for other APIs.
fn code_for(api: ApiKey, code: ErrorCode) -> ResponseError {
    let may_pass = matches!(code, ErrorCode::NotReady | ErrorCode::Timeout | ErrorCode::Overloaded);
    match (api, code) {
        (ApiKey::Fetch, _) if may_pass => ResponseError::NotLeaderOrFollower,
        (ApiKey::ShareFetch | ApiKey::ShareAcknowledge, ErrorCode::NotReady) => {
            ResponseError::NotLeaderOrFollower
        }
        // Not `NOT_COORDINATOR`, after which librdkafka never retries (its issue 5586). Another
        // broker would query the same coordinator.
        (ApiKey::OffsetFetch, _) if may_pass => ResponseError::CoordinatorLoadInProgress,
        _ if may_pass && is_coordinated(api) => ResponseError::CoordinatorNotAvailable,
        (ApiKey::SyncGroup | ApiKey::Heartbeat, ErrorCode::CoordinatorLoading) => {
            ResponseError::CoordinatorNotAvailable
        }
        // Only members may commit for a group that has members.
        (ApiKey::OffsetCommit, ErrorCode::GroupNotEmpty) => ResponseError::UnknownMemberId,
        // Kafka returns this for every epoch but the current one.
        (
            ApiKey::AddPartitionsToTxn | ApiKey::AddOffsetsToTxn | ApiKey::EndTxn,
            ErrorCode::InvalidProducerEpoch,
        ) => ResponseError::ProducerFenced,
        // Kafka Streams recovers from this with a new producer, but exits on
        // `TransactionAbortable`. Only the transaction coordinator's APIs return `PRODUCER_FENCED`;
        // elsewhere librdkafka treats it as abortable.
        (
            ApiKey::Produce | ApiKey::TxnOffsetCommit,
            ErrorCode::TransactionAborted | ErrorCode::ProducerFenced,
        ) => ResponseError::InvalidProducerEpoch,
        // `INVALID_TXN_STATE` is fatal to Java's producer here, which could then not abort.
        (ApiKey::TxnOffsetCommit, ErrorCode::InvalidTransactionState) => {
            ResponseError::TransactionAbortable
        }
        (ApiKey::AddPartitionsToTxn | ApiKey::AddOffsetsToTxn, ErrorCode::TransactionAborted) => {
            ResponseError::ProducerFenced
        }
        (
            ApiKey::OffsetCommit | ApiKey::OffsetFetch | ApiKey::TxnOffsetCommit,
            ErrorCode::FencedMemberEpoch,
        ) => ResponseError::StaleMemberEpoch,
        (ApiKey::UnregisterBroker, ErrorCode::UnknownBroker) => {
            ResponseError::BrokerIdNotRegistered
        }
        (ApiKey::ConsumerGroupHeartbeat | ApiKey::ShareGroupHeartbeat, ErrorCode::InvalidGroup) => {
            ResponseError::InvalidRequest
        }
        // The group is of another type, and cannot be converted.
        (
            ApiKey::ConsumerGroupHeartbeat
            | ApiKey::ShareGroupHeartbeat
            | ApiKey::AlterShareGroupOffsets,
            ErrorCode::GroupProtocolMismatch,
        ) => ResponseError::GroupIdNotFound,
        _ => to_kafka(code),
    }
}

/// Whether a coordinator serves the API, so that clients rediscover it after an error.
fn is_coordinated(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::OffsetCommit
            | ApiKey::OffsetFetch
            | ApiKey::FindCoordinator
            | ApiKey::JoinGroup
            | ApiKey::SyncGroup
            | ApiKey::Heartbeat
            | ApiKey::LeaveGroup
            | ApiKey::InitProducerId
            | ApiKey::DescribeGroups
            | ApiKey::ConsumerGroupDescribe
            | ApiKey::ListGroups
            | ApiKey::DeleteGroups
            | ApiKey::OffsetDelete
            | ApiKey::ConsumerGroupHeartbeat
            | ApiKey::AddPartitionsToTxn
            | ApiKey::AddOffsetsToTxn
            | ApiKey::EndTxn
            | ApiKey::TxnOffsetCommit
            | ApiKey::DescribeTransactions
            | ApiKey::ListTransactions
            | ApiKey::ShareGroupHeartbeat
            | ApiKey::ShareGroupDescribe
            | ApiKey::DescribeShareGroupOffsets
            | ApiKey::AlterShareGroupOffsets
            | ApiKey::DeleteShareGroupOffsets
    )
}

/// The equivalent native API, under whose name requests are counted and timed.
fn counterpart(key: ApiKey) -> Option<Api> {
    Some(match key {
        ApiKey::Produce => Api::Produce,
        ApiKey::Fetch => Api::Fetch,
        ApiKey::ListOffsets => Api::ListOffsets,
        ApiKey::Metadata | ApiKey::DescribeTopicPartitions => Api::Metadata,
        ApiKey::OffsetCommit => Api::CommitOffsets,
        ApiKey::OffsetFetch => Api::FetchOffsets,
        ApiKey::FindCoordinator => Api::FindCoordinator,
        ApiKey::JoinGroup
        | ApiKey::SyncGroup
        | ApiKey::Heartbeat
        | ApiKey::LeaveGroup
        | ApiKey::ConsumerGroupHeartbeat => Api::GroupHeartbeat,
        ApiKey::CreateTopics => Api::CreateTopic,
        ApiKey::InitProducerId => Api::InitProducerId,
        ApiKey::DeleteTopics => Api::DeleteTopic,
        ApiKey::DeleteRecords => Api::DeleteRecords,
        ApiKey::CreatePartitions => Api::AddPartitions,
        ApiKey::AlterConfigs | ApiKey::IncrementalAlterConfigs => Api::AlterTopic,
        ApiKey::DescribeConfigs => Api::DescribeTopic,
        ApiKey::DescribeGroups | ApiKey::ConsumerGroupDescribe => Api::DescribeGroup,
        ApiKey::ListGroups => Api::ListGroups,
        ApiKey::DeleteGroups => Api::DeleteGroup,
        ApiKey::OffsetDelete => Api::DeleteOffsets,
        ApiKey::AddPartitionsToTxn | ApiKey::AddOffsetsToTxn => Api::JoinTransaction,
        ApiKey::EndTxn => Api::EndTransaction,
        ApiKey::TxnOffsetCommit => Api::CommitTransactionalOffsets,
        ApiKey::DescribeTransactions => Api::DescribeTransaction,
        ApiKey::ListTransactions => Api::ListTransactions,
        ApiKey::DescribeProducers => Api::ListOpenTransactions,
        ApiKey::WriteTxnMarkers => Api::WriteMarkers,
        ApiKey::DescribeLogDirs => Api::DescribeLogDirs,
        ApiKey::ElectLeaders => Api::ElectLeaders,
        ApiKey::AlterPartitionReassignments => Api::ReassignPartitions,
        ApiKey::DescribeQuorum => Api::DescribeQuorum,
        ApiKey::UnregisterBroker => Api::ChangeBroker,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An unexpected code is fatal to the Java consumer: see `FetchCollector`,
    /// `OffsetFetchResponseHandler`, `SyncGroupResponseHandler` and `HeartbeatResponseHandler`.
    #[test]
    fn what_may_pass_is_never_the_end_of_a_consumer() {
        for code in [ErrorCode::NotReady, ErrorCode::Timeout, ErrorCode::Overloaded] {
            assert_eq!(code_for(ApiKey::Fetch, code), ResponseError::NotLeaderOrFollower);
            let told = code_for(ApiKey::OffsetFetch, code);
            assert_eq!(told, ResponseError::CoordinatorLoadInProgress);
            assert_eq!(code_for(ApiKey::Heartbeat, code), ResponseError::CoordinatorNotAvailable);
        }
        for api in [ApiKey::SyncGroup, ApiKey::Heartbeat] {
            let told = code_for(api, ErrorCode::CoordinatorLoading);
            assert_eq!(told, ResponseError::CoordinatorNotAvailable);
        }
    }

    #[test]
    fn codes_are_as_old_as_the_version() {
        // The first version with the newer code, then the older and the newer code.
        let rows = [
            (ApiKey::ListOffsets, ErrorCode::OffsetNotAvailable, 5, [5, 78]),
            (ApiKey::Produce, ErrorCode::DiskFull, 4, [6, 56]),
            (ApiKey::Fetch, ErrorCode::StorageFailed, 6, [6, 56]),
            (ApiKey::InitProducerId, ErrorCode::ProducerFenced, 4, [47, 90]),
            (ApiKey::EndTxn, ErrorCode::ProducerFenced, 2, [47, 90]),
            (ApiKey::EndTxn, ErrorCode::TransactionAborted, 5, [47, 120]),
            (ApiKey::Produce, ErrorCode::TransactionUnverified, 11, [19, 120]),
            (ApiKey::TxnOffsetCommit, ErrorCode::TransactionUnverified, 4, [15, 120]),
            (ApiKey::TxnOffsetCommit, ErrorCode::InvalidTransactionState, 4, [48, 120]),
            (ApiKey::TxnOffsetCommit, ErrorCode::CoordinatorLoading, 2, [15, 14]),
            (ApiKey::TxnOffsetCommit, ErrorCode::StaleMemberEpoch, 6, [22, 113]),
            (ApiKey::TxnOffsetCommit, ErrorCode::FencedMemberEpoch, 6, [22, 113]),
        ];
        for (api, code, since, expected) in rows {
            let codes = [since - 1, since].map(|version| in_version(api, version, code).code());
            assert_eq!(codes, expected, "{api:?} {code:?}");
        }
    }
}
