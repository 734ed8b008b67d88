//! The produce routes of Confluent's REST Proxy, version 2, which log shippers and scripts depend on.

use axum::{
    body::Body,
    http::{HeaderValue, Response, StatusCode, header, request::Parts},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{json, value::RawValue};
use tidemark_client::ProduceError;
use tidemark_formats::{
    json::{InputRecord, compact, explain, from_base64},
    schemas::Part,
};
use tidemark_protocol::{
    ErrorCode,
    batch::RecordHeader,
    limits::RECORD_HEADERS_MAX,
    messages::{Operation, ResourceKind, SchemaDefinition, SchemaType},
};

use super::{
    json_response, json_text, read_body,
    write::{Bounded, write_of},
};
use crate::{
    ApiError, Call, REQUEST_BYTES_MAX, Target,
    produce::{self, HEADERS_MAX, Write},
};

/// Fluent Bit sends a chunk of 2 MB as one request, and discards it if it is refused.
const RECORDS_MAX: usize = 100_000;
/// The memory of a record besides its bytes, which is reserved for those beyond the usual limit.
const RECORD_BYTES: usize = 384;

/// How keys and values are written.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Format {
    Json,
    Binary,
    Schema(SchemaType),
}

pub(crate) const FORMATS: [(&str, Format); 6] = [
    ("application/vnd.kafka.json.v2+json", Format::Json),
    ("application/vnd.kafka.binary.v2+json", Format::Binary),
    ("application/vnd.kafka.v2+json", Format::Binary),
    ("application/vnd.kafka.avro.v2+json", Format::Schema(SchemaType::Avro)),
    ("application/vnd.kafka.protobuf.v2+json", Format::Schema(SchemaType::Protobuf)),
    ("application/vnd.kafka.jsonschema.v2+json", Format::Schema(SchemaType::Json)),
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `records`")]
struct Envelope<'a> {
    #[serde(borrow)]
    records: Bounded<'a, RECORDS_MAX>,
    key_schema: Option<String>,
    key_schema_id: Option<u32>,
    value_schema: Option<String>,
    value_schema_id: Option<u32>,
}

/// Headers and timestamps are the Strimzi bridge's additions to this route.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `key` and `value`")]
struct Record<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    partition: Option<u32>,
    #[serde(borrow)]
    headers: Option<Bounded<'a, RECORD_HEADERS_MAX>>,
    timestamp: Option<i64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a header with `key` and `value`")]
struct Header<'a> {
    key: String,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
}

/// A request's body.
pub(crate) struct Parsed {
    records: Vec<InputRecord>,
    key_schema: Option<Schema>,
    value_schema: Option<Schema>,
}

enum Schema {
    Id(u32),
    /// It is registered for the topic.
    Given(SchemaDefinition),
}

impl Schema {
    fn id(&self) -> Option<u32> {
        if let Self::Id(id) = self { Some(*id) } else { None }
    }

    fn given(&self) -> Option<&SchemaDefinition> {
        if let Self::Given(definition) = self { Some(definition) } else { None }
    }
}

#[derive(Serialize)]
struct Written {
    key_schema_id: Option<u32>,
    value_schema_id: Option<u32>,
    offsets: Vec<Placed>,
}

/// Clients expect the fields for errors, which are always null.
#[derive(Serialize)]
struct Placed {
    partition: Option<u32>,
    offset: Option<u64>,
    error_code: (),
    error: (),
}

