//! The JSON form of a record, as written by `consume -o json` and read by `produce --json`.
//!
//! Keys and values that are not UTF-8 go in `key_base64` and `value_base64`. `topic` and `offset`
//! are ignored on input, because the record is written to a new location. The output of `kcat -J`
//! and `rpk topic consume` is also accepted. Unknown fields are rejected, since a misspelt `value`
//! would otherwise silently change the record.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, de::IgnoredAny};
use serde_json::{Value, value::RawValue};
use tidemark_protocol::{PartitionIndex, TimestampMs, batch::RecordHeader};

use super::{InputRecord, binary::not_utf8, document::compact, kcat};
use crate::format::encoding;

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
pub(super) fn parse(object: &[u8]) -> Result<InputRecord, String> {
    let Ok(text) = std::str::from_utf8(object) else {
        return kcat::parse(object).ok_or_else(|| not_utf8(object));
    };
    let record: JsonRecord<'_> = serde_json::from_str(text).map_err(|error| {
        let mut problem = format!("not a JSON record: {}", explain(&error));
        if error.is_data() && problem.contains("unknown field") {
            problem += "; use --key-field instead of --json to send whole objects as values";
        }
        problem
    })?;
    let key = match (record.key, record.key_base64) {
        (_, Some(encoded)) => Some(decode(&encoded, "key_base64")?),
        (None, None) => None,
        (Some(key), None) => text_of(key, "key")?,
    };
    let value = match (record.value, record.value_base64) {
        (_, Some(encoded)) => Some(decode(&encoded, "value_base64")?),
        (None, None) => {
            return Err("the record has no `value`; write \"value\":null to delete its key, and \
                        \"value\":\"\" for an empty value"
                .to_owned());
        }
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
    // `consume -o json` writes a missing timestamp as a negative one.
    let timestamp_ms = timestamp_ms.filter(|timestamp_ms| *timestamp_ms >= 0);
    let headers = record.headers.map_or(Ok(Vec::new()), headers)?;
    Ok(InputRecord { key, value, headers, timestamp_ms, partition: record.partition })
}

/// Makes an object the value of a record, and one of its fields the key. `field` may lead to an
/// inner one, as `user.id` does.
pub(super) fn keyed_value(object: &[u8], field: &str) -> Result<InputRecord, String> {
    let text = std::str::from_utf8(object).map_err(|_| not_utf8(object))?;
    let mut raw = text;
    let mut path = field;
    let key = loop {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(raw).map_err(|error| {
            format!("not a JSON object with the field `{field}`: {}", explain(&error))
        })?;
        if let Some(found) = fields.get(path) {
            break *found;
        }
        let inner = path.split_once('.').and_then(|(first, rest)| Some((fields.get(first)?, rest)));
        let Some((outer, rest)) = inner else {
            let known: Vec<_> = fields.keys().map(String::as_str).collect();
            return Err(format!("no field `{path}`; the object has {}", known.join(", ")));
        };
        (raw, path) = (outer.get(), rest);
    };
    let key = string_or_json(key, field)?;
    Ok(InputRecord { key, value: Some(one_line(object)), ..InputRecord::default() })
}

/// The text of a string, and anything else as it is written.
fn string_or_json(json: &RawValue, field: &str) -> Result<Option<Bytes>, String> {
    if json.get().starts_with('"') || json.get() == "null" {
        text_of(json, field)
    } else {
        Ok(Some(one_line(json.get().as_bytes())))
    }
}

/// The JSON text as it is written, unless it takes several lines.
fn one_line(json: &[u8]) -> Bytes {
    let json = json.trim_ascii();
    if json.contains(&b'\n') { compact(json).into() } else { Bytes::copy_from_slice(json) }
}

/// The parser's message, with the column but without a line: the caller names the line.
fn explain(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let message = text.rsplit_once(" at line ").map_or(text.as_str(), |(message, _)| message);
    match error.column() {
        0 => message.to_owned(),
        column => format!("{message} at column {column}"),
    }
}

