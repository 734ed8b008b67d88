//! Parses binary records as printed by `kcat -J`. kcat escapes control characters and copies all
//! other bytes into its strings verbatim, so the line is not valid UTF-8 but is lossless.

use std::fmt;

use bytes::Bytes;
use serde::{
    Deserialize, Deserializer,
    de::{self, IgnoredAny, Visitor},
};
use tidemark_protocol::{PartitionIndex, TimestampMs, batch::RecordHeader};

use super::InputRecord;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    #[serde(default, rename = "topic")]
    _topic: IgnoredAny,
    partition: Option<PartitionIndex>,
    #[serde(default, rename = "offset")]
    _offset: IgnoredAny,
    #[serde(default, rename = "tstype")]
    _timestamp_type: IgnoredAny,
    ts: Option<TimestampMs>,
    #[serde(default, rename = "broker")]
    _broker: IgnoredAny,
    /// Names and values in turn.
    #[serde(default)]
    headers: Vec<Option<ByteString>>,
    key: Option<ByteString>,
    /// The attribute makes the field required: it tells kcat's objects from others.
    #[serde(deserialize_with = "Option::deserialize")]
    payload: Option<ByteString>,
}

/// A JSON string that need not be UTF-8.
struct ByteString(Bytes);

impl<'de> Deserialize<'de> for ByteString {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Content;
        impl Visitor<'_> for Content {
            type Value = ByteString;

            fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str("a string")
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<ByteString, E> {
                Ok(ByteString(Bytes::copy_from_slice(bytes)))
            }
        }
        from.deserialize_bytes(Content)
    }
}

/// `None`: kcat did not print this, or the name of a header is not UTF-8.
pub(super) fn parse(object: &[u8]) -> Option<InputRecord> {
    let record: Record = serde_json::from_slice(object).ok()?;
    let bytes = |string: Option<ByteString>| string.map(|string| string.0);
    let (mut flat, mut headers) = (record.headers.into_iter().map(bytes), Vec::new());
    while let Some(name) = flat.next() {
        let key = String::from_utf8(name?.into()).ok()?;
        headers.push(RecordHeader { key, value: flat.next()? });
    }
    Some(InputRecord {
        key: bytes(record.key),
        value: bytes(record.payload),
        headers,
        timestamp_ms: record.ts.filter(|timestamp_ms| *timestamp_ms >= 0),
        partition: record.partition,
    })
}
