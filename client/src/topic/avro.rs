//! Avro values with their schemas in the cluster's registry, in Confluent's wire format.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    marker::PhantomData,
    sync::{Arc, Mutex, PoisonError},
};

use apache_avro::{
    AvroSchema, Schema, reader::datum::GenericDatumReader, writer::datum::GenericDatumWriter,
};
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tidemark_protocol::{
    ErrorCode,
    messages::{SchemaDefinition, SchemaKey, SchemaType},
};
use tokio::sync::OnceCell;

use super::format::{Format, FormatError, value_of};
use crate::{Admin, Client, ConsumedRecord};

/// The header that can name the schema, in place of a prefix.
const SCHEMA_HEADER: &str = "__value_schema_id";
/// Most schemas of writers that are kept.
const WRITERS_MAX: usize = 256;

/// Avro, with the schema of `T`, which `#[derive(AvroSchema)]` gives it.
///
/// The first send registers that schema under the subject `TOPIC-value`, and fails if it is not compatible. A record that was
/// written with another schema is resolved to that of `T`, by Avro's rules.
pub struct Avro<T> {
    admin: Admin,
    subject: String,
    schema: Schema,
    /// The id of `schema`, once that is registered.
    id: OnceCell<u32>,
    writers: Mutex<BTreeMap<SchemaKey, Arc<WriterSchema>>>,
    value: PhantomData<fn(T) -> T>,
}

struct WriterSchema {
    schema: Schema,
    /// The schemas that it refers to, each after its own references.
    imported: Vec<Schema>,
}

impl<T: AvroSchema + Serialize + DeserializeOwned + Send + Sync + 'static> Format for Avro<T> {
    type Value = T;

    fn for_topic(client: &Client, topic: &str) -> Self {
        Self {
            admin: client.admin(),
            subject: format!("{topic}-value"),
            schema: T::get_schema(),
            id: OnceCell::new(),
            writers: Mutex::default(),
            value: PhantomData,
        }
    }

    async fn encode(&self, value: &T) -> Result<Option<Bytes>, FormatError> {
        let id = self.id.get_or_try_init(|| Box::pin(self.register())).await?;
        let mut bytes = [&[0][..], &id.to_be_bytes()].concat();
        let writer = GenericDatumWriter::builder(&self.schema).build();
        writer.and_then(|it| it.write_ser(&mut bytes, value)).map_err(FormatError::invalid)?;
        Ok(Some(bytes.into()))
    }

    async fn decode(&self, record: &ConsumedRecord) -> Result<T, FormatError> {
        let header = record.headers.iter().rfind(|it| it.key == SCHEMA_HEADER);
        let value = value_of(record)?;
        let named = match header.and_then(|it| it.value.as_deref()) {
            Some(header) => split(header).map(|(key, _)| (key, &value[..])),
            None => split(value),
        };
        let (key, payload) =
            named.ok_or_else(|| FormatError::invalid("the record names no schema"))?;
        let writer = self.writer(key).await?;
        self.read(&writer, payload).map_err(FormatError::invalid)
    }
}

impl<T: DeserializeOwned> Avro<T> {
    async fn register(&self) -> Result<u32, FormatError> {
        let text = serde_json::to_string(&self.schema).map_err(FormatError::invalid)?;
        let definition = SchemaDefinition::new(SchemaType::Avro, text);
        Ok(self.admin.register_schema(&self.subject, definition).await?.id)
    }

    async fn writer(&self, key: SchemaKey) -> Result<Arc<WriterSchema>, FormatError> {
        let writers = || self.writers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = writers().get(&key) {
            return Ok(known.clone());
        }
        let loaded = Arc::new(Box::pin(self.load(key)).await?);
        let mut writers = writers();
        if writers.len() == WRITERS_MAX {
            writers.clear();
        }
        writers.insert(key, loaded.clone());
        Ok(loaded)
    }

    async fn load(&self, key: SchemaKey) -> Result<WriterSchema, FormatError> {
        let stored = match self.admin.schema(key, &self.subject).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownSchema) => {
                return Err(FormatError::invalid(error));
            }
            stored => stored?,
        };
        if stored.definition.schema_type != SchemaType::Avro {
            return Err(FormatError::invalid(format!("schema {} is not Avro", stored.id.id)));
        }
        // A schema has a higher id than those that it refers to, unless they were imported out of order.
        let mut due = BTreeSet::from_iter(stored.dependencies);
        let mut texts = BTreeMap::new();
        while let Some(id) = due.pop_first() {
            let imported = self.admin.schema(SchemaKey::Id(id.id), &id.context).await?;
            texts.insert(id, imported.definition.text);
            due.extend(imported.dependencies.into_iter().filter(|it| !texts.contains_key(it)));
        }
        let parsed = Schema::parse_str_with_list(&stored.definition.text, texts.values());
        let (schema, imported) = parsed.map_err(FormatError::invalid)?;
        Ok(WriterSchema { schema, imported })
    }

    fn read(&self, writer: &WriterSchema, mut payload: &[u8]) -> Result<T, apache_avro::Error> {
        let own = GenericDatumReader::builder(&self.schema).build()?;
        if writer.schema == self.schema {
            return own.read_deser(&mut payload);
        }
        // The library resolves only its generic values.
        let resolving = GenericDatumReader::builder(&writer.schema)
            .writer_schemata(writer.imported.iter().chain([&writer.schema]).collect())?
            .reader_schema(&self.schema)
            .build()?;
        let value = resolving.read_value(&mut payload)?;
        let resolved =
            GenericDatumWriter::builder(&self.schema).build()?.write_value_to_vec(value)?;
        own.read_deser(&mut &resolved[..])
    }
}

/// The schema that these bytes name, and the bytes after that.
fn split(bytes: &[u8]) -> Option<(SchemaKey, &[u8])> {
    match bytes.split_first()? {
        (0, rest) => rest
            .split_first_chunk()
            .map(|(id, rest)| (SchemaKey::Id(u32::from_be_bytes(*id)), rest)),
        (1, rest) => rest.split_first_chunk().map(|(guid, rest)| (SchemaKey::Guid(*guid), rest)),
        _ => None,
    }
}

impl<T> fmt::Debug for Avro<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Avro").field("subject", &self.subject).finish_non_exhaustive()
    }
}
