//! Parses the JSON form of a record.
//!
//! `topic` and `offset` are ignored, because the record is written to a new location. The output of
//! `kcat -J` and `rpk topic consume` is also accepted. Unknown fields are rejected, since a misspelt
//! `value` would otherwise silently change the record.

use std::{collections::BTreeMap, sync::LazyLock};

use base64::{
    Engine as _,
    engine::{DecodePaddingMode, GeneralPurposeConfig, Simd},
};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, de::IgnoredAny};
use serde_json::{Value, value::RawValue};
use tidemark_protocol::{
    PartitionIndex, TimestampMs, batch::RecordHeader, ids::NO_TIMESTAMP, limits::RECORD_HEADERS_MAX,
};

/// Most JSON values in the headers of a record, and in a key that is not a string.
const HEADER_VALUES_MAX: usize = 64 * RECORD_HEADERS_MAX;
const KEY_VALUES_MAX: usize = 100_000;

/// A record without a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InputRecord {
    pub key: Option<Bytes>,
    /// `None`: a tombstone.
    pub value: Option<Bytes>,
    pub headers: Vec<RecordHeader>,
    pub timestamp_ms: Option<TimestampMs>,
    pub partition: Option<PartitionIndex>,
}

/// Which parts keep their JSON text, with the quotation marks of a string, for a schema to encode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Literal {
    pub key: bool,
    pub value: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields of a record")]
struct JsonRecord<'a> {
    #[serde(default, rename = "topic")]
    _topic: IgnoredAny,
    partition: Option<PartitionIndex>,
    #[serde(default, rename = "offset")]
    _offset: IgnoredAny,
    #[serde(default, rename = "broker")]
    _broker: IgnoredAny,
    #[serde(default, rename = "tstype")]
    _timestamp_type: IgnoredAny,
    #[serde(borrow, default)]
    key: Option<&'a RawValue>,
    key_base64: Option<String>,
    key_schema_id: Option<u32>,
    value_schema_id: Option<u32>,
    /// Raw, so that numbers and objects stay as they are written. `None`: the field is missing.
    #[serde(borrow, default, alias = "payload", deserialize_with = "present")]
    value: Option<&'a RawValue>,
    value_base64: Option<String>,
    #[serde(borrow, default, deserialize_with = "present")]
    headers: Option<&'a RawValue>,
    #[serde(alias = "ts")]
    timestamp_ms: Option<TimestampMs>,
    timestamp: Option<JsonTime>,
}

/// Keeps `null` apart from a missing field.
fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(from).map(Some)
}

#[derive(Deserialize)]
#[serde(untagged)]
enum JsonTime {
    Text(String),
    Ms(TimestampMs),
}

