//! Reads JSON objects as records: in the form that `consume -o json` writes, or as values with a key field.

use std::{collections::BTreeMap, str::Utf8Error};

use serde_json::value::RawValue;
use tidemark_formats::json::{self, Literal, explain, one_line, string_or_json};

use super::{InputRecord, kcat};

/// Parses one record.
pub(super) fn parse(object: &[u8], literal: Literal) -> Result<InputRecord, String> {
    let text = match std::str::from_utf8(object) {
        Ok(text) => text,
        Err(error) => return kcat::parse(object).ok_or_else(|| not_utf8(error)),
    };
    json::parse(text, literal).map_err(|mut problem| {
        if problem.starts_with("not a JSON record: unknown field") {
            problem += "; use --key-field instead of --json to send whole objects as values";
        }
        problem
    })
}

/// Makes an object the value of a record, and one of its fields the key. `field` may lead to an
/// inner one, as `user.id` does.
pub(super) fn keyed_value(object: &[u8], field: &str) -> Result<InputRecord, String> {
    let text = std::str::from_utf8(object).map_err(not_utf8)?;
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

fn not_utf8(error: Utf8Error) -> String {
    format!(
        "column {} is not valid UTF-8; save text as UTF-8, and send binary data as `value_base64`",
        error.valid_up_to() + 1
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(object: &[u8]) -> Result<InputRecord, String> {
        super::parse(object, Literal::default())
    }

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
        assert!(latin.contains("column 14 is not valid UTF-8"), "{latin}");
    }
}
