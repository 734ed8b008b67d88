//! Decodes records by their schemas, for display and search.

use std::sync::Arc;

use tidemark_client::{Client, ConsumedRecord};
use tidemark_formats::schemas::{Decoded, Decoder, schema_key};

use crate::session::Session;

/// A record, and what its key and value decode to.
pub(super) struct Readable {
    pub(super) record: ConsumedRecord,
    pub(super) key: Decoded,
    pub(super) value: Decoded,
}

impl From<ConsumedRecord> for Readable {
    fn from(record: ConsumedRecord) -> Self {
        Self { record, key: Decoded::Plain, value: Decoded::Plain }
    }
}

/// The decoding of one request's records.
pub(super) enum Decoding {
    Off,
    On(Box<Decoder>),
    /// The page still gets the bytes, with this reason, and does not wait for the registry again.
    Unavailable(String),
}

impl Decoding {
    pub(super) fn new(session: &Session, client: &Client) -> Self {
        let schemas = Arc::clone(&session.console.shared.schemas);
        Self::On(Box::new(Decoder::new(schemas, client.admin())))
    }

    pub(super) async fn decode(&mut self, record: ConsumedRecord) -> Readable {
        let parts = [record.key.as_deref(), record.value.as_deref()];
        if let Self::On(decoder) = self {
            match decoder.decode(&record.topic, parts, &record.headers).await {
                Ok([key, value]) => return Readable { record, key, value },
                Err(error) => *self = Self::Unavailable(error.to_string()),
            }
        }
        let Self::Unavailable(reason) = self else { return record.into() };
        let [key, value] = parts.map(|bytes| match bytes.and_then(|it| schema_key(it, None)) {
            Some(_) => Decoded::Failed(reason.clone()),
            None => Decoded::Plain,
        });
        Readable { record, key, value }
    }
}
