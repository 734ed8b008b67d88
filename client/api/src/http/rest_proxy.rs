//! The produce route of Confluent's REST Proxy, version 2, which log shippers and scripts depend on.

use axum::{
    body::Body,
    http::{HeaderValue, Response, StatusCode, header, request::Parts},
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{json, value::RawValue};
use tidemark_formats::json::{InputRecord, compact, from_base64};
use tidemark_protocol::ErrorCode;

use super::{
    json_response, json_text, read_body,
    write::{Bounded, write_of},
};
use crate::{
    ApiError, Call, REQUEST_BYTES_MAX, Target,
    messages::ProduceResponse,
    produce::{RECORDS_MAX, too_many},
};

const JSON: &str = "application/vnd.kafka.json.v2+json";
const BINARY: &str = "application/vnd.kafka.binary.v2+json";

#[derive(Deserialize)]
struct Envelope<'a> {
    #[serde(borrow)]
    records: Bounded<'a>,
}

#[derive(Deserialize)]
struct Record<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    partition: Option<u32>,
}

/// Unlike Confluent's, the status is 200 only if all records were written: clients check nothing else.
pub(super) async fn produce(
    call: &Call,
    topic: String,
    parts: &Parts,
    body: Body,
) -> Response<Body> {
    let mut response = match write(call, topic, parts, body).await {
        Ok(ProduceResponse { results }) => {
            let offsets = results.iter().map(|it| {
                json!({ "partition": it.partition, "offset": it.offset, "error_code": null, "error": null })
            });
            let offsets: Vec<_> = offsets.collect();
            json_response(
                StatusCode::OK,
                &json!({ "key_schema_id": null, "value_schema_id": null, "offsets": offsets }),
            )
        }
        Err(error) => {
            let (status, failure) = (error.statuses().0, error.failure());
            let error_code = u32::from(status.as_u16()) * 100 + 1;
            json_response(status, &json!({ "error_code": error_code, "message": failure.message }))
        }
    };
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/vnd.kafka.v2+json"));
    response
}

async fn write(
    call: &Call,
    topic: String,
    parts: &Parts,
    body: Body,
) -> Result<ProduceResponse, ApiError> {
    let content_type = parts.headers.get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok());
    let is_binary = match content_type.and_then(|it| it.split(';').next()).map(str::trim) {
        Some(JSON) => false,
        Some(BINARY | "application/vnd.kafka.v2+json") => true,
        _ => {
            let message =
                format!("the content type must be {JSON} or {BINARY}; for schemas, use /v1/topics");
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
    };
    let mut write = write_of(topic, &mut Target::parse(&parts.uri)?, parts)?;
    let body = read_body(body, REQUEST_BYTES_MAX).await?;
    let _memory = call.caller.take_upload();
    write.records = parse_records(&body, is_binary)?;
    call.produce(write).await
}

pub(crate) fn parse_records(body: &[u8], is_binary: bool) -> Result<Vec<InputRecord>, ApiError> {
    let malformed =
        |error| ApiError::invalid(format!("the body is not an object with `records`: {error}"));
    let Envelope { records: Bounded(records) } =
        serde_json::from_str(json_text(body)?).map_err(malformed)?;
    if records.len() > RECORDS_MAX {
        return Err(too_many());
    }
    let bytes = |json: Option<&RawValue>| -> Result<Option<Bytes>, ApiError> {
        let Some(json) = json else { return Ok(None) };
        if !is_binary {
            return Ok(Some(compact(json.get().as_bytes()).into()));
        }
        let decoded =
            serde_json::from_str::<String>(json.get()).ok().and_then(|it| from_base64(&it));
        Ok(Some(decoded.ok_or_else(|| ApiError::invalid("keys and values must be base64"))?.into()))
    };
    let record = |json: &RawValue| {
        let Record { key, value, partition } =
            serde_json::from_str(json.get()).map_err(malformed)?;
        Ok(InputRecord {
            key: bytes(key)?,
            value: bytes(value)?,
            partition,
            ..InputRecord::default()
        })
    };
    records.into_iter().map(record).collect()
}
