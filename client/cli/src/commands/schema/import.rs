//! `tidemark schema import`: takes over another registry with its ids.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use clap::Args;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use tidemark_client::{Admin, AdminError, ErrorCode};
use tidemark_protocol::{
    messages::{
        RegistryCall, RegistryResponse, SchemaImport, SchemaKey, SchemaVersion, SettingsChange,
    },
    subject::{
        self,
        claim::Claim,
        context_of, qualified,
        transfer::{self, VersionKey},
    },
};

use super::{
    conflicts::{Conflict, Provenance, first_conflict},
    remote,
    snapshot::{Entry, Snapshot},
};
use crate::{
    exit::{CliError, Exit},
    format::{
        input,
        output::{Page, Report, Tone},
        progress::Status,
        quantity,
    },
    session::Session,
};

const FILE_BYTES_MAX: usize = 1 << 30;
const IMPORTS_IN_FLIGHT: usize = 16;

/// Copy another registry, or a file of `schema export`, with the same ids and versions
///
/// Copies all subjects, including soft-deleted ones, and compatibility levels. It never replaces a
/// schema, and can be repeated: make the old registry read-only, import once more, and then change the
/// applications' `schema.registry.url`.
///
/// The source's credentials are read from `SCHEMA_REGISTRY_USER_INFO` (USER:PASSWORD) or
/// `SCHEMA_REGISTRY_TOKEN`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark schema import http://registry.internal:8081
  tidemark schema import schemas.json")]
pub(crate) struct ImportArgs {
    /// The URL of a registry with Confluent's API, or a file
    #[arg(value_name = "URL|FILE")]
    source: String,

    /// The CA certificates of the registry at the URL [default: the system's]
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,

    /// Put the source's default context into this one, if its ids are taken here
    #[arg(long, value_name = "NAME")]
    context: Option<String>,

    /// Also import ids that copied records may name, because the source is their registry or they name none
    #[arg(long)]
    allow_id_overlap: bool,
}

#[derive(Default, Serialize)]
struct Imported {
    subjects: u64,
    added_versions: u64,
    existing_versions: u64,
    problems: Vec<String>,
    warnings: Vec<String>,
}

impl Report for Imported {
    const SCHEMA: &'static str = "tidemark/schema.import/1";

    fn page(&self, page: &mut Page) {
        let added = quantity::counted(self.added_versions, "version");
        let subjects = quantity::counted(self.subjects, "subject");
        let existing = self.existing_versions;
        page.line(
            &format!("imported {added} of {subjects}; {existing} existed already"),
            Tone::Plain,
        );
        for warning in &self.warnings {
            page.line(&format!("warning: {warning}"), Tone::Plain);
        }
        for problem in &self.problems {
            page.line(&format!("not imported: {problem}"), Tone::Bad);
        }
        if self.problems.is_empty() {
            page.line("every id resolves to the same schema as at the source", Tone::Good);
        }
    }

    fn names(&self) -> Vec<String> {
        self.problems.clone()
    }
}

pub(super) async fn run(
    session: &Session,
    admin: &Admin,
    args: &ImportArgs,
) -> Result<Exit, CliError> {
    let source = &args.source;
    let snapshot = if source.starts_with("http://") || source.starts_with("https://") {
        remote::read(source, args.source_ca.as_deref()).await?
    } else {
        let text = input::read_text(Path::new(source), FILE_BYTES_MAX)?;
        Snapshot::parse(&text).map_err(|why| CliError::error(format!("{source}: {why}")))?
    };
    let context = args.context.as_ref().map(|name| format!(":.{}:", name.trim_matches([':', '.'])));
    let context = subject::scope(&context.unwrap_or_default())
        .map_err(|failure| CliError::usage(failure.message))?;
    let provenance = if args.allow_id_overlap {
        Provenance::Vouched
    } else {
        let claims = Claim::all(&snapshot.max_ids);
        Provenance::Registry { cluster_id: snapshot.cluster_id.clone(), claims }
    };
    let report = import(admin, snapshot, &context, &provenance).await?;
    session.output.print(&report)?;
    Ok(if report.problems.is_empty() { Exit::Success } else { Exit::Partial })
}