/// Unlike Confluent's, the status is 200 only if all records were written: clients check nothing else.
pub(super) async fn produce(
    call: &Call,
    topic: &str,
    partition: Option<&str>,
    target: Target,
    parts: &Parts,
    body: Body,
) -> Response<Body> {
    let mut response = match Box::pin(write(call, topic, partition, target, parts, body)).await {
        Ok(written) => json_response(StatusCode::OK, &written),
        Err(error) => {
            let failure = error.failure();
            // Invalid records of the other formats have got 400 since release f786c966.
            let has_schema = matches!(format_of(parts), Ok(Format::Schema(_)));
            let status = match failure.code {
                ErrorCode::InvalidBatch | ErrorCode::InvalidSchema if has_schema => {
                    StatusCode::UNPROCESSABLE_ENTITY
                }
                ErrorCode::IncompatibleSchema => StatusCode::CONFLICT,
                _ => error.statuses().0,
            };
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
    topic: &str,
    partition: Option<&str>,
    mut target: Target,
    parts: &Parts,
    body: Body,
) -> Result<Written, ApiError> {
    let format = format_of(parts)?;
    let mut write = write_of(topic.to_owned(), &mut target, parts)?;
    // The Strimzi bridge would respond before the records are written.
    target.flag("async")?;
    target.finish()?;
    call.caller.require(Operation::Write, ResourceKind::Topic, topic)?;
    let body = read_body(body, REQUEST_BYTES_MAX).await?;
    let _memory = call.caller.take_upload();
    let Parsed { mut records, key_schema, value_schema } = parse(&body, format)?;
    drop(body);
    let beyond = records.len().checked_sub(produce::RECORDS_MAX);
    let _more = beyond.map(|count| call.reserve(count * RECORD_BYTES)).transpose()?;
    partition.map_or(Ok(()), |partition| assign(&mut records, partition))?;
    if matches!(format, Format::Schema(_))
        && !(write.schema.is_empty() && write.key_schema.is_empty())
    {
        return Err(ApiError::invalid("name the schemas in the body, not in the query"));
    }

    write.records = records;
    if let Format::Schema(schema_type) = format {
        write.standard = Some(schema_type);
        write.key_schema = choice(key_schema.as_ref().and_then(Schema::id));
        write.schema = choice(value_schema.as_ref().and_then(Schema::id));
    }
    let given_key = key_schema.as_ref().and_then(Schema::given);
    let given_value = value_schema.as_ref().and_then(Schema::given);
    // A mistaken request must not leave a subject or a version behind.
    if given_key.is_some() || given_value.is_some() {
        check_destination(call, &write).await?;
        Box::pin(call.check_encoding(&write, given_key, given_value)).await?;
    }
    let key_schema_id = schema_id(call, topic, Part::Key, key_schema).await?;
    let value_schema_id = schema_id(call, topic, Part::Value, value_schema).await?;
    if write.standard.is_some() {
        write.key_schema = choice(key_schema_id);
        write.schema = choice(value_schema_id);
    }
    let results = call.produce(write).await?.results.into_iter();
    let offsets = results.map(|result| Placed {
        partition: result.partition,
        offset: result.offset,
        error_code: (),
        error: (),
    });
    Ok(Written { key_schema_id, value_schema_id, offsets: offsets.collect() })
}

fn format_of(parts: &Parts) -> Result<Format, ApiError> {
    let content_type = parts.headers.get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok());
    let content_type = content_type.and_then(|it| it.split(';').next()).unwrap_or_default().trim();
    let found = FORMATS.iter().find(|(name, _)| name.eq_ignore_ascii_case(content_type));
    found.map(|(_, format)| *format).ok_or_else(|| {
        ApiError::invalid(
            "the content type must be application/vnd.kafka.FORMAT.v2+json, where FORMAT is json, \
             binary, avro, protobuf or jsonschema",
        )
    })
}

/// Sends all records to the partition of the path.
fn assign(records: &mut [InputRecord], partition: &str) -> Result<(), ApiError> {
    let partition =
        partition.parse().map_err(|_| ApiError::invalid("the partition must be a number"))?;
    for (index, record) in records.iter_mut().enumerate() {
        if record.partition.replace(partition).is_some_and(|own| own != partition) {
            return Err(unprocessable(format!(
                "record {index} names another partition than the path"
            )));
        }
    }
    Ok(())
}

/// Fails unless there are records, and their topic and partitions exist.
async fn check_destination(call: &Call, write: &Write) -> Result<(), ApiError> {
    let mut metadata = call.admin().await?.newest_metadata(Some(vec![write.topic.clone()])).await?;
    let topic = metadata.topics.pop().ok_or_else(|| ApiError::unknown_topic(&write.topic))?;
    if write.records.is_empty() {
        return Err(produce::no_records());
    }
    let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    let mut named = write.records.iter().filter_map(|record| record.partition);
    named.find(|partition| *partition >= partitions).map_or(Ok(()), |partition| {
        Err(ProduceError::UnknownPartition { topic: topic.name.into(), partition, partitions }
            .into())
    })
}

/// How a [`Write`] names the schema with this id, or none.
fn choice(id: Option<u32>) -> String {
    id.map_or_default(|id| id.to_string())
}

async fn schema_id(
    call: &Call,
    topic: &str,
    part: Part,
    schema: Option<Schema>,
) -> Result<Option<u32>, ApiError> {
    Ok(match schema {
        None => None,
        Some(Schema::Id(id)) => Some(id),
        Some(Schema::Given(definition)) => {
            let admin = call.admin().await?;
            Some(admin.register_schema(&part.subject(topic), definition).await?.id)
        }
    })
}

fn unprocessable(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidBatch, message)
}

