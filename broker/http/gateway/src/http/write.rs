//! The routes that write: a body as one value, or a list of JSON records.

use std::fmt;

use axum::{body::Body, http::request::Parts};
use bytes::Bytes;
use serde::{
    Deserialize, Deserializer,
    de::{self, SeqAccess, Visitor},
};
use serde_json::value::RawValue;
use tidemark_formats::json::{self, InputRecord, Literal};
use tidemark_protocol::batch::RecordHeader;

use super::{Outcome, json_text, ok, read_body};
use crate::{
    ApiError, Call, REQUEST_BYTES_MAX, Target,
    produce::{HEADERS_MAX, RECORDS_MAX, Write, too_many},
};

/// Headers that carry credentials, and so never become part of a record.
const SECRET_HEADERS: [&str; 3] = ["authorization", "cookie", "proxy-authorization"];
const KEPT_HEADERS_MAX: usize = 64;

/// What both routes take from the query and the headers.
pub(super) fn write_of(
    topic: String,
    target: &mut Target,
    parts: &Parts,
) -> Result<Write, ApiError> {
    let named = target.text("idempotency_header");
    let idempotency_key = header(parts, if named.is_empty() { "idempotency-key" } else { &named })?;
    let (schema, key_schema) = (target.text("schema"), target.text("key_schema"));
    let idempotency_key = idempotency_key.unwrap_or_default().into();
    Ok(Write { topic, idempotency_key, schema, key_schema, ..Write::default() })
}

fn header(parts: &Parts, name: &str) -> Result<Option<Bytes>, ApiError> {
    if SECRET_HEADERS.iter().any(|secret| secret.eq_ignore_ascii_case(name)) {
        return Err(ApiError::invalid(format!(
            "the header {name} holds credentials, and cannot be stored"
        )));
    }
    Ok(parts.headers.get(name).map(|value| Bytes::copy_from_slice(value.as_bytes())))
}

/// The body is the value, byte for byte, so that a webhook's signature still matches. Senders of webhooks
/// add parameters of their own, which are ignored.
pub(super) async fn value(
    call: &Call,
    topic: String,
    mut target: Target,
    parts: &Parts,
    body: Body,
) -> Outcome {
    let mut write = write_of(topic, &mut target, parts)?;
    let key = match (target.text("key"), target.text("key_header")) {
        (key, _) if !key.is_empty() => Some(key.into()),
        (_, name) if !name.is_empty() => header(parts, &name)?,
        _ => None,
    };
    let (kept, mut headers) = (target.text("keep_headers"), Vec::new());
    for (count, name) in kept.split(',').map(str::trim).filter(|name| !name.is_empty()).enumerate()
    {
        if count >= KEPT_HEADERS_MAX {
            return Err(ApiError::invalid(format!(
                "`keep_headers` can name {KEPT_HEADERS_MAX} headers"
            )));
        }
        let value = header(parts, name)?;
        headers.extend(value.is_some().then(|| RecordHeader { key: name.to_owned(), value }));
    }
    let partition = target.number("partition")?;
    let value = Some(read_body(body, REQUEST_BYTES_MAX).await?);
    let _memory = call.caller.take_upload();
    write.records.push(InputRecord { key, value, headers, timestamp_ms: None, partition });
    write.has_bare_keys = true;
    Ok(ok(&call.produce(write).await?.results[0]))
}

pub(super) async fn records(
    call: &Call,
    topic: String,
    mut target: Target,
    parts: &Parts,
    body: Body,
) -> Outcome {
    let mut write = write_of(topic, &mut target, parts)?;
    target.finish()?;
    let body = read_body(body, REQUEST_BYTES_MAX).await?;
    let _memory = call.caller.take_upload();
    let literal = Literal { key: !write.key_schema.is_empty(), value: !write.schema.is_empty() };
    write.records = parse_records(&body, literal)?;
    drop(body);
    Ok(ok(&call.produce(write).await?))
}

/// Parses an array of records, or records one after the other.
pub(crate) fn parse_records(body: &[u8], literal: Literal) -> Result<Vec<InputRecord>, ApiError> {
    let text = json_text(body)?;
    let objects = if text.trim_start().starts_with('[') {
        serde_json::from_str(text).map(|Bounded::<RECORDS_MAX>(objects)| objects)
    } else {
        let objects = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
        objects.take(RECORDS_MAX + 1).collect()
    };
    let objects =
        objects.map_err(|error| ApiError::invalid(format!("the body is not JSON: {error}")))?;
    let (mut records, mut headers) = (Vec::new(), 0);
    for (index, object) in objects.into_iter().enumerate() {
        let record = json::parse(object.get(), literal);
        let record = record.map_err(|why| ApiError::invalid(format!("record {index}: {why}")))?;
        headers += record.headers.len();
        if index >= RECORDS_MAX || headers > HEADERS_MAX {
            return Err(too_many());
        }
        records.push(record);
    }
    Ok(records)
}

/// The elements of a JSON array, up to one more than `MAX`.
pub(super) struct Bounded<'a, const MAX: usize>(pub(super) Vec<&'a RawValue>);

impl<'de: 'a, 'a, const MAX: usize> Deserialize<'de> for Bounded<'a, MAX> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Elements(usize);
        impl<'de> Visitor<'de> for Elements {
            type Value = Vec<&'de RawValue>;

            fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str("an array of records")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Self::Value, A::Error> {
                let mut elements = Vec::new();
                while elements.len() <= self.0 {
                    let Some(element) = array.next_element()? else { return Ok(elements) };
                    elements.push(element);
                }
                while array.next_element::<de::IgnoredAny>()?.is_some() {}
                Ok(elements)
            }
        }
        from.deserialize_seq(Elements(MAX)).map(Bounded)
    }
}
