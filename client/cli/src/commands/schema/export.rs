//! `tidemark schema export`.

use std::collections::BTreeMap;

use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidemark_client::{Admin, ErrorCode};
use tidemark_formats::confluent::{ConfigBody, SchemaBody, format_guid};
use tidemark_protocol::{
    messages::{RegistryCall, SchemaKey, SchemaVersion, StoredSchema, VersionFilter},
    subject::context_of,
};

use super::snapshot::Snapshot;
use crate::{
    exit::{CliError, Exit},
    format::output,
};

const REQUESTS_IN_FLIGHT: usize = 16;
const ATTEMPTS_MAX: usize = 100;

/// Print all subjects, ids and compatibility levels as JSON, which `schema import` reads
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark schema export > schemas.json")]
pub(crate) struct ExportArgs {}

pub(super) async fn run(admin: &Admin, ExportArgs {}: &ExportArgs) -> Result<Exit, CliError> {
    let mut snapshot = Snapshot::new();
    snapshot.versions = all_versions(admin).await?;
    snapshot.max_ids.extend(admin.registry(RegistryCall::Contexts).await?.contexts);
    loop {
        let after = snapshot.settings.keys().next_back().cloned();
        let page = admin.registry(RegistryCall::Scopes { after }).await?;
        snapshot
            .settings
            .extend(page.scopes.into_iter().map(|(it, own)| (it, ConfigBody::of(own))));
        if !page.has_more {
            break;
        }
    }
    let mut json = serde_json::to_vec_pretty(&snapshot).expect("writing into memory cannot fail");
    json.push(b'\n');
    output::print_bytes(&json).map(|()| Exit::Success)
}

/// Lists again if a version is deleted permanently before its schema is read. Skipping it would not
/// do, because a version that has been read may reference it.
async fn all_versions(admin: &Admin) -> Result<Vec<SchemaBody>, CliError> {
    let key = |it: &SchemaVersion| (it.subject.clone(), it.version, it.id);
    // Each schema is read once, so later attempts are short and unlikely to meet a deletion.
    let mut schemas = BTreeMap::new();
    for _ in 0..ATTEMPTS_MAX {
        let all = VersionFilter::Prefix { prefix: String::new(), latest_only: false };
        let versions = admin.schema_versions(all).await?;
        let unread: Vec<_> = versions.iter().filter(|it| !schemas.contains_key(&key(it))).collect();
        let reading = stream::iter(&unread).map(|it| schema_of(admin, it));
        let read: Vec<_> = reading.buffered(REQUESTS_IN_FLIGHT).try_collect().await?;
        let is_complete = read.iter().all(Option::is_some);
        schemas.extend(unread.iter().zip(read).filter_map(|(it, schema)| Some((key(it), schema?))));
        if is_complete {
            let bodies = versions.into_iter().map(|it| {
                let schema = schemas.remove(&key(&it)).expect("each version is listed once");
                body(it, schema)
            });
            return Ok(bodies.collect());
        }
    }
    Err(CliError::error("schemas are deleted faster than the export can read them")
        .with_hint("try again when the permanent deletions have finished"))
}

/// `None` if the version has been deleted permanently.
async fn schema_of(
    admin: &Admin,
    version: &SchemaVersion,
) -> Result<Option<StoredSchema>, CliError> {
    match admin.schema(SchemaKey::Id(version.id), context_of(&version.subject)).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownSchema) => Ok(None),
        outcome => Ok(Some(outcome?)),
    }
}

fn body(version: SchemaVersion, schema: StoredSchema) -> SchemaBody {
    let StoredSchema { guid, definition, .. } = schema;
    let mut body = SchemaBody::of(definition);
    (body.version, body.id) = (Some(version.version.into()), Some(version.id.into()));
    (body.subject, body.guid) = (Some(version.subject), Some(format_guid(&guid)));
    body.deleted = version.is_deleted.then_some(true);
    body
}
