//! `tidemark schema export`.

use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidemark_client::Admin;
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

/// Print all subjects, ids and compatibility levels as JSON, which `schema import` reads
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark schema export > schemas.json")]
pub(crate) struct ExportArgs {}

pub(super) async fn run(admin: &Admin, ExportArgs {}: &ExportArgs) -> Result<Exit, CliError> {
    let mut snapshot = Snapshot::new();
    let all = VersionFilter::Prefix { prefix: String::new(), latest_only: false };
    let bodies = stream::iter(admin.schema_versions(all).await?).map(|it| body(admin, it));
    snapshot.versions = bodies.buffered(REQUESTS_IN_FLIGHT).try_collect().await?;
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

async fn body(admin: &Admin, version: SchemaVersion) -> Result<SchemaBody, CliError> {
    let schema = admin.schema(SchemaKey::Id(version.id), context_of(&version.subject)).await?;
    let StoredSchema { guid, definition, .. } = schema;
    let mut body = SchemaBody::of(definition);
    (body.version, body.id) = (Some(version.version.into()), Some(version.id.into()));
    (body.subject, body.guid) = (Some(version.subject), Some(format_guid(&guid)));
    body.deleted = version.is_deleted.then_some(true);
    Ok(body)
}
