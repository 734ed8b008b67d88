//! API errors: an HTTP status, a message and a hint.

use axum::{
    http::{HeaderName, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;
use serde_json::json;
use tidemark_client::{AdminError, ConsumeError, ErrorCode, ProduceError};
use tidemark_gateway::SessionError;

/// A response depends on its user, so neither a proxy nor the browser may keep it.
const HEADERS: [(HeaderName, &str); 2] =
    [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];

/// A response that the page shows as an error.
#[derive(Debug)]
pub(crate) struct Failure {
    status: StatusCode,
    message: String,
    /// The change that the request asked for may have been made nevertheless.
    is_indeterminate: bool,
}

/// The JSON response of a handler, or its error.
pub(crate) type Outcome = Result<Response, Failure>;

impl Failure {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), is_indeterminate: false }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// Says that the change may have been made, at least in part.
    pub(crate) fn indeterminate(self) -> Self {
        Self { is_indeterminate: true, ..self }
    }

    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    /// The error of a request that changes something, as opposed to one that reads or validates.
    pub(crate) fn of_change(error: AdminError) -> Self {
        if !error.is_indeterminate() {
            return error.into();
        }
        Self::new(StatusCode::GATEWAY_TIMEOUT, error.to_string()).indeterminate()
    }

    pub(crate) fn of_change_unless(is_dry_run: bool, error: AdminError) -> Self {
        if is_dry_run { error.into() } else { Self::of_change(error) }
    }

    pub(crate) fn starting() -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "the broker is starting; see /health/ready")
    }

    /// Puts `context` before the message.
    pub(crate) fn context(self, context: &str) -> Self {
        Self { message: format!("{context}: {}", self.message), ..self }
    }

    fn from_code(code: Option<ErrorCode>, message: String) -> Self {
        let status = match code {
            Some(
                ErrorCode::UnknownTopicOrPartition
                | ErrorCode::UnknownGroup
                | ErrorCode::UnknownSubject
                | ErrorCode::UnknownSchemaVersion
                | ErrorCode::UnknownSchema,
            ) => StatusCode::NOT_FOUND,
            Some(
                ErrorCode::InvalidRequest
                | ErrorCode::InvalidSubject
                | ErrorCode::InvalidTopicName
                | ErrorCode::InvalidPartitions
                | ErrorCode::InvalidConfig,
            ) => StatusCode::BAD_REQUEST,
            Some(ErrorCode::GroupNotEmpty | ErrorCode::TopicExists) => StatusCode::CONFLICT,
            Some(
                ErrorCode::NotAuthenticated
                | ErrorCode::NotAuthorized
                | ErrorCode::TopicNotAuthorized
                | ErrorCode::GroupNotAuthorized,
            ) => StatusCode::FORBIDDEN,
            _ => StatusCode::BAD_GATEWAY,
        };
        Self::new(status, message)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let body = json!({ "error": self.message, "is_indeterminate": self.is_indeterminate });
        (self.status, HEADERS, body.to_string()).into_response()
    }
}

/// Turns a value into a JSON response.
pub(crate) fn respond(value: &impl Serialize) -> Outcome {
    let body = serde_json::to_vec(value).map_err(|error| {
        Failure::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("cannot encode the response as JSON: {error}"),
        )
    })?;
    Ok((HEADERS, body).into_response())
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::UnknownTopic { .. } | AdminError::UnknownPartition { .. } => {
                Self::not_found(error.to_string())
            }
            _ => Self::from_code(error.code(), error.to_string()),
        }
    }
}

impl From<SessionError> for Failure {
    fn from(error: SessionError) -> Self {
        let status = match error {
            SessionError::Connect(_) => StatusCode::BAD_GATEWAY,
            SessionError::Certificate(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

impl From<ConsumeError> for Failure {
    fn from(error: ConsumeError) -> Self {
        match error {
            ConsumeError::UnknownTopic { .. } | ConsumeError::UnknownPartition { .. } => {
                Self::not_found(error.to_string())
            }
            _ => Self::from_code(error.code(), error.to_string()),
        }
    }
}

impl From<ProduceError> for Failure {
    fn from(error: ProduceError) -> Self {
        match error {
            ProduceError::UnknownTopic { .. } | ProduceError::UnknownPartition { .. } => {
                Self::not_found(error.to_string())
            }
            ProduceError::RecordTooLarge { .. } => {
                Self::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string())
            }
            _ => Self::from_code(error.code(), error.to_string()),
        }
    }
}

impl From<tidemark_client::Failure> for Failure {
    fn from(failure: tidemark_client::Failure) -> Self {
        Self::from_code(Some(failure.code), failure.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidemark_client::RequestError;

    use super::*;

    #[test]
    fn a_change_is_indeterminate_once_it_was_sent_and_not_refused() {
        let is_indeterminate = |it: RequestError| Failure::of_change(it.into()).is_indeterminate;
        let refused = |code| RequestError::Refused(tidemark_client::Failure::new(code, "why"));
        let timed_out = |sent| RequestError::TimedOut {
            address: "broker:9092".into(),
            api: "create_topic",
            after: Duration::ZERO,
            sent,
        };
        assert!(is_indeterminate(timed_out(true)) && is_indeterminate(refused(ErrorCode::Timeout)));
        assert!(!is_indeterminate(timed_out(false)));
        assert!(!is_indeterminate(refused(ErrorCode::TopicExists)));
    }
}