fn headers(json: &RawValue) -> Result<Vec<RecordHeader>, String> {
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
    encoding::from_base64(encoded).map(Bytes::from).ok_or_else(|| format!("{field} is not base64"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> InputRecord {
        parse(line.as_bytes()).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    #[test]
    fn a_record_has_key_value_headers_and_time() {
        let record = parsed(
            r#"{"key":"k","value":"v\n","headers":[{"key":"h","value":"1"},{"key":"h"}],"timestamp_ms":7,"topic":"t","partition":3,"offset":9}"#,
        );
        assert_eq!(record.key.as_deref(), Some(&b"k"[..]));
        assert_eq!(record.value.as_deref(), Some(&b"v\n"[..]));
        assert_eq!(record.headers.len(), 2);
        assert_eq!(record.headers[1].value, None);
        assert_eq!((record.timestamp_ms, record.partition), (Some(7), Some(3)));
    }

    #[test]
    fn values_that_are_not_strings_stay_as_written() {
        assert_eq!(
            parsed(r#"{"value":{"b": 1.50, "a":[]}}"#).value.as_deref(),
            Some(&br#"{"b": 1.50, "a":[]}"#[..])
        );
        assert_eq!(parsed(r#"{"value":12}"#).value.as_deref(), Some(&b"12"[..]));
    }

    #[test]
    fn long_numbers_in_keys_and_headers_keep_their_digits() {
        for (json, text) in [
            ("100000000000000000001", "100000000000000000001"),
            ("0.1234567890123456789", "0.1234567890123456789"),
            ("[100000000000000000001]", "[100000000000000000001]"),
            // Another spelling of these would send their records to other partitions than before.
            ("1.50", "1.5"),
            (r#"{"b": 1234567890123456789, "a": 1}"#, r#"{"a":1,"b":1234567890123456789}"#),
        ] {
            let record =
                parsed(&format!(r#"{{"key":{json},"value":"","headers":{{"h":{json}}}}}"#));
            assert_eq!(record.key.as_deref(), Some(text.as_bytes()), "{json}");
            assert_eq!(record.headers[0].value, record.key);
        }
    }

    #[test]
    fn null_is_a_tombstone_and_base64_is_bytes() {
        assert_eq!(parsed(r#"{"key":"k","value":null}"#).value, None);
        assert_eq!(parsed(r#"{"value_base64":"/wA="}"#).value.as_deref(), Some(&b"\xff\x00"[..]));
        let error = parse(br#"{"key":"k"}"#).unwrap_err();
        assert!(error.contains("\"value\":null to delete"), "{error}");
    }

    #[test]
    fn headers_may_be_an_object_and_times_may_be_text() {
        let record =
            parsed(r#"{"value":"v","headers":{"a":"1","n":2},"timestamp":"1970-01-01T00:00:01Z"}"#);
        assert_eq!(record.headers[1].value.as_deref(), Some(&b"2"[..]));
        assert_eq!(record.timestamp_ms, Some(1_000));
    }

    #[test]
    fn records_of_kcat_and_rpk_are_read() {
        let kcat = r#"{"topic":"t","partition":1,"offset":5,"tstype":"create","ts":7,"broker":1,"headers":["a","1","b",null],"key":"k","payload":"v"}"#;
        let rpk = r#"{"topic":"t","key":"k","value":"v","headers":[{"key":"a","value":"1"},{"key":"b","value":null}],"timestamp":7,"partition":1,"offset":5}"#;
        assert_eq!(parsed(kcat), parsed(rpk));
        let record = parsed(kcat);
        assert_eq!((record.headers.len(), record.timestamp_ms), (2, Some(7)));
        assert_eq!(parsed(r#"{"key":"k","payload":null}"#).value, None);
    }

    #[test]
    fn a_field_of_an_object_can_be_its_key() {
        let keyed = |line: &str, field| keyed_value(line.as_bytes(), field);
        let record = keyed(r#"{"id": 7, "user":{"name":"Ann"}}"#, "id").unwrap();
        assert_eq!(record.key.as_deref(), Some(&b"7"[..]));
        assert_eq!(record.value.as_deref(), Some(&br#"{"id": 7, "user":{"name":"Ann"}}"#[..]));
        let inner = keyed(r#"{"user":{"name":"Ann"}}"#, "user.name").unwrap();
        assert_eq!(inner.key.as_deref(), Some(&b"Ann"[..]));
        assert!(keyed(r#"{"a":1,"b":2}"#, "id").unwrap_err().contains("the object has a, b"));
        assert!(keyed("[1]", "id").is_err());
    }

    #[test]
    fn invalid_records_are_refused_with_one_position() {
        for wrong in [
            "",
            "[]",
            "{\"value\":",
            r#"{"value_base64":"!"}"#,
            r#"{"value":1,"timestamp":"noon"}"#,
            r#"{"value":1,"headers":7}"#,
            r#"{"value":1,"headers":["a"]}"#,
            r#"{"key":"k","valeu":"v"}"#,
        ] {
            let error = parse(wrong.as_bytes()).expect_err(wrong);
            assert!(!error.contains(" at line "), "{error}");
        }
        assert!(parse(br#"{"id":1}"#).unwrap_err().contains("--key-field"));
        assert!(parse(b"1").unwrap_err().contains("expected an object with the fields"));
        let latin = parse(b"{\"value\":\"caf\xe9\"}").unwrap_err();
        assert!(latin.contains("byte 0xe9 at column 14") && latin.contains("iconv"), "{latin}");
    }
}
