//! API errors: an HTTP status, a message and a hint.

use axum::{
    http::{HeaderName, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;
use serde_json::json;
use tidemark_api::SessionError;
use tidemark_client::{AdminError, ConsumeError, ErrorCode, ProduceError};

/// A response depends on its user, so neither a proxy nor the browser may keep it.
const HEADERS: [(HeaderName, &str); 2] =
    [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];

/// A response that the page shows as an error.
#[derive(Debug)]
pub(crate) struct Failure {
    status: StatusCode,
    message: String,
}

/// The JSON response of a handler, or its error.
pub(crate) type Outcome = Result<Response, Failure>;

impl Failure {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn starting() -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "the broker is starting; see /health/ready")
    }

    /// Puts `context` before the message.
    pub(crate) fn context(self, context: &str) -> Self {
        Self::new(self.status, format!("{context}: {}", self.message))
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
            Some(ErrorCode::InvalidRequest | ErrorCode::InvalidSubject) => StatusCode::BAD_REQUEST,
            Some(ErrorCode::GroupNotEmpty) => StatusCode::CONFLICT,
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
        let body = json!({ "error": self.message }).to_string();
        (self.status, HEADERS, body).into_response()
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
                Self::new(StatusCode::NOT_FOUND, error.to_string())
            }
            _ => Self::from_code(error.code(), error.to_string()),
        }
    }
}

impl From<SessionError> for Failure {
    fn from(error: SessionError) -> Self {
        let status = match error {
            SessionError::Connect(_) => StatusCode::BAD_GATEWAY,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

impl From<ConsumeError> for Failure {
    fn from(error: ConsumeError) -> Self {
        match error {
            ConsumeError::UnknownTopic { .. } | ConsumeError::UnknownPartition { .. } => {
                Self::new(StatusCode::NOT_FOUND, error.to_string())
            }
            _ => Self::from_code(error.code(), error.to_string()),
        }
    }
}

impl From<ProduceError> for Failure {
    fn from(error: ProduceError) -> Self {
        match error {
            ProduceError::UnknownTopic { .. } | ProduceError::UnknownPartition { .. } => {
                Self::new(StatusCode::NOT_FOUND, error.to_string())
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
