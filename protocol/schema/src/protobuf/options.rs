//! Options as `name = value`, with messages in Protobuf's text format.

use prost_reflect::{DynamicMessage, Kind, Value};

use crate::{json::put, limits::SCHEMA_BYTES_MAX};

/// For a file in `package`, sorted by name. It stops early once the text is too large to store.
pub(super) fn assignments(options: &DynamicMessage, package: &str) -> Vec<String> {
    let extension = |name: &str| {
        // Clients look for options under their usual names, so the dot is added only where an
        // inner scope may hide the first part.
        let is_plain = name.split_once('.').is_some_and(|(first, _)| {
            first.starts_with(char::is_lowercase)
                && !package.split('.').skip(1).any(|it| it == first)
        });
        format!("({}{name})", if is_plain { "" } else { "." })
    };
    let (mut assignments, mut bytes) = (Vec::new(), 0);
    for_each_member(options, &extension, &mut |name, kind, value| {
        if bytes <= SCHEMA_BYTES_MAX {
            let mut text = format!("{name} = ");
            print_value(&mut text, kind, value);
            bytes += text.len();
            assignments.push(text);
        }
    });
    // The values of a repeated option keep their order.
    assignments.sort_by(|left, right| left.split(' ').next().cmp(&right.split(' ').next()));
    assignments
}

/// Visits each element of a list or a map on its own.
fn for_each_member(
    message: &DynamicMessage,
    extension: &dyn Fn(&str) -> String,
    visit: &mut dyn FnMut(&str, &Kind, &Value),
) {
    let fields = message.fields().map(|(field, value)| {
        let name = match field.kind() {
            Kind::Message(group) if field.is_group() => group.name().to_owned(),
            _ => field.name().to_owned(),
        };
        (name, field.kind(), value)
    });
    let extensions = message
        .extensions()
        .map(|(field, value)| (extension(field.full_name()), field.kind(), value));
    for (name, kind, value) in fields.chain(extensions) {
        match (value, &kind) {
            (Value::List(items), _) => items.iter().for_each(|item| visit(&name, &kind, item)),
            (Value::Map(entries), Kind::Message(entry_type)) => {
                let mut entries: Vec<_> = entries.iter().collect();
                entries.sort_by_key(|(key, _)| *key);
                for (key, value) in entries {
                    let mut entry = DynamicMessage::new(entry_type.clone());
                    let key = entry.try_set_field_by_number(1, key.clone().into());
                    if key.and(entry.try_set_field_by_number(2, value.clone())).is_ok() {
                        visit(&name, &kind, &Value::Message(entry));
                    }
                }
            }
            _ => visit(&name, &kind, value),
        }
    }
}

fn print_value(text: &mut String, kind: &Kind, value: &Value) {
    match value {
        Value::Bool(value) => put!(*text, "{value}"),
        Value::I32(value) => put!(*text, "{value}"),
        Value::I64(value) => put!(*text, "{value}"),
        Value::U32(value) => put!(*text, "{value}"),
        Value::U64(value) => put!(*text, "{value}"),
        Value::F32(value) => text.push_str(&format!("{value:?}").to_lowercase()),
        Value::F64(value) => text.push_str(&format!("{value:?}").to_lowercase()),
        Value::String(value) => text.push_str(&quote(value.as_bytes())),
        Value::Bytes(value) => text.push_str(&quote(value)),
        Value::EnumNumber(number) => match kind.as_enum().and_then(|it| it.get_value(*number)) {
            Some(value) => text.push_str(value.name()),
            None => put!(*text, "{number}"),
        },
        Value::Message(message) => {
            text.push('{');
            for_each_member(message, &|name| format!("[{name}]"), &mut |name, kind, value| {
                if text.len() <= SCHEMA_BYTES_MAX {
                    let comma = if text.ends_with('{') { "" } else { "," };
                    put!(*text, "{comma} {name}: ");
                    print_value(text, kind, value);
                }
            });
            text.push_str(" }");
        }
        Value::List(_) | Value::Map(_) => {}
    }
}

pub(super) fn quote(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\\' => put!(text, "\\{character}"),
                '\n' => text.push_str("\\n"),
                '\0'..' ' | '\x7f' => put!(text, "\\{:03o}", u32::from(character)),
                _ => text.push(character),
            }
        }
        for byte in chunk.invalid() {
            put!(text, "\\{byte:03o}");
        }
    }
    text + "\""
}
