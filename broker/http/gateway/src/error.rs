//! Errors, and their status in HTTP and gRPC.

use axum::{
    body::Body,
    http::{HeaderValue, Response, StatusCode, header},
};
use prost::Message as _;
use serde::Serialize;
use tidemark_client::{
    AdminError, ConnectError, ConsumeError, GroupError, ProduceError, RequestError,
};
use tidemark_protocol::{ErrorCode, Failure, Offset, PartitionIndex};
use tonic::{Code, Status, metadata::MetadataValue};

use crate::{
    messages::{ProduceResponse, RecordResult},
    response::json_response,
    sessions::SessionError,
};

/// Clients refuse trailers of more than 8 KiB in all.
const TRAILER_BYTES_MAX: usize = 3 << 10;
const STATUS_MESSAGE_BYTES_MAX: usize = 1 << 10;

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    failure: Failure,
    pub(crate) may_be_written: bool,
    /// Only if a write or an acknowledgement has failed for some of its records.
    pub(crate) results: Vec<RecordResult>,
}

#[derive(Serialize)]
pub(crate) struct ErrorBody<'a> {
    code: &'static str,
    message: &'a str,
    retriable: bool,
    may_be_written: bool,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    results: &'a [RecordResult],
}

impl ApiError {
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Failure::new(code, message).into()
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::InvalidRequest, message)
    }

    pub fn out_of_memory() -> Self {
        let message = "the broker's memory for the API is used up; retry, use another broker, or raise \
                       `memory_bytes`";
        Self::new(ErrorCode::Overloaded, message)
    }

    pub(crate) fn unknown_topic(topic: &str) -> Self {
        let message =
            format!("no topic named {topic:?}; create it with POST /v1/topics or Topics.Create");
        Self::new(ErrorCode::UnknownTopicOrPartition, message)
    }

    pub(crate) fn deleted(topic: &str, partition: PartitionIndex, offset: Offset) -> Self {
        let message = format!(
            "{topic}/{partition} no longer has offset {offset}; read with `from` instead of the cursor"
        );
        Self::new(ErrorCode::OffsetOutOfRange, message)
    }

    pub fn failure(&self) -> &Failure {
        &self.failure
    }

    /// Whether the same request can succeed later. Missing topics and stale members need a change first.
    pub(crate) fn is_retriable(&self) -> bool {
        let status = self.statuses().0;
        status == StatusCode::TOO_MANY_REQUESTS || status.as_u16() >= 503
    }

    pub(crate) fn statuses(&self) -> (StatusCode, Code) {
        use ErrorCode as E;
        match self.failure.code {
            E::NotAuthenticated => (StatusCode::UNAUTHORIZED, Code::Unauthenticated),
            E::NotAuthorized | E::TopicNotAuthorized | E::GroupNotAuthorized => {
                (StatusCode::FORBIDDEN, Code::PermissionDenied)
            }
            E::TooLarge | E::BatchTooLarge => {
                (StatusCode::PAYLOAD_TOO_LARGE, Code::InvalidArgument)
            }
            E::UnknownTopicOrPartition
            | E::UnknownGroup
            | E::UnknownSubject
            | E::UnknownSchema
            | E::UnknownSchemaVersion => (StatusCode::NOT_FOUND, Code::NotFound),
            E::UnsupportedApi => (StatusCode::NOT_FOUND, Code::Unimplemented),
            E::TopicExists => (StatusCode::CONFLICT, Code::AlreadyExists),
            E::GroupNotEmpty | E::GroupFull | E::GroupProtocolMismatch => {
                (StatusCode::CONFLICT, Code::FailedPrecondition)
            }
            E::UnknownMember
            | E::FencedMemberEpoch
            | E::StaleMemberEpoch
            | E::FencedInstance
            | E::InvalidRecordState
            | E::NotAssigned => (StatusCode::CONFLICT, Code::Aborted),
            E::OffsetOutOfRange => (StatusCode::GONE, Code::OutOfRange),
            E::Overloaded => (StatusCode::TOO_MANY_REQUESTS, Code::ResourceExhausted),
            E::CorruptData => (StatusCode::INTERNAL_SERVER_ERROR, Code::DataLoss),
            E::Internal | E::StorageFailed | E::Unknown(_) => {
                (StatusCode::INTERNAL_SERVER_ERROR, Code::Internal)
            }
            code if !code.is_retriable() => (StatusCode::BAD_REQUEST, Code::InvalidArgument),
            _ if self.may_be_written => (StatusCode::GATEWAY_TIMEOUT, Code::DeadlineExceeded),
            _ => (StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable),
        }
    }

    pub(crate) fn body(&self) -> ErrorBody<'_> {
        ErrorBody {
            code: self.failure.code.name(),
            message: &self.failure.message,
            retriable: self.is_retriable(),
            may_be_written: self.may_be_written,
            results: &self.results,
        }
    }

    pub fn into_http(self) -> Response<Body> {
        let mut response = json_response(self.statuses().0, &self.body());
        if self.is_retriable() {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }

    pub fn into_grpc(self) -> Response<Body> {
        Status::from(self).into_http()
    }

    /// For an error while a request's body is read. The broker's own refusal is among its causes.
    pub(crate) fn of_body(error: &(dyn std::error::Error + 'static)) -> Self {
        let mut causes = std::iter::successors(Some(error), |it| it.source());
        if let Some(own) = causes.find_map(|it| it.downcast_ref::<Self>()) {
            return own.clone();
        }
        match error.downcast_ref::<Status>() {
            Some(status) if status.code() == Code::OutOfRange => {
                Self::new(ErrorCode::TooLarge, status.message())
            }
            Some(status) => Self::invalid(status.message()),
            None => Self::invalid(format!("cannot read the request: {error}")),
        }
    }

    /// From what the errors of the client library have in common.
    fn of_client(error: &dyn ToString, code: Option<ErrorCode>, is_retriable: bool) -> Self {
        let fallback = if is_retriable { ErrorCode::NotReady } else { ErrorCode::Internal };
        let code = code.unwrap_or(fallback);
        let message = error.to_string();
        Self::new(code, message.strip_suffix(&format!(" ({})", code.name())).unwrap_or(&message))
    }
}

impl std::fmt::Display for ApiError {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.failure.message)
    }
}