pub(crate) fn parse(body: &[u8], format: Format) -> Result<Parsed, ApiError> {
    let too_many = || {
        let message =
            format!("a request can have {RECORDS_MAX} records and {HEADERS_MAX} headers; split it");
        ApiError::new(ErrorCode::TooLarge, message)
    };
    let envelope: Envelope<'_> = serde_json::from_str(json_text(body)?).map_err(|error| {
        let code =
            if error.is_data() { ErrorCode::InvalidBatch } else { ErrorCode::InvalidRequest };
        ApiError::new(code, format!("the body is not the expected JSON: {error}"))
    })?;
    let Bounded(objects) = envelope.records;
    if objects.len() > RECORDS_MAX {
        return Err(too_many());
    }
    let mut records = Vec::new();
    let mut headers = 0;
    for (index, object) in objects.into_iter().enumerate() {
        let record = parse_record(object, format);
        let record = record.map_err(|why| unprocessable(format!("record {index}: {why}")))?;
        headers += record.headers.len();
        if headers > HEADERS_MAX {
            return Err(too_many());
        }
        records.push(record);
    }
    let [has_keys, has_values] = [
        records.iter().any(|record| record.key.is_some()),
        records.iter().any(|record| record.value.is_some()),
    ];
    let key = envelope.key_schema;
    let key_id = envelope.key_schema_id;
    let value = envelope.value_schema;
    let value_id = envelope.value_schema_id;
    Ok(Parsed {
        key_schema: parse_schema(format, Part::Key, key, key_id, has_keys)?,
        value_schema: parse_schema(format, Part::Value, value, value_id, has_values)?,
        records,
    })
}

fn parse_schema(
    format: Format,
    part: Part,
    text: Option<String>,
    id: Option<u32>,
    is_needed: bool,
) -> Result<Option<Schema>, ApiError> {
    let part = part.name();
    match (format, text, id) {
        (Format::Schema(_), None, Some(id)) => Ok(Some(Schema::Id(id))),
        (Format::Schema(schema_type), Some(text), None) => {
            Ok(Some(Schema::Given(SchemaDefinition::new(schema_type, text))))
        }
        (Format::Schema(_), text, _) if is_needed || text.is_some() => {
            Err(unprocessable(format!("give either `{part}_schema` or `{part}_schema_id`")))
        }
        (_, None, None) => Ok(None),
        _ => Err(unprocessable(format!(
            "a {part} schema needs the content type of avro, protobuf or jsonschema"
        ))),
    }
}

fn parse_record(json: &RawValue, format: Format) -> Result<InputRecord, String> {
    let Record { key, value, partition, headers, timestamp } =
        serde_json::from_str(json.get()).map_err(|error| explain(&error))?;
    let headers = headers.map_or_default(|Bounded(headers)| headers);
    if headers.len() > RECORD_HEADERS_MAX {
        return Err(format!("a record can have at most {RECORD_HEADERS_MAX} headers"));
    }
    if timestamp.is_some_and(|ms| ms < 0) {
        return Err("`timestamp` must be milliseconds since 1970".to_owned());
    }
    let header = |json: &RawValue| {
        let Header { key, value } =
            serde_json::from_str(json.get()).map_err(|error| explain(&error))?;
        Ok(RecordHeader { key, value: bytes(value, Format::Binary, "the value of a header")? })
    };
    Ok(InputRecord {
        key: bytes(key, format, "the key")?,
        value: bytes(value, format, "the value")?,
        headers: headers.into_iter().map(header).collect::<Result<_, String>>()?,
        timestamp_ms: timestamp,
        partition,
    })
}

fn bytes(json: Option<&RawValue>, format: Format, what: &str) -> Result<Option<Bytes>, String> {
    let Some(json) = json else { return Ok(None) };
    if format != Format::Binary {
        return Ok(Some(compact(json.get().as_bytes()).into()));
    }
    let decoded = serde_json::from_str::<String>(json.get()).ok().and_then(|it| from_base64(&it));
    Ok(Some(decoded.ok_or_else(|| format!("{what} must be base64"))?.into()))
}
