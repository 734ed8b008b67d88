//! `tidemark schema list` and `show`.

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_formats::confluent::format_guid;
use tidemark_protocol::{
    messages::{SchemaKey, SchemaVersion, StoredSchema, VersionFilter},
    wildcard,
};

use crate::{
    exit::{CliError, Exit},
    format::{
        escape,
        output::{self, Format, Page, Report, Rows},
    },
    session::Session,
};

/// List subjects with their latest version
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark schema list
  tidemark schema list 'orders*' --versions --deleted")]
pub(crate) struct ListArgs {
    /// Only these subjects; `*` is a wildcard
    #[arg(value_name = "SUBJECT")]
    patterns: Vec<String>,

    /// List every version
    #[arg(long)]
    versions: bool,

    /// Include what is soft-deleted
    #[arg(long)]
    deleted: bool,
}

#[derive(Serialize)]
struct Listed {
    versions: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    subject: String,
    version: u32,
    id: u32,
    deleted: bool,
}

impl From<SchemaVersion> for Row {
    fn from(SchemaVersion { subject, version, id, is_deleted, .. }: SchemaVersion) -> Self {
        Self { subject, version, id, deleted: is_deleted }
    }
}

impl Report for Listed {
    const SCHEMA: &'static str = "tidemark/schema.list/1";

    fn page(&self, page: &mut Page) {
        let mut rows = Rows::new(&["SUBJECT", ">VERSION", ">ID", "STATE"]);
        for Row { subject, version, id, deleted } in &self.versions {
            let state = if *deleted { "deleted" } else { "live" };
            rows.push(vec![subject.clone(), version.to_string(), id.to_string(), state.to_owned()]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        let mut names: Vec<_> = self.versions.iter().map(|it| it.subject.clone()).collect();
        names.dedup();
        names
    }
}

pub(super) async fn list(
    session: &Session,
    admin: &Admin,
    args: &ListArgs,
) -> Result<Exit, CliError> {
    let filter = VersionFilter::Prefix { prefix: String::new(), latest_only: !args.versions };
    let is_wanted = |it: &SchemaVersion| {
        let mut patterns = args.patterns.iter();
        (args.deleted || !it.is_deleted)
            && (args.patterns.is_empty() || patterns.any(|one| wildcard::matches(one, &it.subject)))
    };
    let versions = admin.schema_versions(filter).await?.into_iter().filter(is_wanted);
    session.output.print(&Listed { versions: versions.map(Row::from).collect() })?;
    Ok(Exit::Success)
}

/// Print a schema
///
/// With -o json, also its id, type and references.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark schema show orders-value
  tidemark schema show orders-value --version 1 -o json
  tidemark schema show --id 7")]
pub(crate) struct ShowArgs {
    /// The subject
    #[arg(required_unless_present = "id")]
    subject: Option<String>,

    /// This version [default: the latest]
    #[arg(long, value_name = "NUMBER", conflicts_with = "id")]
    version: Option<u32>,

    /// The schema with this id
    #[arg(long)]
    id: Option<u32>,
}

#[derive(Serialize)]
struct Shown {
    subject: Option<String>,
    version: Option<u32>,
    id: u32,
    guid: String,
    r#type: &'static str,
    references: Vec<Reference>,
    text: String,
}

#[derive(Serialize)]
struct Reference {
    name: String,
    subject: String,
    version: u32,
}

impl Report for Shown {
    const SCHEMA: &'static str = "tidemark/schema.show/1";

    fn page(&self, page: &mut Page) {
        self.text.lines().for_each(|line| page.line(line, output::Tone::Plain));
    }

    fn names(&self) -> Vec<String> {
        vec![self.id.to_string()]
    }
}

pub(super) async fn show(
    session: &Session,
    admin: &Admin,
    args: ShowArgs,
) -> Result<Exit, CliError> {
    let subject = args.subject.unwrap_or_default();
    let (found, StoredSchema { id, guid, definition, .. }) = match args.id {
        Some(id) => (None, admin.schema(SchemaKey::Id(id), &subject).await?),
        None => admin
            .schema_version(&subject, args.version)
            .await
            .map(|(it, schema)| (Some(it), schema))?,
    };
    if session.output.format == Format::Table {
        let text = format!("{}\n", definition.text.trim_end()).into_bytes();
        let is_terminal = session.output.terminal.is_some();
        output::print_bytes(&if is_terminal { escape::visible_text(&text) } else { text })?;
        return Ok(Exit::Success);
    }
    let references = definition.references.into_iter();
    session.output.print(&Shown {
        version: found.as_ref().map(|it| it.version),
        subject: found.map(|it| it.subject),
        id: id.id,
        guid: format_guid(&guid),
        r#type: definition.schema_type.name(),
        references: references
            .map(|it| Reference { name: it.name, subject: it.subject, version: it.version })
            .collect(),
        text: definition.text,
    })?;
    Ok(Exit::Success)
}
