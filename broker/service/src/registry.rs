//! Requests to the schema registry, of any protocol.

mod compatibility;
mod equivalent;
mod register;
pub mod rights;

use std::sync::Arc;

use tidemark_coordinator::registry::unknown_schema;
use tidemark_node::registry::Candidate;
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        RegistryCall, RegistryRequest, RegistryResponse, SchemaDefinition, SchemaKey,
        SettingsChange, StoredSchema, VersionFilter, Versions,
    },
    subject,
};
use tokio::time::Instant;

use crate::{
    Guarded,
    audit::{self, Attempt},
    timeout,
};

/// One request in progress.
struct Call<'a> {
    broker: &'a Guarded,
    deadline: Instant,
}

pub async fn serve(
    broker: &Guarded,
    request: RegistryRequest,
) -> Result<RegistryResponse, Failure> {
    let deadline = Instant::now() + timeout(request.timeout_ms);
    if !broker.config.roles.is_broker() {
        let message = format!("node {} is only a controller; use a broker", broker.id);
        return Err(Failure::new(ErrorCode::NotReady, message));
    }
    broker.await_current(request.timeout_ms).await?;
    Box::pin(Call { broker, deadline }.serve(request.call)).await
}

/// A schema in another of Confluent's formats: Protobuf as a descriptor in base64, and Avro with its
/// references inline. `None` for JSON Schema.
pub async fn reformatted(
    broker: &Guarded,
    stored: StoredSchema,
    timeout_ms: u32,
) -> Result<Option<String>, Failure> {
    let schema =
        broker.registry.parsed(Arc::new(stored), Instant::now() + timeout(timeout_ms)).await?;
    let printing =
        move || schema.serialized().map_or_else(|| schema.resolved_text(), |it| Ok(Some(it)));
    let printed = broker.registry.compute(printing).await?;
    printed.map_err(|error| Failure::new(ErrorCode::SchemaTooLarge, error.to_string()))
}

