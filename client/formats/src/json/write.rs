//! Writes the JSON form of a record.

use std::sync::LazyLock;

use base64::{
    Engine as _,
    engine::{Simd, general_purpose::PAD},
};
use serde::{Serialize, Serializer, ser::SerializeMap};
use serde_json::value::RawValue;
use tidemark_protocol::{Offset, PartitionIndex, TimestampMs, batch::RecordHeader};

static BASE64: LazyLock<Simd> = LazyLock::new(|| Simd::standard(PAD));

/// A key or a value.
#[derive(Clone, Copy, Debug)]
pub enum Content<'a> {
    Bytes(Option<&'a [u8]>),
    Decoded { schema_id: u32, json: &'a str },
}

/// A record that serializes to its JSON form.
#[derive(Clone, Copy, Debug)]
pub struct OutputRecord<'a> {
    pub topic: &'a str,
    pub partition: PartitionIndex,
    pub offset: Offset,
    pub timestamp_ms: TimestampMs,
    pub key: Content<'a>,
    pub value: Content<'a>,
    pub headers: &'a [RecordHeader],
}

/// The fields for text, for other bytes, and for the id of a schema.
type Names = [&'static str; 3];

const KEY: Names = ["key", "key_base64", "key_schema_id"];
const VALUE: Names = ["value", "value_base64", "value_schema_id"];

impl Serialize for OutputRecord<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("topic", self.topic)?;
        map.serialize_entry("partition", &self.partition)?;
        map.serialize_entry("offset", &self.offset)?;
        map.serialize_entry("timestamp_ms", &self.timestamp_ms)?;
        self.key.write(KEY, &mut map)?;
        self.value.write(VALUE, &mut map)?;
        map.serialize_entry("headers", &self.headers.iter().map(Header).collect::<Vec<_>>())?;
        map.end()
    }
}

impl Content<'_> {
    fn write<M: SerializeMap>(
        self,
        [text, base64, id]: Names,
        map: &mut M,
    ) -> Result<(), M::Error> {
        match self {
            Self::Bytes(None) => map.serialize_entry(text, &()),
            Self::Bytes(Some(bytes)) => match std::str::from_utf8(bytes) {
                Ok(valid) => map.serialize_entry(text, valid),
                Err(_) => map.serialize_entry(base64, &BASE64.encode(bytes)),
            },
            Self::Decoded { schema_id, json } => {
                let json: &RawValue =
                    serde_json::from_str(json).map_err(serde::ser::Error::custom)?;
                map.serialize_entry(text, json)?;
                map.serialize_entry(id, &schema_id)
            }
        }
    }
}

struct Header<'a>(&'a RecordHeader);

impl Serialize for Header<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("key", &self.0.key)?;
        Content::Bytes(self.0.value.as_deref()).write(VALUE, &mut map)?;
        map.end()
    }
}
