//! What the fuzz targets run.

use base64::{Engine, prelude::BASE64_STANDARD};
use tidemark_schema::{Format, Policy, Schema, wire, with_map_entries_last};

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
    let parse_again =
        |text: &str| parse(text).unwrap_or_else(|error| panic!("{error}: {schema:?}"));
    let again = parse_again(schema.text());
    assert_eq!((again.text(), again.fingerprint()), (schema.text(), schema.fingerprint()));
    // A file with undeclared options is stored as it is, and its descriptor lacks them.
    let is_printed = !data.ends_with(schema.text().as_bytes()) && str::from_utf8(data).is_ok();
    for served in [schema.serialized(), again.serialized()].into_iter().flatten() {
        let served = parse_again(&served);
        assert!(served.matches(&again, true), "{schema:?}");
        if is_printed {
            assert_eq!(
                (served.text(), served.fingerprint()),
                (schema.text(), schema.fingerprint())
            );
        }
    }
    if let Ok(Some(resolved)) = schema.resolved_text() {
        assert_eq!(resolved, schema.text());
    }
    let normalized = parse_again(&schema.normalized_text());
    assert_eq!(normalized.normalized_text(), schema.normalized_text());
    drop((normalized.reads(&schema, Policy::Strict), schema.check_defaults()));
    for data in [&b"{}"[..], &[0; 12], br#"{"id":1,"note":"a","lines":[1,{"a":2}]}"#] {
        payload(&schema, data);
    }
}

/// Reads the bytes as a `FileDescriptorProto`.
pub fn descriptor(data: &[u8]) {
    let text = BASE64_STANDARD.encode(data);
    schema(Format::Protobuf, text.as_bytes());
    if let Some(sorted) = with_map_entries_last(&text) {
        schema(Format::Protobuf, sorted.as_bytes());
    }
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
        for payload in
            [schema.encode(&json, None), schema.encode_standard(&json, None)].into_iter().flatten()
        {
            assert_eq!(schema.validate(&payload), Ok(()), "{json}");
        }
    }
}