impl Call<'_> {
    async fn serve(&self, mut call: RegistryCall) -> Result<RegistryResponse, Failure> {
        canonicalize(&mut call)?;
        if let RegistryCall::Configure { scope, change: SettingsChange::Set(_) } = &call
            && !self.may_configure(scope)
            && let Some(response) = self.confirm_settings(&call).await?
        {
            return Ok(response);
        }
        let Some(mut attempt) = audit::registry::begin(self.broker, &call) else {
            return self.serve_checked(call).await;
        };
        let broker = attempt.broker();
        let audited = Call { broker: &broker, deadline: self.deadline };
        if let RegistryCall::Configure { scope, change } = &call {
            let before = self.direct(RegistryCall::Settings { scope: scope.clone() }).await;
            audit::registry::settings(&mut attempt, before.ok().map(|it| it.own), *change);
        }
        let is_deletion = matches!(call, RegistryCall::Delete { .. });
        let is_addition =
            matches!(call, RegistryCall::Register { .. } | RegistryCall::Import { .. });
        let complete = |attempt: &mut Attempt, response: &RegistryResponse| {
            if is_addition || is_deletion {
                audit::registry::versions(attempt, response, is_deletion);
            }
        };
        attempt.run_and(|_| audited.serve_checked(call), complete).await
    }

    /// Authorizes and serves a call whose names are canonical.
    async fn serve_checked(&self, call: RegistryCall) -> Result<RegistryResponse, Failure> {
        self.authorize(&call)?;
        match call {
            RegistryCall::Schema { key, subject } => {
                let mut response = RegistryResponse::default();
                response.schema = Some(Arc::unwrap_or_clone(self.schema(key, &subject).await?));
                Ok(response)
            }
            RegistryCall::List { filter, after } => self.list(filter, after).await,
            RegistryCall::Scopes { after } => self.scopes(after).await,
            RegistryCall::LookUp { subject, definition, normalize, deleted } => {
                self.look_up(subject, definition, normalize, deleted).await
            }
            RegistryCall::Check { subject, definition, against, .. } => {
                self.repeat(|| self.check(subject.clone(), definition.clone(), against)).await
            }
            RegistryCall::Register { subject, definition, normalize } => {
                self.repeat(|| self.register(&subject, definition.clone(), normalize)).await
            }
            RegistryCall::Import { subject, definition, import } => {
                self.import(subject, definition, import).await
            }
            RegistryCall::Delete { subject, versions, permanent } => {
                self.delete(subject, versions, permanent).await
            }
            RegistryCall::Configure { ref scope, change } => {
                let (scope, response) = (scope.clone(), self.direct(call.clone()).await?);
                let user = self.broker.caller().identity.name();
                tracing::info!(scope, ?change, user, "changed the settings of the schema registry");
                Ok(response)
            }
            call => self.direct(call).await,
        }
    }

    /// Starts a call again, until the deadline, whenever its subject has changed between two steps.
    async fn repeat<F>(&self, attempt: impl Fn() -> F) -> Result<RegistryResponse, Failure>
    where
        F: Future<Output = Result<RegistryResponse, Failure>>,
    {
        loop {
            let failure = match Box::pin(attempt()).await {
                // An earlier step has found the id, so the schema has been deleted since.
                Err(Failure { code: ErrorCode::UnknownSchema, message }) => {
                    let message = format!("{message} any more; try again");
                    Failure::new(ErrorCode::RegistryChanged, message)
                }
                Err(failure) if failure.code == ErrorCode::RegistryChanged => failure,
                outcome => return outcome,
            };
            if Instant::now() >= self.deadline {
                return Err(failure);
            }
        }
    }

    async fn direct(&self, call: RegistryCall) -> Result<RegistryResponse, Failure> {
        self.broker.registry.call(call, self.deadline).await
    }

    /// A schema that is hidden from the caller fails like one that does not exist.
    async fn schema(&self, key: SchemaKey, subject: &str) -> Result<Arc<StoredSchema>, Failure> {
        let stored = self.broker.registry.schema(key, subject, self.deadline).await?;
        let is_visible = Box::pin(rights::is_visible(self.broker, &stored.id, self.deadline));
        if is_visible.await? { Ok(stored) } else { Err(unknown_schema(key)) }
    }

    /// `deleted`: references may name soft-deleted versions.
    async fn candidate(
        &self,
        subject: &str,
        definition: SchemaDefinition,
        deleted: bool,
    ) -> Result<Candidate, Failure> {
        let require_read = |subject: &str| self.require_read(subject);
        self.broker
            .registry
            .candidate(subject, definition, deleted, &require_read, self.deadline)
            .await
    }

    /// Some clients set a subject's level whenever they register. A writer may, if that changes nothing.
    async fn confirm_settings(
        &self,
        call: &RegistryCall,
    ) -> Result<Option<RegistryResponse>, Failure> {
        let RegistryCall::Configure { scope, change: SettingsChange::Set(set) } = call else {
            return Ok(None);
        };
        if !self.may_register(scope) {
            return Ok(None);
        }
        let current = self.direct(RegistryCall::Settings { scope: scope.clone() }).await?;
        Ok(Some(current).filter(|it| set.or(it.effective) == it.effective))
    }

    /// The next page that is not empty for the caller, who continues after its last entry.
    async fn list(
        &self,
        filter: VersionFilter,
        mut after: Option<(String, u32)>,
    ) -> Result<RegistryResponse, Failure> {
        if let VersionFilter::Using { key, subject } = &filter {
            self.schema(*key, subject).await?;
        }
        let mut hidden_max_id = 0;
        loop {
            let mut page =
                self.direct(RegistryCall::List { filter: filter.clone(), after }).await?;
            after = page.versions.last().map(|last| (last.subject.clone(), last.version));
            let is_visible = rights::visibility(self.broker);
            let hidden = page.versions.extract_if(.., |version| !is_visible(&version.subject));
            hidden_max_id = hidden.map(|version| version.id).fold(hidden_max_id, u32::max);
            page.hidden_max_id = hidden_max_id;
            if !page.versions.is_empty() || !page.has_more {
                return Ok(page);
            }
        }
    }

    async fn scopes(&self, mut after: Option<String>) -> Result<RegistryResponse, Failure> {
        loop {
            let mut page = self.direct(RegistryCall::Scopes { after }).await?;
            after = page.scopes.last().map(|(last, _)| last.clone());
            let is_visible = rights::visibility(self.broker);
            page.scopes.retain(|(scope, _)| is_visible(scope));
            if !page.scopes.is_empty() || !page.has_more {
                return Ok(page);
            }
        }
    }

    /// A deletion is sent only once. The read before it waits for a coordinator.
    async fn delete(
        &self,
        subject: String,
        versions: Versions,
        permanent: bool,
    ) -> Result<RegistryResponse, Failure> {
        self.direct(RegistryCall::Version {
            subject: subject.clone(),
            version: None,
            deleted: true,
        })
        .await?;
        let deleted = self
            .direct(RegistryCall::Delete { subject: subject.clone(), versions, permanent })
            .await;
        self.broker.registry.forget();
        if deleted.is_ok() {
            let user = self.broker.caller().identity.name();
            tracing::info!(subject, ?versions, permanent, user, "deleted schema versions");
        }
        deleted
    }
}

/// Checks the name in a call, and gives it its stored spelling.
fn canonicalize(call: &mut RegistryCall) -> Result<(), Failure> {
    match call {
        RegistryCall::Version { subject: name, .. }
        | RegistryCall::LookUp { subject: name, .. }
        | RegistryCall::Check { subject: name, .. }
        | RegistryCall::Register { subject: name, .. }
        | RegistryCall::Import { subject: name, .. }
        | RegistryCall::Delete { subject: name, .. }
        | RegistryCall::List {
            filter: VersionFilter::Subject(name) | VersionFilter::Referencing { subject: name, .. },
            ..
        } => *name = subject::canonical(name)?,
        RegistryCall::Schema { subject: name, .. }
        | RegistryCall::Settings { scope: name }
        | RegistryCall::Configure { scope: name, .. }
        | RegistryCall::ReserveIds { context: name, .. }
        | RegistryCall::List { filter: VersionFilter::Using { subject: name, .. }, .. } => {
            *name = subject::scope(name)?;
        }
        _ => {}
    }
    Ok(())
}
