//! Lays out JSON for reading. The registry stores Avro and JSON schemas on one line.

use serde::de::IgnoredAny;
use tidemark_formats::json::{compact, scan};

/// A nested object or array of at most this many bytes stays on one line, like most Avro fields.
const INLINE_BYTES_MAX: usize = 80;
/// Indentation can multiply the size of deeply nested JSON.
const OUTPUT_BYTES_MAX: usize = 4 << 20;

/// Indents JSON with tabs, and keeps the order of its fields and the digits of its numbers. Returns
/// any other text unchanged, and so JSON that would become too large.
pub(super) fn indented(text: &str) -> String {
    let json = serde_json::from_str::<IgnoredAny>(text).ok().map(|_| compact(text.as_bytes()));
    json.and_then(|json| indent(&json)).unwrap_or_else(|| text.to_owned())
}

fn indent(json: &[u8]) -> Option<String> {
    let mut out = Vec::new();
    let new_line = |out: &mut Vec<u8>, depth: usize| {
        out.push(b'\n');
        out.resize(out.len() + depth, b'\t');
    };
    let (mut depth, mut inline_end) = (0, 0);
    for (at, byte) in syntax(json) {
        let is_inline = at < inline_end;
        if matches!(byte, Some(b'}' | b']')) && !is_inline {
            depth -= 1;
            new_line(&mut out, depth);
        }
        out.push(json[at]);
        match byte {
            Some(b':') => out.push(b' '),
            Some(b',') if is_inline => out.push(b' '),
            Some(b',') => new_line(&mut out, depth),
            Some(b'{' | b'[') if !is_inline => {
                let bytes_max = if depth == 0 { "{}".len() } else { INLINE_BYTES_MAX };
                if let Some(length) = container_length(&json[at..], bytes_max) {
                    inline_end = at + length;
                } else {
                    depth += 1;
                    new_line(&mut out, depth);
                }
            }
            _ => {}
        }
        if out.len() > OUTPUT_BYTES_MAX {
            return None;
        }
    }
    String::from_utf8(out).ok()
}

/// The position of each byte, with the byte itself if it is outside of strings.
fn syntax(json: &[u8]) -> impl Iterator<Item = (usize, Option<u8>)> {
    scan(json).map(|(byte, in_string)| (!in_string).then_some(byte)).enumerate()
}

/// The length of the object or array with which `json` begins, unless it exceeds `bytes_max`.
fn container_length(json: &[u8], bytes_max: usize) -> Option<usize> {
    let mut depth = 0;
    syntax(json).take(bytes_max).find_map(|(at, byte)| {
        match byte {
            Some(b'{' | b'[') => depth += 1,
            Some(b'}' | b']') => depth -= 1,
            _ => {}
        }
        (depth == 0).then_some(at + 1)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn fields_keep_their_order_and_numbers_their_digits() {
        let text = r#"{"z":"a,{\"b\\", "fields":[{"name":"id","default":18446744073709551617.0},
            {"name":"note","type":["null","string"]}],"a":{}}"#;
        let lines = [
            "{",
            "\t\"z\": \"a,{\\\"b\\\\\",",
            "\t\"fields\": [",
            "\t\t{\"name\": \"id\", \"default\": 18446744073709551617.0},",
            "\t\t{\"name\": \"note\", \"type\": [\"null\", \"string\"]}",
            "\t],",
            "\t\"a\": {}",
            "}",
        ];
        assert_eq!(indented(text), lines.join("\n"));
    }

    #[test]
    fn other_text_and_json_that_would_grow_too_much_are_unchanged() {
        let deep = format!("{}{}1{}", "[".repeat(100), "1,".repeat(50_000), "]".repeat(100));
        for text in ["message A {\n  int32 a = 1;\n}\n", "]}", "", &deep] {
            assert_eq!(indented(text), text);
        }
    }

    fn value() -> impl Strategy<Value = Value> {
        let text = r#"[\[\]{}",:\\ é\n]{0,30}"#;
        let leaf = prop_oneof![any::<i64>().prop_map(Value::from), text.prop_map(Value::from)];
        leaf.prop_recursive(4, 40, 5, move |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
                prop::collection::btree_map(text, inner, 0..5).prop_map(|fields| json!(fields)),
            ]
        })
    }

    proptest! {
        #[test]
        fn the_layout_keeps_the_value_and_ignores_white_space(value in value()) {
            let text = indented(&value.to_string());
            prop_assert_eq!(&text, &indented(&format!("{value:#}")));
            prop_assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), value);
        }
    }
}
