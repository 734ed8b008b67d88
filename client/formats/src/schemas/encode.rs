//! Turns JSON into keys and values in the registry's wire format.

use std::{str::FromStr, sync::Arc};

use bytes::Bytes;
use tidemark_client::{Admin, AdminError};
use tidemark_protocol::messages::{SchemaDefinition, SchemaKey, SchemaType};
use tidemark_schema::{Schema, SchemaError, wire};

use super::{Part, Schemas};

/// The schema to encode with: `latest`, an id, or a subject, each optionally followed by `#` and the name
/// of a Protobuf message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaChoice {
    source: Source,
    message: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Source {
    /// The latest version of the topic's subject.
    Latest,
    Id(u32),
    /// The latest version of this subject.
    Subject(String),
}

impl FromStr for SchemaChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (source, message) =
            text.rsplit_once('#').map_or((text, None), |(it, name)| (it, Some(name)));
        let source = match source {
            "" => return Err("name a schema: `latest`, an id, or a subject".to_owned()),
            "latest" => Source::Latest,
            _ => source.parse().map_or_else(|_| Source::Subject(source.to_owned()), Source::Id),
        };
        Ok(Self { source, message: message.map(str::to_owned) })
    }
}

/// Encodes one part of records with one schema.
#[derive(Clone, Debug)]
pub struct Encoder {
    part: Part,
    /// `None`: the schema is not registered.
    id: Option<u32>,
    schema: Arc<Schema>,
    message: Option<String>,
    is_standard: bool,
}

impl Schemas {
    pub async fn encoder(
        &self,
        admin: &Admin,
        (topic, part): (&str, Part),
        choice: &SchemaChoice,
    ) -> Result<Encoder, AdminError> {
        let own = part.subject(topic);
        let stored = match &choice.source {
            Source::Latest => admin.schema_version(&own, None).await?.1,
            Source::Subject(subject) => admin.schema_version(subject, None).await?.1,
            Source::Id(id) => admin.schema(SchemaKey::Id(*id), &own).await?,
        };
        let (id, message) = (Some(stored.id.id), choice.message.clone());
        Ok(Encoder {
            part,
            id,
            schema: self.parsed(admin, stored).await?,
            message,
            is_standard: false,
        })
    }

    /// An encoder that checks records before their schema, which has no references, is registered. What it
    /// returns has the final size, but no valid id.
    pub async fn trial_encoder(
        &self,
        part: Part,
        definition: SchemaDefinition,
    ) -> Result<Encoder, AdminError> {
        let schema = self.parse_in_turn(definition, Vec::new()).await?;
        Ok(Encoder { part, id: None, schema, message: None, is_standard: false })
    }
}

impl Encoder {
    /// The error says what is wrong with the JSON.
    pub fn encode(&self, json: &[u8]) -> Result<Bytes, String> {
        let encode = if self.is_standard { Schema::encode_standard } else { Schema::encode };
        let payload = encode(&self.schema, self.text(json)?, self.message.as_deref());
        Ok(wire::frame(self.id.unwrap_or(0), &payload.map_err(|error| self.mismatch(&error))?)
            .into())
    }

    fn text<'a>(&self, json: &'a [u8]) -> Result<&'a str, String> {
        std::str::from_utf8(json).map_err(|_| format!("the {} is not JSON text", self.part.name()))
    }

    fn mismatch(&self, error: &SchemaError) -> String {
        format!("the {} does not match {}: {error}", self.part.name(), self.schema_name())
    }

    fn schema_name(&self) -> String {
        self.id.map_or_else(|| "the given schema".to_owned(), |id| format!("schema {id}"))
    }

    /// Like [`Self::encode`], for text that may also be a string without its quotation marks.
    pub fn encode_text(&self, text: &[u8]) -> Result<Bytes, String> {
        self.encode(text).or_else(|error| {
            let quoted =
                std::str::from_utf8(text).ok().map(|it| serde_json::Value::from(it).to_string());
            quoted.and_then(|quoted| self.encode(quoted.as_bytes()).ok()).ok_or(error)
        })
    }
}

impl Encoder {
    /// Takes the JSON that the specification of this type defines, as Confluent's REST Proxy does.
    /// Fails if the schema has another type.
    pub fn standard(self, schema_type: SchemaType) -> Result<Self, String> {
        let (found, wanted) = (self.schema.format().name(), schema_type.name());
        if found != wanted {
            return Err(format!(
                "{} is {found}, not {wanted}; use its content type",
                self.schema_name()
            ));
        }
        Ok(Self { is_standard: true, ..self })
    }

    /// Why some consumers would misread its records.
    pub fn warning(&self) -> Option<String> {
        self.schema.encoding_warning(self.message.as_deref())
    }

    /// Like [`Self::encode`], for a row of a table: an object of strings, which get the types of their fields.
    pub fn encode_cells(&self, row: &[u8]) -> Result<Bytes, String> {
        let typed = self.schema.type_cells(self.text(row)?, self.message.as_deref());
        self.encode(typed.map_err(|error| self.mismatch(&error))?.as_bytes())
    }
}
