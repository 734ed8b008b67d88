//! The errors of Confluent's API. Clients act on their codes, and tests match the phrases with which Confluent's
//! messages begin.

use axum::{
    body::Body,
    http::{Response, StatusCode},
};
use serde::Serialize;
use tidemark_gateway::ApiError;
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
pub(in crate::data_port) struct Error {
    error_code: u32,
    message: String,
}

/// What the path of a request names.
#[derive(Default)]
pub(super) struct Named<'a> {
    subject: &'a str,
    version: &'a str,
    id: Option<&'a str>,
}

impl<'a> Named<'a> {
    pub(super) fn by(segments: &[&'a str]) -> Self {
        match *segments {
            ["compatibility", ref rest @ ..] => Self::by(rest),
            ["subjects", subject, "versions", version, ..] => Self { subject, version, id: None },
            ["subjects" | "config" | "mode", subject, ..] => Self { subject, ..Self::default() },
            ["schemas", "ids", id, ..] => Self { id: Some(id), ..Self::default() },
            _ => Self::default(),
        }
    }

    /// How Confluent's registry words this error.
    fn phrase(&self, error_code: u32) -> Option<String> {
        const SOFT: &str = "was soft deleted.Set permanent=true to delete permanently;";
        const NOT_SOFT: &str = "was not deleted first before being permanently deleted;";
        let Self { subject, version, id } = self;
        let lacks =
            |it| format!("Subject '{subject}' does not have subject-level {it} configured;");
        Some(match (error_code, id) {
            (40401, _) if !subject.is_empty() => format!("Subject '{subject}' not found."),
            (40402, _) if !version.is_empty() => format!("Version {version} not found."),
            (SCHEMA_NOT_FOUND, Some(id)) => format!("Schema {id} not found;"),
            (SCHEMA_NOT_FOUND, None) => "Schema not found;".to_owned(),
            (40404, _) => format!("Subject '{subject}' {SOFT}"),
            (40405, _) => format!("Subject '{subject}' {NOT_SOFT}"),
            (40406, _) => format!("Subject '{subject}' Version {version} {SOFT}"),
            (40407, _) => format!("Subject '{subject}' Version {version} {NOT_SOFT}"),
            (NO_LEVEL, _) => lacks("compatibility"),
            (NO_MODE, _) => lacks("mode"),
            (409, _) => format!(
                "Schema being registered is incompatible with an earlier schema for subject \"{subject}\";"
            ),
            (INVALID_SCHEMA, _) => "Invalid schema:".to_owned(),
            (INVALID_VERSION, _) => {
                format!("The specified version '{version}' is not a valid version id.")
            }
            (INVALID_LEVEL, _) => "Invalid compatibility level.".to_owned(),
            (INVALID_MODE, _) => "Invalid mode.".to_owned(),
            _ => return None,
        })
    }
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

    /// Puts Confluent's phrase before the explanation.
    pub(super) fn about(mut self, named: &Named<'_>) -> Self {
        if let Some(phrase) = named.phrase(self.error_code) {
            self.message = format!("{phrase} {}", self.message);
        }
        self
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

    pub(in crate::data_port) fn into_response(self) -> Response<Body> {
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