impl std::error::Error for ApiError {}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        let message = &error.failure.message;
        let message = &message[..message.floor_char_boundary(STATUS_MESSAGE_BYTES_MAX)];
        let mut status = Self::new(error.statuses().1, message);
        let truth = |is: bool| MetadataValue::from_static(if is { "true" } else { "false" });
        let trailers = status.metadata_mut();
        trailers.insert("tidemark-code", MetadataValue::from_static(error.failure.code.name()));
        trailers.insert("tidemark-retriable", truth(error.is_retriable()));
        trailers.insert("tidemark-may-be-written", truth(error.may_be_written));
        let results = ProduceResponse { results: error.results.clone() }.encode_to_vec();
        if (1..=TRAILER_BYTES_MAX).contains(&results.len()) {
            trailers.insert_bin("tidemark-results-bin", MetadataValue::from_bytes(&results));
        }
        status.set_source(std::sync::Arc::new(error));
        status
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        Self { failure, may_be_written: false, results: Vec::new() }
    }
}

impl From<ConnectError> for ApiError {
    fn from(error: ConnectError) -> Self {
        let code =
            matches!(error, ConnectError::LoginRefused { .. }).then_some(ErrorCode::NotAuthorized);
        Self::of_client(&error, code, true)
    }
}

impl From<SessionError> for ApiError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Certificate(why) => Self::new(ErrorCode::Internal, why),
            SessionError::Connect(error) => error.into(),
        }
    }
}

impl From<AdminError> for ApiError {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::UnknownTopic { topic } => Self::unknown_topic(&topic),
            AdminError::Request(RequestError::Connect(error)) => error.into(),
            _ => Self::of_client(&error, error.code(), error.is_retriable()),
        }
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        Self { may_be_written: error.is_indeterminate(), ..AdminError::from(error).into() }
    }
}

impl From<ProduceError> for ApiError {
    fn from(error: ProduceError) -> Self {
        let code = match &error {
            ProduceError::UnknownTopic { topic } => return Self::unknown_topic(topic),
            ProduceError::UnknownPartition { .. } => Some(ErrorCode::InvalidRequest),
            ProduceError::RecordTooLarge { .. } => Some(ErrorCode::TooLarge),
            ProduceError::InvalidBatch { .. } => Some(ErrorCode::InvalidBatch),
            _ => error.code(),
        };
        let may_be_written = error.is_indeterminate();
        Self { may_be_written, ..Self::of_client(&error, code, error.is_retriable()) }
    }
}

impl From<ConsumeError> for ApiError {
    fn from(error: ConsumeError) -> Self {
        let code = match &error {
            ConsumeError::UnknownTopic { topic } => return Self::unknown_topic(topic),
            ConsumeError::OffsetOutOfRange { topic, partition, offset, .. } => {
                return Self::deleted(topic, *partition, *offset);
            }
            ConsumeError::UnknownPartition { .. } => Some(ErrorCode::InvalidRequest),
            ConsumeError::Corrupt { .. } => Some(ErrorCode::CorruptData),
            _ => error.code(),
        };
        Self::of_client(&error, code, error.is_retriable())
    }
}

impl From<GroupError> for ApiError {
    fn from(error: GroupError) -> Self {
        match error {
            GroupError::Consume(error) => error.into(),
            GroupError::MissedProcessingDeadline { after, .. } => {
                let message =
                    format!("the member acknowledged nothing for {after:?} and has left its group");
                Self::new(ErrorCode::UnknownMember, message)
            }
            _ => Self::of_client(&error, error.code(), error.is_retriable()),
        }
    }
}
