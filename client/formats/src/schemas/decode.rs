//! Turns keys and values that name a schema into JSON.

use std::{collections::BTreeMap, sync::Arc};

use tidemark_client::{Admin, AdminError, RequestError};
use tidemark_protocol::{
    ErrorCode,
    batch::RecordHeader,
    messages::{SchemaKey, VersionFilter},
};
use tidemark_schema::Schema;

use super::{Part, Schemas, describe, payload, schema_key};
use crate::json::Content;

/// Most schemas that a decoder keeps at hand.
const KNOWN_MAX: usize = 256;
/// Binary data can look as if each record named another schema. After so many lookups have found
/// nothing, a decoder makes no more.
const MISSES_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Decoded {
    /// It names no schema.
    #[default]
    Plain,
    Json {
        schema_id: u32,
        json: String,
    },
    /// It seems to name a schema, but cannot be decoded, for this reason.
    Failed(String),
    /// Like `Json`, but it may be another Protobuf message. Show the warning with it.
    Ambiguous {
        schema_id: u32,
        json: String,
        warning: String,
    },
}

impl Decoded {
    /// The JSON, or else `bytes`, which it was decoded from.
    pub fn content<'a>(&'a self, bytes: Option<&'a [u8]>) -> Content<'a> {
        match self {
            Self::Json { schema_id, json } | Self::Ambiguous { schema_id, json, .. } => {
                Content::Decoded { schema_id: *schema_id, json }
            }
            Self::Plain | Self::Failed(_) => Content::Bytes(bytes),
        }
    }

    /// Why the JSON may be wrong.
    pub fn warning(&self) -> Option<&str> {
        if let Self::Ambiguous { warning, .. } = self { Some(warning) } else { None }
    }

    /// Like [`Self::content`], as bytes.
    pub fn bytes<'a>(&'a self, bytes: Option<&'a [u8]>) -> Option<&'a [u8]> {
        match self {
            Self::Json { json, .. } | Self::Ambiguous { json, .. } => Some(json.as_bytes()),
            Self::Plain | Self::Failed(_) => bytes,
        }
    }
}

/// A schema with its id, or why there is none.
type Found = Result<(u32, Arc<Schema>), String>;

/// Decodes the records of one reader.
#[derive(Debug)]
pub struct Decoder {
    schemas: Arc<Schemas>,
    admin: Admin,
    known: BTreeMap<(Arc<str>, Part, SchemaKey), Found>,
    misses: usize,
}

impl Decoder {
    pub fn new(schemas: Arc<Schemas>, admin: Admin) -> Self {
        Self { schemas, admin, known: BTreeMap::new(), misses: 0 }
    }

    /// Decodes a key and a value. Fails if the registry cannot be asked.
    pub async fn decode(
        &mut self,
        topic: &Arc<str>,
        [key, value]: [Option<&[u8]>; 2],
        headers: &[RecordHeader],
    ) -> Result<[Decoded; 2], AdminError> {
        let key = self.decode_part(topic, Part::Key, key, headers).await?;
        Ok([key, self.decode_part(topic, Part::Value, value, headers).await?])
    }

    /// The fields of the schema with this id, and of the live versions of the topic's subject, as far as those can be read.
    pub async fn value_fields(&self, topic: &str, schema_id: u32) -> Vec<String> {
        let subject = Part::Value.subject(topic);
        let versions = self.admin.schema_versions(VersionFilter::Subject(subject.clone())).await;
        let live = versions.into_iter().flatten().filter(|version| !version.is_deleted);
        let mut fields = Vec::new();
        for id in
            [schema_id].into_iter().chain(live.map(|version| version.id).rev().take(KNOWN_MAX))
        {
            if let Ok(Ok((_, schema))) = self.look_up(SchemaKey::Id(id), &subject).await {
                fields.extend(schema.field_names().into_iter().map(str::to_owned));
            }
        }
        fields
    }

    async fn decode_part(
        &mut self,
        topic: &Arc<str>,
        part: Part,
        bytes: Option<&[u8]>,
        headers: &[RecordHeader],
    ) -> Result<Decoded, AdminError> {
        let header = headers.iter().rfind(|it| it.key == part.header());
        let header = header.and_then(|it| it.value.as_deref());
        let Some((bytes, key)) = bytes.and_then(|it| Some((it, schema_key(it, header)?))) else {
            return Ok(Decoded::Plain);
        };
        let place = (Arc::clone(topic), part, key);
        if !self.known.contains_key(&place) {
            if self.misses >= MISSES_MAX {
                return Ok(Decoded::Failed(format!("{MISSES_MAX} records named unknown schemas")));
            }
            let found = Box::pin(self.look_up(key, &part.subject(topic))).await?;
            self.misses += usize::from(found.is_err());
            if self.known.len() >= KNOWN_MAX {
                self.known.clear();
            }
            self.known.insert(place.clone(), found);
        }
        Ok(match &self.known[&place] {
            Ok((schema_id, schema)) => match schema.decode_with_warning(&payload(bytes, header)) {
                Ok((json, None)) => Decoded::Json { schema_id: *schema_id, json },
                Ok((json, Some(warning))) => {
                    Decoded::Ambiguous { schema_id: *schema_id, json, warning }
                }
                Err(error) => {
                    Decoded::Failed(format!("it does not match schema {schema_id}: {error}"))
                }
            },
            Err(reason) => Decoded::Failed(reason.clone()),
        })
    }

    async fn look_up(&self, key: SchemaKey, subject: &str) -> Result<Found, AdminError> {
        let loading = async {
            let stored = self.admin.schema(key, subject).await?;
            Ok((stored.id.id, self.schemas.parsed(&self.admin, stored).await?))
        };
        match loading.await {
            Ok(found) => Ok(Ok(found)),
            Err(AdminError::Request(RequestError::Refused(failure))) => match failure.code {
                ErrorCode::UnknownSchema => Ok(Err(format!("no schema has the {}", describe(key)))),
                ErrorCode::InvalidSchema | ErrorCode::SchemaTooLarge => Ok(Err(format!(
                    "the schema with {} is unusable: {}",
                    describe(key),
                    failure.message
                ))),
                _ => Err(super::refused(failure)),
            },
            Err(error) => Err(error),
        }
    }
}
