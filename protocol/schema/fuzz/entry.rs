//! What the fuzz targets run.

use base64::{Engine, prelude::BASE64_STANDARD};
use tidemark_schema::{Format, Policy, Schema, wire};

/// The text of a schema with most features of its format.
pub fn sample_text(format: Format) -> &'static str {
    match format {
        Format::Avro => include_str!("corpus/avro_schema/order"),
        Format::Protobuf => include_str!("corpus/protobuf_schema/order"),
        Format::Json => include_str!("corpus/json_schema/order"),
    }
}

pub fn sample(format: Format) -> Schema {
    Schema::parse(format, sample_text(format), &[]).expect("the sample is valid")
}

/// Reads the bytes as a schema. Whatever a registry would serve for it can be looked up again.
pub fn schema(format: Format, data: &[u8]) {
    let parse = |text: &str| Schema::parse(format, text, &[]);
    let Ok(schema) = parse(&String::from_utf8_lossy(data)) else { return };
    for served in [schema.text().to_owned()].into_iter().chain(schema.serialized()) {
        let again = parse(&served).unwrap_or_else(|error| panic!("{error}: {schema:?}"));
        assert_eq!(again.text(), schema.text());
        assert_eq!(again.fingerprint(), schema.fingerprint(), "{schema:?}");
    }
    let normalized = parse(&schema.normalized_text());
    let normalized = normalized.unwrap_or_else(|error| panic!("{error}: {schema:?}"));
    assert_eq!(normalized.normalized_text(), normalized.text());
    drop((normalized.reads(&schema, Policy::Strict), schema.check_defaults()));
    for data in [&b"{}"[..], &[0; 12], br#"{"id":1,"note":"a","lines":[1,{"a":2}]}"#] {
        payload(&schema, data);
    }
}

/// Reads the bytes as a `FileDescriptorProto`.
pub fn descriptor(data: &[u8]) {
    schema(Format::Protobuf, BASE64_STANDARD.encode(data).as_bytes());
}

/// Reads the bytes as a payload, and as JSON. What is encoded is valid, and what is valid decodes.
pub fn payload(schema: &Schema, data: &[u8]) {
    let framed = wire::split(data, None).map(|(_, payload)| payload);
    let decoded = [data].into_iter().chain(framed).filter_map(|data| {
        let decoded = schema.decode(data);
        assert!(decoded.is_ok() || schema.validate(data).is_err(), "{decoded:?}");
        decoded.ok()
    });
    for json in decoded.chain([String::from_utf8_lossy(data).into_owned()]) {
        if let Ok(payload) = schema.encode(&json, None) {
            assert_eq!(schema.validate(&payload), Ok(()), "{json}");
        }
    }
}
