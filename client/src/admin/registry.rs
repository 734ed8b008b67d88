//! The schema registry.

use std::time::Duration;

use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        RegistryCall, RegistryRequest, RegistryResponse, SchemaDefinition, SchemaKey,
        SchemaVersion, StoredSchema, VersionFilter,
    },
};
use tokio::time::{Instant, sleep};

use super::Admin;
use crate::error::{AdminError, RequestError};

/// How long a broker may wait for the registry's coordinator before another broker is asked.
const BROKER_WAIT: Duration = Duration::from_secs(5);
/// How much longer than the broker the client waits, so that it gets the broker's reason.
const MARGIN: Duration = Duration::from_secs(2);

impl Admin {
    /// Reads or changes the schema registry. The other methods for schemas are shorthands for this one.
    pub async fn registry(&self, call: RegistryCall) -> Result<RegistryResponse, AdminError> {
        let (deadline, mut backoff) = (self.deadline(), self.cluster.backoff());
        let mut request = RegistryRequest::new(call, 0);
        loop {
            let wait = deadline.saturating_duration_since(Instant::now()).min(BROKER_WAIT);
            request.timeout_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
            let error = match self.cluster.ask_once(&request, wait + MARGIN).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let pause = backoff.after_failure();
            let is_safe = request.call.is_idempotent() || !error.is_indeterminate();
            if !(error.is_retriable() && is_safe) || Instant::now() + pause >= deadline {
                return Err(error.into());
            }
            sleep(pause).await;
            self.cluster.prefer_next_broker();
        }
    }

    /// Adds a schema to a subject, unless it has it already.
    pub async fn register_schema(
        &self,
        subject: &str,
        definition: SchemaDefinition,
    ) -> Result<SchemaVersion, AdminError> {
        let call =
            RegistryCall::Register { subject: subject.to_owned(), definition, normalize: false };
        self.registry(call).await?.versions.pop().ok_or_else(incomplete)
    }

    /// The schema that a record names. `subject` selects the context of an id, and may be empty.
    pub async fn schema(&self, key: SchemaKey, subject: &str) -> Result<StoredSchema, AdminError> {
        let call = RegistryCall::Schema { key, subject: subject.to_owned() };
        self.registry(call).await?.schema.ok_or_else(incomplete)
    }

    /// A live version of a subject; `None`: the latest.
    pub async fn schema_version(
        &self,
        subject: &str,
        version: Option<u32>,
    ) -> Result<(SchemaVersion, StoredSchema), AdminError> {
        let call = RegistryCall::Version { subject: subject.to_owned(), version, deleted: false };
        let mut response = self.registry(call).await?;
        response.versions.pop().zip(response.schema).ok_or_else(incomplete)
    }

    /// All versions that pass the filter, including soft-deleted ones.
    pub async fn schema_versions(
        &self,
        filter: VersionFilter,
    ) -> Result<Vec<SchemaVersion>, AdminError> {
        let mut versions: Vec<SchemaVersion> = Vec::new();
        loop {
            let after = versions.last().map(|last| (last.subject.clone(), last.version));
            let page = self.registry(RegistryCall::List { filter: filter.clone(), after }).await?;
            versions.extend(page.versions);
            if !page.has_more {
                return Ok(versions);
            }
        }
    }
}

fn incomplete() -> AdminError {
    let failure = Failure::new(ErrorCode::Internal, "the registry's response is incomplete");
    RequestError::Refused(failure).into()
}
