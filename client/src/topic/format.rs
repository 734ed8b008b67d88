//! How the values of a topic become bytes.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tidemark_protocol::ErrorCode;

use crate::{AdminError, BoxError, Client, ConsumedRecord};

/// Encodes and decodes the values of one [`Topic`](super::Topic). Implement it for a format of your own, such as Protobuf.
pub trait Format: Send + Sync + 'static {
    type Value: Send + Sync;

    fn for_topic(client: &Client, topic: &str) -> Self;

    /// `None` is a tombstone.
    fn encode(
        &self,
        value: &Self::Value,
    ) -> impl Future<Output = Result<Option<Bytes>, FormatError>> + Send;

    fn decode(
        &self,
        record: &ConsumedRecord,
    ) -> impl Future<Output = Result<Self::Value, FormatError>> + Send;
}

/// A value was not encoded or decoded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FormatError {
    /// The value or the record does not fit the format.
    #[error("{0}")]
    Invalid(BoxError),
    /// The schema registry has not served a request, which says nothing about the record.
    #[error("schema registry: {0}")]
    Registry(#[from] AdminError),
}

impl FormatError {
    pub fn invalid(error: impl Into<BoxError>) -> Self {
        Self::Invalid(error.into())
    }

    /// The broker's error code, if the broker answered with one.
    pub fn code(&self) -> Option<ErrorCode> {
        if let Self::Registry(error) = self { error.code() } else { None }
    }

    /// Whether the same call may succeed later.
    pub fn is_retriable(&self) -> bool {
        matches!(self, Self::Registry(error) if error.is_retriable())
    }
}

/// The value of a record that must have one.
pub(super) fn value_of(record: &ConsumedRecord) -> Result<&Bytes, FormatError> {
    let tombstone = "the record has no value; to read tombstones, wrap the format in `Nullable`";
    record.value.as_ref().ok_or_else(|| FormatError::invalid(tombstone))
}

/// Values as they are.
#[derive(Clone, Copy, Debug)]
pub struct Raw;

impl Format for Raw {
    type Value = Bytes;

    fn for_topic(_: &Client, _: &str) -> Self {
        Self
    }

    async fn encode(&self, value: &Bytes) -> Result<Option<Bytes>, FormatError> {
        Ok(Some(value.clone()))
    }

    async fn decode(&self, record: &ConsumedRecord) -> Result<Bytes, FormatError> {
        value_of(record).cloned()
    }
}

/// JSON, without a schema.
#[cfg(feature = "json")]
#[derive(Debug)]
pub struct Json<T>(PhantomData<fn(T) -> T>);

#[cfg(feature = "json")]
impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Format for Json<T> {
    type Value = T;

    fn for_topic(_: &Client, _: &str) -> Self {
        Self(PhantomData)
    }

    async fn encode(&self, value: &T) -> Result<Option<Bytes>, FormatError> {
        serde_json::to_vec(value).map(|it| Some(it.into())).map_err(FormatError::invalid)
    }

    async fn decode(&self, record: &ConsumedRecord) -> Result<T, FormatError> {
        serde_json::from_slice(value_of(record)?).map_err(FormatError::invalid)
    }
}

/// MessagePack. Structs are maps, so that fields can be added, and other languages can read them.
#[derive(Debug)]
pub struct MessagePack<T>(PhantomData<fn(T) -> T>);

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Format for MessagePack<T> {
    type Value = T;

    fn for_topic(_: &Client, _: &str) -> Self {
        Self(PhantomData)
    }

    async fn encode(&self, value: &T) -> Result<Option<Bytes>, FormatError> {
        rmp_serde::to_vec_named(value).map(|it| Some(it.into())).map_err(FormatError::invalid)
    }

    async fn decode(&self, record: &ConsumedRecord) -> Result<T, FormatError> {
        let mut rest = &value_of(record)?[..];
        let value = rmp_serde::from_read(&mut rest).map_err(FormatError::invalid)?;
        // Any text begins with a valid number.
        if rest.is_empty() {
            Ok(value)
        } else {
            Err(FormatError::invalid("bytes follow the MessagePack value"))
        }
    }
}

/// The format `F` with tombstones, which are `None`. In a compacted topic, a tombstone deletes its key.
#[derive(Debug)]
pub struct Nullable<F>(F);

impl<F: Format> Format for Nullable<F> {
    type Value = Option<F::Value>;

    fn for_topic(client: &Client, topic: &str) -> Self {
        Self(F::for_topic(client, topic))
    }

    async fn encode(&self, value: &Self::Value) -> Result<Option<Bytes>, FormatError> {
        match value {
            Some(value) => self.0.encode(value).await,
            None => Ok(None),
        }
    }

    async fn decode(&self, record: &ConsumedRecord) -> Result<Self::Value, FormatError> {
        match record.value {
            Some(_) => self.0.decode(record).await.map(Some),
            None => Ok(None),
        }
    }
}
