//! Decodes and encodes keys and values with the schemas of the cluster's registry.

mod cache;
mod decode;
mod encode;
mod resolve;
mod validate;

use std::{
    borrow::Cow,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures_util::FutureExt as _;
use tidemark_client::{Admin, AdminError, RequestError};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{SchemaDefinition, SchemaId, SchemaKey, StoredSchema},
};
pub use tidemark_schema::limits::SCHEMA_BYTES_MAX;
use tidemark_schema::{Schema, wire};
use tokio::sync::Semaphore;

pub use self::{
    cache::Cache,
    decode::{Decoded, Decoder},
    encode::{Encoder, SchemaChoice},
    resolve::{Dependencies, parse, resolve},
    validate::Validator,
};

/// The part of a record that a schema describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Part {
    Key,
    Value,
}

impl Part {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    /// The subject of this part of a topic's records.
    pub fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }

    /// The header that can name its schema, in place of a prefix.
    pub const fn header(self) -> &'static str {
        match self {
            Self::Key => wire::KEY_HEADER,
            Self::Value => wire::VALUE_HEADER,
        }
    }
}

/// The schema that a key or value names. `header` is the value of its [`Part::header`].
#[inline]
pub fn schema_key(bytes: &[u8], header: Option<&[u8]>) -> Option<SchemaKey> {
    match wire::split(bytes, header)?.0 {
        wire::SchemaId::Id(id) => Some(SchemaKey::Id(id)),
        wire::SchemaId::Guid(guid) => Some(SchemaKey::Guid(guid)),
    }
}

/// What the schema of a key or value decodes.
pub fn payload<'a>(bytes: &'a [u8], header: Option<&[u8]>) -> Cow<'a, [u8]> {
    let payload = wire::split(bytes, header).map_or(bytes, |(_, payload)| payload);
    match header.map_or(&[][..], wire::header_indexes) {
        [] => payload.into(),
        indexes => [indexes, payload].concat().into(),
    }
}

/// `id 7` or `GUID …`, for a message.
pub fn describe(key: SchemaKey) -> String {
    match key {
        SchemaKey::Id(id) => format!("id {id}"),
        SchemaKey::Guid(guid) => format!("GUID {}", wire::format_guid(&guid)),
        _ => format!("{key:?}"),
    }
}

/// Parsed schemas by id. The meaning of an id never changes, so all users can share them.
#[derive(Debug)]
pub struct Schemas {
    parsed: Mutex<Cache<SchemaId, Arc<Schema>>>,
    /// Parsing can take many times the memory of its result.
    parsing: Semaphore,
}

impl Schemas {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { parsed: Mutex::new(Cache::new(bytes_max)), parsing: Semaphore::new(1) })
    }

    /// Fetches the references of a schema, and parses it on a blocking thread.
    async fn parsed(&self, admin: &Admin, stored: StoredSchema) -> Result<Arc<Schema>, AdminError> {
        if let Some(schema) = self.cache().get(&stored.id) {
            return Ok(Arc::clone(schema));
        }
        let fetch = |id: SchemaId| {
            async move { admin.schema(SchemaKey::Id(id.id), &id.context).await.map(Arc::new) }
                .boxed()
        };
        let StoredSchema { id, definition, dependencies, .. } = stored;
        let dependencies = resolve(&definition, &dependencies, fetch).await?.map_err(refused)?;
        let schema = self.parse_in_turn(definition, dependencies).await?;
        self.cache().insert(id, Arc::clone(&schema), schema.memory_bytes());
        Ok(schema)
    }

    async fn parse_in_turn(
        &self,
        definition: SchemaDefinition,
        dependencies: Dependencies,
    ) -> Result<Arc<Schema>, AdminError> {
        let _turn = self.parsing.acquire().await;
        let parsing = tokio::task::spawn_blocking(move || parse(&definition, &dependencies));
        let stopped = |_| refused(Failure::new(ErrorCode::NotReady, "the process is stopping"));
        Ok(Arc::new(parsing.await.map_err(stopped)?.map_err(refused)?))
    }

    fn cache(&self) -> MutexGuard<'_, Cache<SchemaId, Arc<Schema>>> {
        self.parsed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn refused(failure: Failure) -> AdminError {
    RequestError::Refused(failure).into()
}