/// Headers that are no object.
#[derive(Deserialize)]
#[serde(untagged)]
enum JsonHeaders {
    List(Vec<JsonHeader>),
    /// Names and values in turn, as `kcat -J` writes them.
    Flat(Vec<Option<String>>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonHeader {
    key: String,
    #[serde(default)]
    value: Option<String>,
    value_base64: Option<String>,
}

/// Parses one record.
pub fn parse(text: &str, literal: Literal) -> Result<InputRecord, String> {
    let record: JsonRecord<'_> = serde_json::from_str(text)
        .map_err(|error| format!("not a JSON record: {}", explain(&error)))?;
    require_literal("key", literal.key, record.key_schema_id, record.key_base64.is_some())?;
    require_literal("value", literal.value, record.value_schema_id, record.value_base64.is_some())?;
    let key = match (record.key, record.key_base64) {
        (_, Some(encoded)) => Some(decode(&encoded, "key_base64")?),
        (None, None) => None,
        (Some(key), None) if literal.key => as_written(key),
        (Some(key), None) => text_of(key, "key")?,
    };
    let value = match (record.value, record.value_base64) {
        (_, Some(encoded)) => Some(decode(&encoded, "value_base64")?),
        (None, None) => {
            return Err("the record has no `value`; write \"value\":null to delete its key, and \
                        \"value\":\"\" for an empty value"
                .to_owned());
        }
        (Some(raw), None) if literal.value => as_written(raw),
        (Some(raw), None) => string_or_json(raw, "value")?,
    };
    let timestamp_ms = match (record.timestamp_ms, record.timestamp) {
        (None, Some(JsonTime::Ms(ms))) => Some(ms),
        (None, Some(JsonTime::Text(text))) => Some(
            text.parse::<jiff::Timestamp>()
                .map_err(|error| format!("timestamp {text:?}: {error}"))?
                .as_millisecond(),
        ),
        (timestamp_ms, _) => timestamp_ms,
    };
    // `consume -o json` writes a missing timestamp as -1.
    let timestamp_ms = timestamp_ms.filter(|timestamp_ms| *timestamp_ms != NO_TIMESTAMP);
    let headers = record.headers.map_or(Ok(Vec::new()), headers)?;
    Ok(InputRecord { key, value, headers, timestamp_ms, partition: record.partition })
}

/// Refuses a record that would be stored in another form than it had.
fn require_literal(
    part: &str,
    is_literal: bool,
    schema_id: Option<u32>,
    is_base64: bool,
) -> Result<(), String> {
    match schema_id {
        Some(id) if !is_literal => Err(format!(
            "its {part} was decoded with schema {id}; name a schema to encode it again"
        )),
        _ if is_literal && is_base64 => {
            Err(format!("`{part}_base64` cannot be encoded with a schema; write `{part}` as JSON"))
        }
        _ => Ok(()),
    }
}

fn as_written(json: &RawValue) -> Option<Bytes> {
    (json.get() != "null").then(|| Bytes::copy_from_slice(json.get().as_bytes()))
}

/// The text of a string, and anything else as it is written.
pub fn string_or_json(json: &RawValue, field: &str) -> Result<Option<Bytes>, String> {
    if json.get().starts_with('"') || json.get() == "null" {
        text_of(json, field)
    } else {
        Ok(Some(one_line(json.get().as_bytes())))
    }
}

/// The JSON text as it is written, unless it takes several lines.
pub fn one_line(json: &[u8]) -> Bytes {
    let json = json.trim_ascii();
    if json.contains(&b'\n') { compact(json).into() } else { Bytes::copy_from_slice(json) }
}

/// The parser's message, with the column but without a line: the caller names the line.
pub fn explain(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let message = text.rsplit_once(" at line ").map_or(text.as_str(), |(message, _)| message);
    match error.column() {
        0 => message.to_owned(),
        column => format!("{message} at column {column}"),
    }
}

fn headers(json: &RawValue) -> Result<Vec<RecordHeader>, String> {
    // Counted first: a list of names and values takes far more memory than its text.
    if count_values(json.get()) > HEADER_VALUES_MAX {
        return Err(format!("a record can have at most {RECORD_HEADERS_MAX} headers"));
    }
    if let Ok(map) = serde_json::from_str::<BTreeMap<String, &RawValue>>(json.get()) {
        let header = |(key, value)| Ok(RecordHeader { key, value: text_of(value, "headers")? });
        return map.into_iter().map(header).collect();
    }
    let headers = serde_json::from_str(json.get()).map_err(|_neither| {
        "`headers` must be an object, a list of objects with `key` and `value`, or a list of \
         names and values"
    })?;
    match headers {
        JsonHeaders::List(list) => list
            .into_iter()
            .map(|header| {
                let value = match header.value_base64 {
                    Some(encoded) => Some(decode(&encoded, "value_base64 of a header")?),
                    None => header.value.map(Bytes::from),
                };
                Ok(RecordHeader { key: header.key, value })
            })
            .collect(),
        JsonHeaders::Flat(flat) => flat
            .chunks(2)
            .map(|pair| match pair {
                [Some(key), value] => {
                    Ok(RecordHeader { key: key.clone(), value: value.clone().map(Bytes::from) })
                }
                _ => Err("`headers` must alternate names and values, but a name is missing".into()),
            })
            .collect(),
    }
}

/// The text of a string, and one spelling of anything else, so that equal keys meet in one partition. What would lose digits
/// that way stays as it is written.
fn text_of(json: &RawValue, field: &str) -> Result<Option<Bytes>, String> {
    let written = json.get();
    if count_values(written) > KEY_VALUES_MAX {
        return Err(format!(
            "`{field}` has more than {KEY_VALUES_MAX} JSON values; make it a string"
        ));
    }
    let value = serde_json::from_str(written)
        .map_err(|error| format!("`{field}`: {} of its text", explain(&error)))?;
    Ok(match value {
        Value::Null => None,
        Value::String(text) => Some(text.into()),
        other if has_float(&other) && has_long_number(written) => {
            Some(one_line(written.as_bytes()))
        }
        other => Some(other.to_string().into()),
    })
}

/// Integers beyond 64 bits count, too.
fn has_float(value: &Value) -> bool {
    match value {
        Value::Array(values) => values.iter().any(has_float),
        Value::Object(fields) => fields.values().any(has_float),
        other => other.is_f64(),
    }
}

fn has_long_number(json: &str) -> bool {
    let mut numbers = json.split(|character| !matches!(character, '0'..='9' | '.'));
    numbers.any(|number| number.bytes().filter(u8::is_ascii_digit).count() > f64::DIGITS as usize)
}

fn decode(encoded: &str, field: &str) -> Result<Bytes, String> {
    from_base64(encoded).map(Bytes::from).ok_or_else(|| format!("{field} is not base64"))
}

/// Decodes base64, with or without padding.
pub fn from_base64(text: &str) -> Option<Vec<u8>> {
    const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::RequireNone)
        .with_decode_allow_trailing_bits(true);
    static ENGINE: LazyLock<Simd> = LazyLock::new(|| Simd::standard(LENIENT));
    let digits = text.strip_suffix("==").or_else(|| text.strip_suffix('=')).unwrap_or(text);
    ENGINE.decode(digits).ok()
}

/// The bytes of JSON text, each with whether it is part of a string.
pub fn scan(json: &[u8]) -> impl Iterator<Item = (u8, bool)> {
    let (mut in_string, mut escaped) = (false, false);
    json.iter().map(move |byte| {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            _ => {}
        }
        (*byte, in_string)
    })
}

/// About how many values JSON text has.
fn count_values(json: &str) -> usize {
    if !json.starts_with(['[', '{']) {
        return 1;
    }
    scan(json.as_bytes()).filter(|(byte, in_string)| !in_string && b",[{".contains(byte)).count()
}

/// Removes the white space between the tokens, so that a value takes one line.
pub fn compact(json: &[u8]) -> Vec<u8> {
    let kept = scan(json).filter(|(byte, in_string)| *in_string || !byte.is_ascii_whitespace());
    kept.map(|(byte, _)| byte).collect()
}
