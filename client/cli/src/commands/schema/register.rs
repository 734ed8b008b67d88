//! `tidemark schema register` and `check`.

use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_formats::schemas::SCHEMA_BYTES_MAX;
use tidemark_protocol::messages::{
    RegistryCall, SchemaDefinition, SchemaReference, SchemaType, Versions,
};

use crate::{
    exit::{CliError, Exit},
    format::{
        input,
        output::{self, Page, Report, Tone},
    },
    session::Session,
};

/// Add a schema to a subject as its next version
///
/// It must pass the subject's compatibility level. If the subject has the schema already, nothing
/// changes.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark schema register orders-value order.avsc
  tidemark schema register money.proto money.proto
  tidemark schema register payments-value payment.proto --reference money.proto")]
pub(crate) struct RegisterArgs {
    #[command(flatten)]
    schema: SchemaFile,
}

/// Check whether a schema could be added to a subject
///
/// Exits with 4 if it is incompatible.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark schema check orders-value order.avsc")]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    schema: SchemaFile,

    /// Check against this version only [default: those that the compatibility level names]
    #[arg(long, value_name = "NUMBER")]
    version: Option<u32>,
}

#[derive(Debug, Args)]
struct SchemaFile {
    /// The subject; serializers use TOPIC-value and TOPIC-key
    subject: String,

    /// The schema's file; `-` is standard input
    file: PathBuf,

    /// avro, protobuf or json [default: by the extension .avsc, .proto or .json]
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_type)]
    schema_type: Option<SchemaType>,

    /// A schema that this one imports: NAME[=SUBJECT][@VERSION], where NAME is an Avro type, an import
    /// path or a `$ref`; may be repeated [default: the latest version of the subject NAME]
    #[arg(short, long = "reference", value_name = "REFERENCE", value_parser = parse_reference)]
    references: Vec<SchemaReference>,

    /// Sort whatever has no meaningful order, so that such differences make no new version
    #[arg(long)]
    normalize: bool,
}

fn parse_type(text: &str) -> Result<SchemaType, String> {
    SchemaType::from_name(text).ok_or_else(|| "expected avro, protobuf or json".to_owned())
}

fn parse_reference(text: &str) -> Result<SchemaReference, String> {
    let numbered =
        text.rsplit_once('@').and_then(|(rest, version)| Some((rest, version.parse().ok()?)));
    let (rest, version) = numbered.unwrap_or((text, 0));
    let (name, subject) = rest.rsplit_once('=').unwrap_or((rest, rest));
    if name.is_empty() || subject.is_empty() {
        return Err("write it like com.acme.Money=money-value@2".to_owned());
    }
    Ok(SchemaReference::new(name, subject, version))
}

impl SchemaFile {
    fn read(&self) -> Result<SchemaDefinition, CliError> {
        let text = input::read_text(&self.file, SCHEMA_BYTES_MAX)?;
        let schema_type =
            self.schema_type.or_else(|| type_of(&self.file, &text)).ok_or_else(|| {
                CliError::usage(format!(
                    "cannot tell the type of the schema in {}",
                    self.file.display()
                ))
                .with_hint("add --type avro, --type protobuf or --type json")
            })?;
        let mut definition = SchemaDefinition::new(schema_type, text);
        definition.references.clone_from(&self.references);
        Ok(definition)
    }
}

/// Avro schemas are often kept in `.json` files, and would pass as JSON Schemas that allow anything.
pub(crate) fn type_of(file: &Path, text: &str) -> Option<SchemaType> {
    #[derive(serde::Deserialize)]
    struct Top {
        r#type: String,
    }
    match file.extension()?.to_str()?.to_ascii_lowercase().as_str() {
        "avsc" | "avro" => Some(SchemaType::Avro),
        "proto" => Some(SchemaType::Protobuf),
        "json" => {
            let top = serde_json::from_str::<Top>(text).map_or_default(|top| top.r#type);
            let is_avro = ["record", "enum", "fixed"].contains(&top.as_str());
            Some(if is_avro { SchemaType::Avro } else { SchemaType::Json })
        }
        _ => None,
    }
}

#[derive(Serialize)]
struct Registered {
    subject: String,
    version: u32,
    id: u32,
    is_new: bool,
}

impl Report for Registered {
    const SCHEMA: &'static str = "tidemark/schema.register/1";

    fn page(&self, page: &mut Page) {
        let Self { subject, version, id, is_new } = self;
        let verb = if *is_new { "registered" } else { "unchanged:" };
        page.line(&format!("{verb} {subject} version {version}, id {id}"), Tone::Good);
    }

    fn names(&self) -> Vec<String> {
        vec![self.id.to_string()]
    }
}

pub(super) async fn register(
    session: &Session,
    admin: &Admin,
    RegisterArgs { schema }: RegisterArgs,
) -> Result<Exit, CliError> {
    let (definition, SchemaFile { subject, normalize, .. }) = (schema.read()?, schema);
    let response =
        admin.registry(RegistryCall::Register { subject, definition, normalize }).await?;
    for warning in &response.reasons {
        output::note(format_args!("warning: {warning}"));
    }
    for it in response.versions {
        let (subject, is_new) = (it.subject, response.is_new);
        session.output.print(&Registered { subject, version: it.version, id: it.id, is_new })?;
    }
    Ok(Exit::Success)
}

#[derive(Serialize)]
struct Checked {
    is_compatible: bool,
    reasons: Vec<String>,
}

impl Report for Checked {
    const SCHEMA: &'static str = "tidemark/schema.check/1";

    fn page(&self, page: &mut Page) {
        if self.is_compatible {
            page.line("compatible", Tone::Good);
        }
        for reason in &self.reasons {
            page.line(&format!("incompatible: {reason}"), Tone::Bad);
        }
    }

    fn names(&self) -> Vec<String> {
        self.reasons.clone()
    }
}

pub(super) async fn check(
    session: &Session,
    admin: &Admin,
    CheckArgs { schema, version }: CheckArgs,
) -> Result<Exit, CliError> {
    let (definition, SchemaFile { subject, normalize, .. }) = (schema.read()?, schema);
    let against = version.map_or(Versions::All, Versions::One);
    let call = RegistryCall::Check { subject, definition, normalize, against };
    let reasons = admin.registry(call).await?.reasons;
    let is_compatible = reasons.is_empty();
    session.output.print(&Checked { is_compatible, reasons })?;
    Ok(if is_compatible { Exit::Success } else { Exit::Conflict })
}
