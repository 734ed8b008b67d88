//! The errors of Confluent's API. Clients act on their codes.

use axum::{
    body::Body,
    http::{Response, StatusCode},
};
use serde::Serialize;
use tidemark_api::ApiError;
use tidemark_protocol::{ErrorCode, Failure};

pub(super) const SCHEMA_NOT_FOUND: u32 = 40403;
pub(super) const NO_LEVEL: u32 = 40408;
pub(super) const NO_MODE: u32 = 40409;
pub(super) const INVALID_SCHEMA: u32 = 42201;
pub(super) const INVALID_VERSION: u32 = 42202;
pub(super) const INVALID_LEVEL: u32 = 42203;
pub(super) const INVALID_MODE: u32 = 42204;
pub(super) const TOO_LARGE: u32 = 42209;

/// The HTTP status is the first three digits of the code.
#[derive(Debug, Serialize)]
pub(in crate::api) struct Error {
    error_code: u32,
    message: String,
}

impl Error {
    pub(super) fn new(error_code: u32, message: impl Into<String>) -> Self {
        Self { error_code, message: message.into() }
    }

    /// Serializers probe for features that other registries have, and need this very form of a 404.
    pub(super) fn no_route() -> Self {
        Self::new(
            404,
            "HTTP 404 Not Found: the schema registry has no such route; the API for records is under /v1",
        )
    }

    pub(super) fn is_not_found(&self) -> bool {
        self.error_code / 100 == 404
    }

    /// A deletion of one version has codes of its own.
    pub(super) fn of_version(mut self) -> Self {
        if matches!(self.error_code, 40404 | 40405) {
            self.error_code += 2;
        }
        self
    }

    pub(in crate::api) fn into_response(self) -> Response<Body> {
        let status = if self.error_code < 1000 { self.error_code } else { self.error_code / 100 };
        let status = u16::try_from(status).ok().and_then(|it| StatusCode::from_u16(it).ok());
        let mut response = super::json(&self);
        *response.status_mut() = status.expect("every code begins with a status");
        response
    }
}

impl From<Failure> for Error {
    fn from(Failure { code, message }: Failure) -> Self {
        let error_code = match code {
            ErrorCode::NotAuthenticated => 40101,
            ErrorCode::NotAuthorized | ErrorCode::TopicNotAuthorized => 40301,
            ErrorCode::UnknownSubject => 40401,
            ErrorCode::UnknownSchemaVersion => 40402,
            ErrorCode::UnknownSchema => SCHEMA_NOT_FOUND,
            ErrorCode::SchemaAlreadyDeleted => 40404,
            ErrorCode::SchemaNotDeleted => 40405,
            ErrorCode::IncompatibleSchema => 409,
            ErrorCode::InvalidSchema => INVALID_SCHEMA,
            ErrorCode::RegistryForbids => 42205,
            ErrorCode::SchemaReferenced => 42206,
            ErrorCode::InvalidSubject => 42208,
            ErrorCode::SchemaTooLarge | ErrorCode::TooLarge => TOO_LARGE,
            ErrorCode::Overloaded => 42901,
            ErrorCode::Timeout | ErrorCode::RegistryChanged => 50002,
            ErrorCode::NotReady => 50004,
            _ => 50001,
        };
        Self { error_code, message }
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        match error.failure().clone() {
            Failure { code: ErrorCode::InvalidRequest, message } => Self::new(400, message),
            failure => failure.into(),
        }
    }
}
