//! `tidemark schema export`.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidemark_client::{Admin, ErrorCode};
use tidemark_formats::{confluent::ConfigBody, listing::Listing};
use tidemark_protocol::{
    messages::{
        RegistryCall, RegistrySettings, SchemaKey, SchemaVersion, StoredSchema, VersionFilter,
    },
    subject::{canonical, context_of, qualified},
};

use super::snapshot::{Entry, Snapshot};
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
    snapshot.cluster_id = Some(admin.metadata(Some(Vec::new())).await?.cluster_id);
    let Versions { entries, is_complete } = all_versions(admin).await?;
    snapshot.versions = entries.into_iter().map(Into::into).collect();
    snapshot.max_ids.extend(admin.registry(RegistryCall::Contexts).await?.contexts);
    let settings = all_settings(admin).await?.into_iter();
    snapshot.settings = settings.map(|(scope, own)| (scope, ConfigBody::of(own))).collect();
    let mut json = serde_json::to_vec_pretty(&snapshot).expect("writing into memory cannot fail");
    json.push(b'\n');
    output::print_bytes(&json).map(|()| if is_complete { Exit::Success } else { Exit::Partial })
}

/// The own settings of each subject and context that has some, and of the registry under the empty name.
pub(crate) async fn all_settings(
    admin: &Admin,
) -> Result<BTreeMap<String, RegistrySettings>, CliError> {
    let mut settings = BTreeMap::new();
    loop {
        let after = settings.keys().next_back().cloned();
        let page = admin.registry(RegistryCall::Scopes { after }).await?;
        settings.extend(page.scopes);
        if !page.has_more {
            return Ok(settings);
        }
    }
}

pub(crate) struct Versions {
    pub(crate) entries: Vec<Entry>,
    /// Whether they include all versions that they reference.
    pub(crate) is_complete: bool,
}

pub(crate) async fn all_versions(admin: &Admin) -> Result<Versions, CliError> {
    let (mut listing, mut missing_before) = (Listing::default(), BTreeSet::new());
    while listing.may_attempt() {
        let all = VersionFilter::Prefix { prefix: String::new(), latest_only: false };
        let versions = admin.schema_versions(all).await?;
        let unread = listing.attempt(&versions);
        let reading = stream::iter(&unread).map(|it| schema_of(admin, it));
        let read: Vec<_> = reading.buffered(REQUESTS_IN_FLIGHT).try_collect().await?;
        for (version, schema) in unread.iter().zip(read).filter_map(|(it, read)| Some((it, read?)))
        {
            listing.insert(version, schema);
        }
        let Some(schemas) = listing.complete(&versions) else { continue };
        let entries: Vec<_> = versions.iter().zip(schemas).collect();
        // The list comes in pages, so it can lack a version that was added or deleted between two of
        // them. One that is missing twice is hidden from this user.
        let missing = missing_references(&entries);
        if missing.is_subset(&missing_before) {
            for (subject, version) in &missing {
                output::note(format_args!(
                    "warning: the export references version {version} of {subject:?} but does not \
                     contain it; export as a user whose ACLs allow it to describe that subject"
                ));
            }
            let entries = entries.into_iter().map(|(it, schema)| Entry::new(it, schema)).collect();
            return Ok(Versions { entries, is_complete: missing.is_empty() });
        }
        missing_before = missing;
    }
    Err(CliError::error("the registry changes faster than the export can read it")
        .with_hint("try again when fewer schemas are being registered and deleted"))
}

/// The subjects and versions that `entries` reference but do not contain.
fn missing_references(entries: &[(&SchemaVersion, &StoredSchema)]) -> BTreeSet<(String, u32)> {
    let mut referenced = BTreeSet::new();
    for (version, schema) in entries {
        for reference in &schema.definition.references {
            let subject = qualified(context_of(&version.subject), &reference.subject);
            referenced.insert((canonical(&subject).unwrap_or(subject), reference.version));
        }
    }
    for (version, _) in entries {
        referenced.remove(&(version.subject.clone(), version.version));
    }
    referenced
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
