//! The TOML file: one flat table of settings. Numbers and booleans are taken as the text they would be in a
//! flag, so `max_connections = 500` and `max_connections = "500"` are the same.

use std::path::Path;

use toml::de::{DeTable, DeValue};

use super::{Source, Written, find, unknown};

/// Adds the file's settings and problems to `written`. A file that is not TOML is one problem.
pub(super) fn read(written: &mut Written, path: &Path, content: &str) {
    let shown = path.display();
    let table = match DeTable::parse(content) {
        Ok(table) => table,
        Err(error) => {
            let line = error.span().map_or(1, |span| line_at(content, span.start));
            let hint = unquoted(content, line).unwrap_or_default();
            written.problems.push(format!("{shown}, line {line}: {}{hint}", error.message()));
            return;
        }
    };
    for (key, value) in table.get_ref() {
        let line = line_at(content, key.span().start);
        let name: &str = key.get_ref();
        let Some(setting) = find(name) else {
            written.problems.push(format!("{shown}, line {line}: {}", unknown(name)));
            continue;
        };
        match scalar(value.get_ref()) {
            Some(text) => {
                let source = Source::File { path: path.to_owned(), line };
                written.set(setting, text, source);
            }
            None => written.problems.push(format!(
                "{shown}, line {line}: `{name}` must be a string, a number or a list of strings, \
                 not {}",
                value.get_ref().type_str()
            )),
        }
    }
}

fn scalar(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .ok()
            .map(|number| number.to_string()),
        DeValue::Boolean(value) => Some(value.to_string()),
        // A list is what its items are with commas between them, as in a flag.
        DeValue::Array(items) => {
            let text = |item: &DeValue<'_>| match item {
                DeValue::String(text) => Some(text.to_string()),
                _ => None,
            };
            let items: Option<Vec<String>> =
                items.iter().map(|item| text(item.get_ref())).collect();
            Some(items?.join(","))
        }
        DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Table(_) => None,
    }
}

/// What to say if the line has a text without its quotes.
fn unquoted(content: &str, line: usize) -> Option<String> {
    let (name, value) = content.lines().nth(line - 1)?.split_once('=')?;
    let value = value.split('#').next().unwrap_or_default().trim();
    let is_bare = !value.is_empty()
        && !value.starts_with(['"', '\'', '[', '{'])
        && !value.contains(char::is_control);
    let name = name.trim();
    is_bare.then(|| format!("; strings need quotes: {name} = \"{value}\""))
}

fn line_at(content: &str, position: usize) -> usize {
    content.bytes().take(position).filter(|byte| *byte == b'\n').count() + 1
}
