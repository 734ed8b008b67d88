//! Topics whose values have a type.

#[cfg(feature = "avro")]
mod avro;
mod format;

use std::{fmt, sync::Arc};

use bytes::Bytes;
use tidemark_protocol::{ErrorCode, Offset, PartitionIndex, TimestampMs, batch::RecordHeader};

#[cfg(feature = "avro")]
pub use self::avro::Avro;
#[cfg(feature = "json")]
pub use self::format::Json;
pub use self::format::{Format, FormatError, MessagePack, Nullable, Raw};
use crate::{
    Client, ConsumedRecord, Delivered, Delivery, Group, GroupConfig, ProduceError, ProducerRecord,
};

/// A topic whose values have the [`Format`] `F`. Made by [`Client::topic`].
///
/// Clones are cheap. All topics of a client share one [`Producer`](crate::Producer) with the default settings: each record is
/// written once, in order, and acknowledged by all in-sync replicas.
pub struct Topic<F> {
    pub(crate) client: Client,
    name: Arc<str>,
    format: Arc<F>,
}

/// A record whose value is decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record<T> {
    pub value: T,
    /// `None` if the record was sent without a key.
    pub key: Option<Bytes>,
    pub topic: Arc<str>,
    pub partition: PartitionIndex,
    pub offset: Offset,
    /// In milliseconds since the Unix epoch.
    pub timestamp_ms: TimestampMs,
    pub headers: Vec<RecordHeader>,
}

/// A value was not encoded or not delivered.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// Nothing was sent.
    #[error("cannot encode the value: {0}")]
    Format(#[from] FormatError),
    #[error(transparent)]
    Produce(#[from] ProduceError),
}

impl<F: Format> Topic<F> {
    pub(crate) fn new(client: Client, name: Arc<str>) -> Self {
        Self { format: Arc::new(F::for_topic(&client, &name)), client, name }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Writes a record, and waits until it is acknowledged. Records with the same key go to one partition, in order.
    ///
    /// If the future is dropped, the record is written whole or not at all.
    pub async fn send(
        &self,
        key: impl AsRef<[u8]>,
        value: &F::Value,
    ) -> Result<Delivered, SendError> {
        Ok(self.enqueue(key, value).await?.await?)
    }

    /// Like [`Self::send`], without a key. The records are spread over the partitions.
    pub async fn send_unkeyed(&self, value: &F::Value) -> Result<Delivered, SendError> {
        Ok(self.client.send(self.unkeyed(value).await?).await?)
    }

    /// Like [`Self::send`], but returns once the record is in the buffer, so that one task can have many under way. Await the
    /// deliveries before the program ends.
    pub async fn enqueue(
        &self,
        key: impl AsRef<[u8]>,
        value: &F::Value,
    ) -> Result<Delivery, SendError> {
        Ok(self.client.shared_producer().send(self.record(key, value).await?).await?)
    }

    /// Encodes a record without sending it: to add headers, to use another producer, or as the output of
    /// [`Group::transform`].
    pub async fn record(
        &self,
        key: impl AsRef<[u8]>,
        value: &F::Value,
    ) -> Result<ProducerRecord, FormatError> {
        Ok(self.unkeyed(value).await?.key(Bytes::copy_from_slice(key.as_ref())))
    }

    async fn unkeyed(&self, value: &F::Value) -> Result<ProducerRecord, FormatError> {
        let value = self.format.encode(value).await?;
        Ok(ProducerRecord { value, ..ProducerRecord::to(self.name.clone()) })
    }

    /// Decodes a record of this topic that a consumer or a queue has received.
    pub async fn decode(&self, record: &ConsumedRecord) -> Result<Record<F::Value>, FormatError> {
        Ok(Record {
            value: self.format.decode(record).await?,
            key: record.key.clone(),
            topic: record.topic.clone(),
            partition: record.partition,
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            headers: record.headers.clone(),
        })
    }

    /// The consumer group of this name, to process the topic's records in. This sends nothing yet.
    pub fn group(&self, name: impl Into<String>) -> Group<F> {
        Group::new(self.clone(), GroupConfig::new(name).topic(&*self.name))
    }
}

impl<F> Clone for Topic<F> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), name: self.name.clone(), format: self.format.clone() }
    }
}

impl<F> fmt::Debug for Topic<F> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Topic").field(&self.name).finish()
    }
}

impl SendError {
    /// The broker's error code, if the broker answered with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Format(error) => error.code(),
            Self::Produce(error) => error.code(),
        }
    }

    /// Whether sending the value again may succeed. If the failure is also indeterminate, it may then be written twice.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Format(error) => error.is_retriable(),
            Self::Produce(error) => error.is_retriable(),
        }
    }

    /// Whether the record may have been written, or may still become readable.
    pub fn is_indeterminate(&self) -> bool {
        matches!(self, Self::Produce(error) if error.is_indeterminate())
    }
}
