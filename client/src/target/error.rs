//! Why there is no client for a target.

use std::fmt;

use tidemark_protocol::ErrorCode;

use crate::ConnectError;

/// The settings that choose a cluster are unusable or contradict each other, or no connection could be made.
#[derive(Clone, thiserror::Error)]
#[error("{message}{}", hint.as_ref().map_or_default(|hint| format!("; {hint}")))]
pub struct TargetError {
    pub message: String,
    /// What to do next, as a sentence without a full stop.
    pub hint: Option<String>,
    /// `None`: the settings are at fault.
    pub connection: Option<ConnectError>,
}

impl TargetError {
    pub(super) fn usage(message: impl Into<String>) -> Self {
        Self { message: message.into(), hint: None, connection: None }
    }

    pub(super) fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    pub(super) fn context(self, source: impl fmt::Display) -> Self {
        Self { message: format!("{source}: {}", self.message), ..self }
    }

    /// The broker's error code, if the broker answered with one.
    pub fn code(&self) -> Option<ErrorCode> {
        self.connection.as_ref()?.code()
    }

    /// Whether another attempt may succeed without a change of the settings.
    pub fn is_retriable(&self) -> bool {
        self.connection.as_ref().is_some_and(ConnectError::is_retriable)
    }
}

impl From<ConnectError> for TargetError {
    fn from(error: ConnectError) -> Self {
        Self { message: error.to_string(), hint: None, connection: Some(error) }
    }
}

/// A `main` that returns an error prints it this way.
impl fmt::Debug for TargetError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}
