//! Avro, Protobuf and JSON Schema: parsing, printing, compatibility, and records to and from JSON.
//!
//! Schemas and payloads are untrusted. Work, memory and recursion are bounded by [`limits`], and
//! nothing is ever read from a file or the network.

pub mod limits;
pub mod wire;

mod avro;
mod budget;
mod cells;
mod compatibility;
mod error;
mod json;
mod json_schema;
mod protobuf;
mod scalar;

use std::fmt;

use sha2::{Digest, Sha256};

use crate::{
    avro::{Avro, Source},
    compatibility::Report,
    json_schema::JsonSchema,
    protobuf::Protobuf,
};
pub use crate::{
    compatibility::{Incompatibility, Policy},
    error::{ErrorKind, SchemaError},
    protobuf::with_map_entries_last,
};

/// A schema language.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Format {
    Avro,
    Protobuf,
    Json,
}

impl Format {
    pub const ALL: [Self; 3] = [Self::Avro, Self::Protobuf, Self::Json];

    /// The registry's `schemaType`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Protobuf => "PROTOBUF",
            Self::Json => "JSON",
        }
    }

    /// The inverse of [`name`](Self::name), ignoring case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|format| format.name().eq_ignore_ascii_case(name))
    }
}

impl fmt::Display for Format {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.name())
    }
}

/// A schema that another one refers to.
#[derive(Clone, Copy, Debug)]
pub struct Dependency<'a> {
    /// An Avro full name, an import path or a `$ref` URL.
    pub name: &'a str,
    pub text: &'a str,
}

impl<'a> Dependency<'a> {
    pub fn new(name: &'a str, text: &'a str) -> Self {
        Self { name, text }
    }
}

/// A parsed schema, with everything that it refers to.
pub struct Schema {
    text: String,
    fingerprint: [u8; 16],
    model: Model,
}

enum Model {
    Avro(Avro),
    Protobuf(Protobuf),
    Json(JsonSchema),
}

/// What the parser of a format returns.
struct Parsed<T> {
    model: T,
    text: String,
    /// Equal for schemas that count as the same version of a subject.
    identity: String,
}

