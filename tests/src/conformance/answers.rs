//! Kafka's recorded responses, as human-readable golden files, one per API. Versions with
//! equivalent responses are merged into one entry with the union of their fields.

use std::{collections::BTreeMap, fmt::Write as _, fs};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    compare::{absorb, agree},
    conversation::{Case, Responses},
    data,
    schema::Versions,
};

/// Lines in the files are wrapped at this width where the JSON allows it.
const COLUMNS: usize = 120;

/// Kafka's responses to one case in a range of versions.
#[derive(Debug, Serialize, Deserialize)]
pub struct Recorded {
    pub versions: Versions,
    pub answers: Value,
}

/// The recorded responses of one API, by case name.
pub type File = BTreeMap<String, Vec<Recorded>>;

pub fn load(api: &str) -> Result<File> {
    let path = data("answers").join(format!("{api}.json"));
    let text = fs::read_to_string(&path).with_context(|| {
        format!(
            "{}: `cargo run -p tidemark-tests --bin judge -- renew {api}` records it",
            path.display()
        )
    })?;
    serde_json::from_str(&text).with_context(|| path.display().to_string())
}

/// Writes the golden file of each API in `results`. Each file is replaced, so cases that are not in
/// `results` are dropped.
pub fn keep(results: Vec<(Case, BTreeMap<i16, Responses>)>) -> Result<()> {
    let mut files: BTreeMap<String, File> = BTreeMap::new();
    for (case, results) in results {
        let mut recorded: Vec<Recorded> = Vec::new();
        for (version, answers) in results {
            let answers = Value::from(answers);
            match recorded.last_mut() {
                Some(last) if agree(&last.answers, &answers) && agree(&answers, &last.answers) => {
                    absorb(&mut last.answers, &answers);
                    last.versions.max = version;
                }
                _ => recorded
                    .push(Recorded { versions: Versions { min: version, max: version }, answers }),
            }
        }
        files.entry(case.api).or_default().insert(case.name, recorded);
    }
    for (api, file) in files {
        let mut text = String::new();
        write(&serde_json::to_value(file)?, 0, &mut text);
        fs::write(data("answers").join(format!("{api}.json")), text + "\n")?;
    }
    Ok(())
}

/// Formats JSON, putting as much on each line as fits.
fn write(value: &Value, indent: usize, out: &mut String) {
    let line = value.to_string();
    let used = out.len() - out.rfind('\n').map_or(0, |at| at + 1);
    let parts: Vec<(String, &Value)> = match value {
        Value::Array(items) => items.iter().map(|item| (String::new(), item)).collect(),
        Value::Object(entries) => {
            let entries = entries.iter();
            entries
                .map(|(key, value)| (format!("{}: ", Value::from(key.as_str())), value))
                .collect()
        }
        _ => Vec::new(),
    };
    if parts.is_empty() || used + line.len() < COLUMNS {
        out.push_str(&line);
        return;
    }
    let (open, close) = if value.is_array() { ('[', ']') } else { ('{', '}') };
    out.push(open);
    for (index, (key, value)) in parts.iter().enumerate() {
        let comma = if index == 0 { "" } else { "," };
        // Short fields share a line.
        let used = out.len() - out.rfind('\n').map_or(0, |at| at + 1);
        let is_short =
            value.is_number() || value.is_string() || value.is_boolean() || value.is_null();
        if index > 0 && is_short && used + key.len() + value.to_string().len() + 2 < COLUMNS {
            out.push_str(", ");
        } else {
            let _infallible = write!(out, "{comma}\n{:1$}", "", indent + 1);
        }
        out.push_str(key);
        write(value, indent + 1, out);
    }
    out.push(close);
}