async fn import(
    admin: &Admin,
    snapshot: Snapshot,
    context: &str,
    provenance: &Provenance,
) -> Result<Imported, CliError> {
    let mut report = omissions(&snapshot);
    let mut entries = Vec::new();
    let status = Status::new();
    let Snapshot { mut max_ids, settings, versions, .. } = snapshot;
    for body in versions {
        let mut entry = Entry::try_from(body).map_err(CliError::error)?;
        let max_id = max_ids.entry(context_of(&entry.version.subject).to_owned()).or_default();
        *max_id = entry.version.id.max(*max_id);
        entry.version.subject = qualified(context, &entry.version.subject);
        entries.push(entry);
    }
    report.subjects =
        entries.iter().map(|entry| &entry.version.subject).collect::<BTreeSet<_>>().len() as u64;
    require_free_ids(admin, &entries, provenance).await?;
    // First, so that no registration takes one of the ids meanwhile.
    for (its, max_id) in max_ids {
        // A claim is about the default context, which these schemas do not enter.
        if !context.is_empty() && Claim::of_context(&its, max_id).is_some() {
            continue;
        }
        admin
            .registry(RegistryCall::ReserveIds { context: qualified(context, &its), max_id })
            .await?;
    }
    let total = entries.len();
    for stage in stages(&entries) {
        let importing =
            stream::iter(stage).map(async |entry| (entry, import_one(admin, entry).await));
        let mut importing = importing.buffered(IMPORTS_IN_FLIGHT);
        while let Some((Entry { version, .. }, outcome)) = importing.next().await {
            let describe = |why| format!("{} version {}: {why}", version.subject, version.version);
            match outcome? {
                Ok(RegistryResponse { is_new, reasons, .. }) => {
                    report.added_versions += u64::from(is_new);
                    report.existing_versions += u64::from(!is_new);
                    report.warnings.extend(reasons.into_iter().map(describe));
                }
                Err(why) => report.problems.push(describe(why)),
            }
            status.show(format!(
                "importing: {} of {total}",
                report.added_versions + report.existing_versions
            ));
        }
    }
    for (scope, config) in settings {
        let change = SettingsChange::Set(config.settings().map_err(CliError::error)?);
        let scope = qualified(context, &scope);
        if let Err(why) = refusal(admin.registry(RegistryCall::Configure { scope, change }).await)?
        {
            report.problems.push(why);
        }
    }
    Ok(report)
}

/// A report of what the source has, or claims to have, and an import cannot take.
fn omissions(snapshot: &Snapshot) -> Imported {
    let mut report = Imported::default();
    for subject in &snapshot.empty_subjects {
        // Karapace also lists the subjects that have only settings.
        if snapshot.settings.contains_key(subject) {
            report.warnings.push(format!("{subject} has settings at the source, but no versions"));
        } else {
            report.problems.push(format!("{subject}: the source lists it, but serves no versions"));
        }
    }
    for (scope, config) in &snapshot.settings {
        let scope = if scope.is_empty() { "the registry" } else { scope };
        let describe = |name| format!("the setting {name} of {scope}: it is not supported");
        report.problems.extend(config.unsupported().map(describe));
    }
    report
}

/// Records with an id that is taken would be decoded with the wrong schema, so nothing is imported then.
async fn require_free_ids(
    admin: &Admin,
    entries: &[Entry],
    provenance: &Provenance,
) -> Result<(), CliError> {
    match first_conflict(admin, entries, provenance).await? {
        None => Ok(()),
        Some(Conflict::Taken(SchemaVersion { subject, id, .. })) => {
            let message = format!(
                "nothing was imported: id {id} of {subject} belongs to another schema here"
            );
            Err(CliError::error(message)
                .with_hint("add --context NAME to import into a separate space of ids"))
        }
        Some(Conflict::Claimed(SchemaVersion { subject, id, .. })) => {
            let message = format!(
                "nothing was imported: id {id} of {subject} is kept for records that were mirrored, \
                 restored or imported here, and the source is not known to be their registry"
            );
            Err(CliError::error(message).with_hint(
                "add --allow-id-overlap if it is, or if those records name none of its ids; otherwise add \
                 --context NAME",
            ))
        }
    }
}

/// Divides the versions so that a stage has references only to earlier ones.
fn stages(entries: &[Entry]) -> Vec<Vec<&Entry>> {
    // A source can list a version twice, and the import then reports it.
    let mut by_key: BTreeMap<VersionKey, Vec<&Entry>> = BTreeMap::new();
    for entry in entries {
        by_key.entry(entry.key()).or_default().push(entry);
    }
    let references = |key: &VersionKey| by_key[key].iter().flat_map(|it| it.references()).collect();
    let stages = transfer::stages(by_key.keys().collect(), references).into_iter();
    stages.map(|keys| keys.into_iter().flat_map(|key| &by_key[key]).copied().collect()).collect()
}

/// The inner error says why the version was not imported. Reads it back by its id.
pub(crate) async fn import_one(
    admin: &Admin,
    entry: &Entry,
) -> Result<Result<RegistryResponse, String>, AdminError> {
    let Entry { version, definition, guid } = entry;
    let mut import = SchemaImport::of(version);
    import.guid = *guid;
    let subject = version.subject.clone();
    let definition = definition.clone();
    let response = match refusal(
        admin.registry(RegistryCall::Import { subject, definition, import }).await,
    )? {
        Ok(response) => response,
        Err(why) => return Ok(Err(why)),
    };
    let stored = admin.schema(SchemaKey::Id(version.id), context_of(&version.subject)).await?;
    let is_same = stored.definition.text == entry.definition.text;
    Ok(if is_same {
        Ok(response)
    } else {
        Err(format!("id {} reads back differently", version.id))
    })
}

/// Separates a refusal of one item from an error that ends the import.
fn refusal<T>(outcome: Result<T, AdminError>) -> Result<Result<T, String>, AdminError> {
    use ErrorCode::{InvalidSchema, InvalidSubject, RegistryForbids, SchemaTooLarge};
    match outcome {
        Err(error)
            if matches!(
                error.code(),
                Some(InvalidSchema | InvalidSubject | RegistryForbids | SchemaTooLarge)
            ) =>
        {
            Ok(Err(CliError::from(error).message))
        }
        outcome => outcome.map(Ok),
    }
}
