//! The schema registry: a subject, one of its versions, and the difference between two of them.

mod diff;
mod layout;
mod rows;
pub(crate) mod subjects;

use std::sync::Arc;

use axum::{extract::Query, http::StatusCode};
use serde::{Deserialize, Serialize};
use tidemark_client::Admin;
use tidemark_formats::confluent::format_guid;
use tidemark_protocol::{
    messages::{
        Compatibility, RegistryCall, RegistryMode, SchemaVersion, StoredSchema, VersionFilter,
    },
    subject,
};

use self::rows::Row;
use crate::{
    failure::{Failure, Outcome, respond},
    groups::Name,
    paging::Page,
    session::Session,
};

/// Most versions that are listed as referencing another.
const REFERRERS_MAX: usize = 100;

#[derive(Serialize)]
struct Subject<'a> {
    /// The topic whose keys or values it describes, by its name.
    topic: Option<&'a str>,
    compatibility: Option<&'static str>,
    is_compatibility_inherited: bool,
    mode: Option<&'static str>,
    /// Oldest first. The registry limits their number.
    versions: Vec<Listed>,
}

#[derive(Serialize)]
struct Listed {
    version: u32,
    id: u32,
    is_deleted: bool,
}

pub(crate) async fn subject(session: Session, Query(Name { name }): Query<Name>) -> Outcome {
    let admin = session.admin().await?;
    let versions = admin.schema_versions(VersionFilter::Subject(name.clone())).await?;
    let settings = admin.registry(RegistryCall::Settings { scope: name.clone() }).await?;
    let brief =
        |it: SchemaVersion| Listed { version: it.version, id: it.id, is_deleted: it.is_deleted };
    respond(&Subject {
        topic: subject::topic_of(&name),
        compatibility: settings.effective.compatibility.map(Compatibility::name),
        is_compatibility_inherited: settings.own.compatibility.is_none(),
        mode: settings.effective.mode.map(RegistryMode::name),
        versions: versions.into_iter().map(brief).collect(),
    })
}

#[derive(Deserialize)]
pub(crate) struct VersionQuery {
    name: String,
    version: u32,
    #[serde(default)]
    skip: usize,
}

#[derive(Serialize)]
struct Shown {
    version: u32,
    id: u32,
    guid: String,
    schema_type: &'static str,
    references: Vec<Reference>,
    referenced_by: Vec<SchemaVersion>,
    has_more_referrers: bool,
    text: Page<Row>,
}

#[derive(Serialize)]
struct Reference {
    name: String,
    /// With its context.
    subject: String,
    version: u32,
}

pub(crate) async fn version(session: Session, Query(query): Query<VersionQuery>) -> Outcome {
    let VersionQuery { name, version, skip } = query;
    let admin = session.admin().await?;
    let StoredSchema { id, guid, definition, .. } = stored(&admin, &name, version).await?;
    let filter = VersionFilter::Referencing { subject: name, version };
    let referrers = admin.registry(RegistryCall::List { filter, after: None }).await?;
    let references = definition.references.iter().map(|it| Reference {
        name: it.name.clone(),
        subject: subject::qualified(&id.context, &it.subject),
        version: it.version,
    });
    respond(&Shown {
        version,
        id: id.id,
        guid: format_guid(&guid),
        schema_type: definition.schema_type.name(),
        references: references.collect(),
        has_more_referrers: referrers.has_more || referrers.versions.len() > REFERRERS_MAX,
        referenced_by: referrers.versions.into_iter().take(REFERRERS_MAX).collect(),
        text: compute(&session, move || rows::of_schema(&definition, skip)).await?,
    })
}

#[derive(Deserialize)]
pub(crate) struct DiffQuery {
    name: String,
    from: u32,
    to: u32,
    #[serde(default)]
    skip: usize,
}

pub(crate) async fn difference(session: Session, Query(query): Query<DiffQuery>) -> Outcome {
    let admin = session.admin().await?;
    let old = stored(&admin, &query.name, query.from).await?.definition;
    let new = stored(&admin, &query.name, query.to).await?.definition;
    respond(&compute(&session, move || rows::of_difference(&old, &new, query.skip)).await?)
}

/// The schema of a version, which may be soft-deleted.
async fn stored(admin: &Admin, subject: &str, version: u32) -> Result<StoredSchema, Failure> {
    let call = RegistryCall::Version {
        subject: subject.to_owned(),
        version: Some(version),
        deleted: true,
    };
    let schema = admin.registry(call).await?.schema;
    schema.ok_or_else(|| Failure::new(StatusCode::BAD_GATEWAY, "the registry returned no schema"))
}

/// Keeps work on a large schema off the threads that serve requests.
async fn compute<T: Send + 'static>(
    session: &Session,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let permit = Arc::clone(&session.console.shared.readers).acquire_owned().await;
    let task = tokio::task::spawn_blocking(move || {
        // The work continues if the browser disconnects, so it holds the permit.
        let _permit = permit;
        work()
    });
    task.await.map_err(|error| {
        let message = format!("cannot format the schema: {error}");
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    })
}
