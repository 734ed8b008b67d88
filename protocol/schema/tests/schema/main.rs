//! Schemas and records of the three formats.

use tidemark_schema::{Format, Schema};

#[test]
fn a_record_of_each_format_round_trips() {
    for (format, text) in [
        (Format::Avro, r#"{"type":"record","name":"R","fields":[{"name":"a","type":"long"}]}"#),
        (Format::Protobuf, r#"syntax = "proto3"; message R { int64 a = 1; }"#),
        (Format::Json, r#"{"properties":{"a":{"type":"integer"}}}"#),
    ] {
        let schema = Schema::parse(format, text, &[]).unwrap();
        assert_eq!(
            schema.decode(&schema.encode(r#"{"a":1}"#, None).unwrap()).unwrap(),
            r#"{"a":1}"#
        );
        assert!(schema.encode(r#"{"a":true}"#, None).is_err());
    }
}