impl Schema {
    /// `dependencies` are the transitive references, each before those that refer to it.
    /// Protobuf is `.proto` text or a `FileDescriptorProto` in base64.
    pub fn parse(
        format: Format,
        text: &str,
        dependencies: &[Dependency<'_>],
    ) -> Result<Self, SchemaError> {
        limits::check_sizes(text, dependencies)?;
        match format {
            Format::Avro => Self::new(Avro::parse(text, dependencies)?, Model::Avro),
            Format::Protobuf => Self::new(Protobuf::parse(text, dependencies)?, Model::Protobuf),
            Format::Json => Self::new(JsonSchema::parse(text, dependencies)?, Model::Json),
        }
    }

    fn new<T>(parsed: Parsed<T>, wrap: fn(T) -> Model) -> Result<Self, SchemaError> {
        // Printing can lengthen a schema, and what is stored must parse again.
        limits::check_sizes(&parsed.text, &[])?;
        let model = wrap(parsed.model);
        let mut schema = Self { text: parsed.text, fingerprint: [0; 16], model };
        let digest = Sha256::new().chain_update(schema.format().name());
        schema.fingerprint.copy_from_slice(&digest.chain_update(parsed.identity).finalize()[..16]);
        Ok(schema)
    }

    pub fn format(&self) -> Format {
        match self.model {
            Model::Avro(_) => Format::Avro,
            Model::Protobuf(_) => Format::Protobuf,
            Model::Json(_) => Format::Json,
        }
    }

    /// The text that a registry stores. Parsing it gives the same text again.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The text that a registry stores with `normalize=true`.
    pub fn normalized_text(&self) -> String {
        match &self.model {
            Model::Avro(avro) => avro.normalized_text(),
            Model::Protobuf(protobuf) => protobuf.normalized_text.clone(),
            Model::Json(json) => json.normalized_text.clone(),
        }
    }

    /// Equal for schemas that count as the same version of a subject. It covers the content of
    /// dependencies. The registry stores it: after a change, equivalent schemas would get new versions.
    pub fn fingerprint(&self) -> [u8; 16] {
        self.fingerprint
    }

    /// For Protobuf, the `FileDescriptorProto` in base64.
    pub fn serialized(&self) -> Option<String> {
        match &self.model {
            Model::Protobuf(protobuf) => Some(protobuf.serialized()),
            Model::Avro(_) | Model::Json(_) => None,
        }
    }

    /// Refuses Avro defaults that do not fit their field. [`parse`](Self::parse) accepts them,
    /// because old registries hold such schemas.
    pub fn check_defaults(&self) -> Result<(), SchemaError> {
        match &self.model {
            Model::Avro(avro) => avro.check_defaults(),
            Model::Protobuf(_) | Model::Json(_) => Ok(()),
        }
    }

    /// An estimate, for bounded caches.
    pub fn memory_bytes(&self) -> usize {
        let model = match &self.model {
            Model::Avro(avro) => avro.memory_bytes(),
            Model::Protobuf(protobuf) => protobuf.memory_bytes(),
            Model::Json(json) => json.memory_bytes(),
        };
        size_of::<Self>() + self.text.capacity() + model
    }

    /// Why this schema cannot read data written with `writer`; empty if it can.
    pub fn reads(&self, writer: &Self, policy: Policy) -> Vec<Incompatibility> {
        if self.fingerprint == writer.fingerprint {
            return Vec::new();
        }
        let mut report = Report::default();
        let is_compatible = match (&self.model, &writer.model) {
            (Model::Avro(reader), Model::Avro(writer)) => reader.reads(writer, &mut report),
            (Model::Protobuf(reader), Model::Protobuf(writer)) => reader.reads(writer, &mut report),
            (Model::Json(reader), Model::Json(writer)) => reader.reads(writer, policy, &mut report),
            _ => report.refuse(format_args!(
                "the reader is {} and the writer {}; use a new subject for another format",
                self.format(),
                writer.format()
            )),
        };
        report.finish(is_compatible)
    }

    /// A payload as JSON on one line. `payload` is what [`wire::split`] returns.
    pub fn decode(&self, payload: &[u8]) -> Result<String, SchemaError> {
        self.decode_with_warning(payload).map(|(json, _)| json)
    }

    /// JSON as a valid payload. `message` names a Protobuf message; the default is the first.
    pub fn encode(&self, json: &str, message: Option<&str>) -> Result<Vec<u8>, SchemaError> {
        match &self.model {
            Model::Avro(avro) => avro.encode(json, Source::Input),
            Model::Protobuf(protobuf) => protobuf.encode(json, message),
            Model::Json(schema) => {
                let payload = json_schema::minify(json.as_bytes())?.into_bytes();
                schema.validate(&payload).map(|()| payload)
            }
        }
    }

    /// Checks a whole payload against the schema.
    pub fn validate(&self, payload: &[u8]) -> Result<(), SchemaError> {
        match &self.model {
            Model::Avro(avro) => avro.validate(payload),
            Model::Protobuf(protobuf) => protobuf.validate(payload),
            Model::Json(json) => json.validate(payload),
        }
    }

    /// Fails if [`validate`](Self::validate) would fail for every payload. For JSON Schema, the
    /// first call of either compiles the validator.
    pub fn can_validate(&self) -> Result<(), SchemaError> {
        match &self.model {
            Model::Avro(_) => Ok(()),
            Model::Protobuf(protobuf) => protobuf.can_validate(),
            Model::Json(json) => json.validator().map(drop),
        }
    }

    /// Whether a registry must store [`text`](Self::text) even if it normalizes, so that readers agree
    /// with the schema's writer on Protobuf's message indexes.
    pub fn needs_placeholders(&self) -> bool {
        matches!(&self.model, Model::Protobuf(protobuf) if protobuf.needs_placeholders())
    }

    /// For Avro, the text with the types of its references inline.
    pub fn resolved_text(&self) -> Result<Option<String>, SchemaError> {
        match &self.model {
            Model::Avro(avro) => avro.resolved_text().map(Some),
            Model::Protobuf(_) | Model::Json(_) => Ok(None),
        }
    }

    /// Whether `stored`, which has the same references, is this schema as another client or registry
    /// prints it. A look-up accepts more than a registration, whose changes must not be lost.
    pub fn matches(&self, stored: &Self, is_look_up: bool) -> bool {
        match (&self.model, &stored.model) {
            _ if self.fingerprint == stored.fingerprint => true,
            (Model::Protobuf(own), Model::Protobuf(its)) => own.matches(its, is_look_up),
            // Karapace stores its keys sorted.
            (Model::Json(own), Model::Json(its)) => {
                own.normalized_text == *if is_look_up { &its.normalized_text } else { &stored.text }
            }
            _ => false,
        }
    }

    /// Whether both are Protobuf files with the same types, whatever their message indexes and their imports' types.
    pub fn declares_the_same(&self, other: &Self) -> bool {
        match (&self.model, &other.model) {
            (Model::Protobuf(own), Model::Protobuf(its)) => own.loose_digest == its.loose_digest,
            _ => false,
        }
    }

    /// Whether writers number the messages of this Protobuf file differently, because a map precedes a nested one.
    pub fn has_ambiguous_indexes(&self) -> bool {
        matches!(&self.model, Model::Protobuf(protobuf) if protobuf.has_ambiguous_indexes())
    }

    /// The fields of the object that decoding gives. For Protobuf, they are those of the first message.
    pub fn field_names(&self) -> Vec<&str> {
        match &self.model {
            Model::Avro(avro) => avro.field_names(),
            Model::Protobuf(protobuf) => protobuf.decoded_field_names(),
            Model::Json(schema) => schema.field_names(),
        }
    }

    /// Like [`decode`](Self::decode), with a warning if the payload may be another Protobuf message.
    pub fn decode_with_warning(
        &self,
        payload: &[u8],
    ) -> Result<(String, Option<String>), SchemaError> {
        match &self.model {
            Model::Avro(avro) => Ok((avro.decode(payload)?, None)),
            Model::Protobuf(protobuf) => protobuf.decode(payload),
            Model::Json(_) => Ok((json_schema::minify(payload)?, None)),
        }
    }

    /// Like [`encode`](Self::encode), but Avro is in the JSON encoding of its specification: bytes are
    /// Latin-1, and logical types have no special form.
    pub fn encode_standard(
        &self,
        json: &str,
        message: Option<&str>,
    ) -> Result<Vec<u8>, SchemaError> {
        match &self.model {
            Model::Avro(avro) => avro.encode(json, Source::Standard),
            Model::Protobuf(_) | Model::Json(_) => self.encode(json, message),
        }
    }

    /// Converts a JSON object of strings, such as a row of CSV, to the types of the fields with those names. What
    /// does not fit stays a string, for [`encode`](Self::encode) to refuse.
    pub fn type_cells(&self, row: &str, message: Option<&str>) -> Result<String, SchemaError> {
        match &self.model {
            Model::Avro(avro) => {
                cells::convert(row, &avro.field_names(), |field| avro.cell_types(field))
            }
            Model::Protobuf(protobuf) => {
                let names = protobuf.field_names(message);
                cells::convert(row, &names, |field| protobuf.cell_types(message, field))
            }
            Model::Json(schema) => {
                cells::convert(row, &schema.field_names(), |field| schema.cell_types(field))
            }
        }
    }

    /// Why some readers would not recognize this Protobuf message in what `encode` returns.
    pub fn encoding_warning(&self, message: Option<&str>) -> Option<String> {
        match &self.model {
            Model::Protobuf(protobuf) => protobuf.encoding_warning(message),
            Model::Avro(_) | Model::Json(_) => None,
        }
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = formatter.debug_struct("Schema");
        fields.field("format", &self.format()).field("text", &self.text).finish_non_exhaustive()
    }
}
