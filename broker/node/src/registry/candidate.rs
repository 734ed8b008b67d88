//! The schema of a request: with its references resolved, and parsed.

use std::sync::Arc;

use tidemark_formats::{
    confluent::EXTRA_BYTES_MAX,
    schemas::{Dependencies, parse},
};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{RegistryCall, SchemaDefinition, SchemaDigests, SchemaId, SchemaType},
    subject::{self, context_of, qualified},
};
use tidemark_schema::{
    Schema,
    limits::{DEPENDENCIES_MAX, SCHEMA_BYTES_MAX},
    wire,
};
use tokio::time::Instant;

use super::Registry;

/// Longest name of a reference, which can be a URL.
const NAME_BYTES_MAX: usize = 1024;

pub struct Candidate {
    /// With the text as it was sent, until [`Self::use_text`].
    pub definition: SchemaDefinition,
    pub dependencies: Vec<SchemaId>,
    pub parsed: Result<Parsed, Failure>,
}

#[derive(Clone)]
pub struct Parsed {
    pub schema: Arc<Schema>,
    normalized: Arc<str>,
    fingerprint: [u8; 16],
    /// Why a valid schema is not what its author meant, and so is not registered.
    pub mistake: Option<&'static str>,
}

impl Registry {
    /// `deleted`: references may name soft-deleted versions. `require_read` decides on their subjects.
    pub async fn candidate(
        &self,
        subject: &str,
        mut definition: SchemaDefinition,
        deleted: bool,
        require_read: &(dyn Fn(&str) -> Result<(), Failure> + Sync),
        deadline: Instant,
    ) -> Result<Candidate, Failure> {
        check_sizes(&definition)?;
        let mut ids = Vec::new();
        for reference in &mut definition.references {
            let subject = subject::canonical(&qualified(context_of(subject), &reference.subject))?;
            require_read(&subject)?;
            let version = Some(reference.version).filter(|version| *version > 0);
            let call =
                RegistryCall::Version { subject, version, deleted: deleted && version.is_some() };
            let mut found =
                self.call(call, deadline).await.map_err(|failure| match failure.code {
                    ErrorCode::UnknownSubject | ErrorCode::UnknownSchemaVersion => {
                        let message = format!(
                            "reference {:?}: {}; register it first",
                            reference.name, failure.message
                        );
                        Failure::new(ErrorCode::InvalidSchema, message)
                    }
                    _ => failure,
                })?;
            let found = found.versions.pop().zip(found.schema);
            let (version, schema) = found
                .ok_or_else(|| Failure::new(ErrorCode::Internal, "the response has no schema"))?;
            reference.version = version.version;
            ids.push(schema.id);
        }
        let dependencies = self.dependencies(&definition, &ids, deadline).await?;
        let parsing = move || {
            let parsed = parse(&definition, &dependencies).map(|schema| Parsed {
                normalized: schema.normalized_text().into(),
                fingerprint: schema.fingerprint(),
                mistake: mistake(&definition, &dependencies, &schema),
                schema: Arc::new(schema),
            });
            Candidate { definition, dependencies: ids, parsed }
        };
        self.compute(parsing).await
    }
}

fn mistake(
    definition: &SchemaDefinition,
    dependencies: &Dependencies,
    schema: &Schema,
) -> Option<&'static str> {
    if definition.schema_type != SchemaType::Protobuf {
        return None;
    }
    if definition.text.replace("\r\n", "").contains('\r') {
        let mut meant = definition.clone();
        meant.text = definition.text.replace('\r', "\n");
        if parse(&meant, dependencies).is_ok_and(|it| it.fingerprint() != schema.fingerprint()) {
            return Some(
                "a `//` comment hides declarations, because its line ends with CR; use LF or CRLF",
            );
        }
    }
    // Serializers upload every import as a descriptor, which has no white space, even an empty file.
    let is_descriptor =
        !definition.text.is_empty() && !definition.text.contains(char::is_whitespace);
    let mut statements = schema.text().split(';').map(str::trim);
    (!is_descriptor && statements.all(|it| it.is_empty() || it.starts_with("syntax ")))
        .then_some("the file declares nothing; check that it is the right one")
}

fn check_sizes(definition: &SchemaDefinition) -> Result<(), Failure> {
    let SchemaDefinition { text, references, metadata, rules, .. } = definition;
    let why = if text.len() > SCHEMA_BYTES_MAX {
        format!(
            "the schema has {} bytes; the limit is {SCHEMA_BYTES_MAX}. Split it into references",
            text.len()
        )
    } else if references.len() > DEPENDENCIES_MAX
        || references.iter().any(|it| it.name.len() > NAME_BYTES_MAX)
    {
        format!(
            "a schema can have {DEPENDENCIES_MAX} references, with names of up to {NAME_BYTES_MAX} bytes"
        )
    } else if metadata.iter().chain(rules).any(|it| it.len() > EXTRA_BYTES_MAX) {
        format!("`metadata` and `ruleSet` can have {EXTRA_BYTES_MAX} bytes each")
    } else {
        return Ok(());
    };
    Err(Failure::new(ErrorCode::SchemaTooLarge, why))
}

impl Candidate {
    /// Replaces the text with the form that is stored, if it could be parsed.
    pub fn use_text(&mut self, normalize: bool) {
        if let Ok(Parsed { schema, normalized, .. }) = &self.parsed {
            let normalize = normalize && !schema.needs_placeholders();
            self.definition.text = if normalize { normalized } else { schema.text() }.to_owned();
        }
    }

    /// Whether it must not be found as a version with placeholders. Java skips map entries in its
    /// message indexes when it normalizes, and readers of such a version count them.
    pub fn skips_entries(&self, normalize: bool) -> bool {
        normalize
            && self.definition.schema_type == SchemaType::Protobuf
            && self.parsed.as_ref().is_ok_and(|it| !it.schema.needs_placeholders())
    }

    pub fn digests(&self) -> SchemaDigests {
        let SchemaDefinition { schema_type, text, references, metadata, rules, .. } =
            &self.definition;
        let references =
            || references.iter().map(|it| (&*it.name, &*it.subject, it.version.cast_signed()));
        let extras: Vec<&str> = metadata.iter().chain(rules).map(String::as_str).collect();
        let mut digests = SchemaDigests::default();
        digests.identity = self.definition.identity(&self.dependencies);
        digests.guid = wire::guid(text, references(), &extras);
        if let Ok(Parsed { normalized, fingerprint, .. }) = &self.parsed {
            let extras = [&[schema_type.name()], &extras[..]].concat();
            // Avro's clients also send a schema with its references written inline.
            let distinct = references().filter(|_| *schema_type != SchemaType::Avro);
            digests.resolved = Some(wire::guid(&wire::format_guid(fingerprint), distinct, &extras));
            digests.normalized = Some(wire::guid(normalized, references(), &extras));
        }
        digests
    }
}
