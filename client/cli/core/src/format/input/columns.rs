//! The columns of a CSV file: their names, and the JSON object that a row becomes.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;

use super::{InputRecord, Remark};

/// Most column names that a remark shows.
const NAMES_SHOWN_MAX: usize = 8;

pub(super) struct Columns {
    /// As the header has them.
    written: Vec<String>,
    /// Distinct and not empty.
    names: Vec<String>,
    /// Columns up to the last named one. Programs pad rows with further ones, which count only where
    /// they have content.
    required: usize,
    /// The column of the key.
    key: Option<usize>,
}

impl Columns {
    pub(super) fn new(header: &[&str], key_field: Option<&str>) -> Result<Self, String> {
        let written: Vec<String> = header.iter().map(|name| name.trim().to_owned()).collect();
        let required = written.iter().rposition(|name| !name.is_empty()).map_or(0, |at| at + 1);
        let names = distinct(&written);
        let column = |field: &str| {
            let exact = names.iter().position(|name| name == field);
            exact.or_else(|| names.iter().position(|name| name.eq_ignore_ascii_case(field)))
        };
        let key = match key_field {
            None => None,
            Some(field) => Some(column(field).ok_or_else(|| {
                format!("no column `{field}`; the columns are {}", names[..required].join(", "))
            })?),
        };
        Ok(Self { written, names, required, key })
    }

    /// Shows what was taken as the header, because a row of words may also be data.
    pub(super) fn summary(&self) -> Remark {
        let shown = self.required.min(NAMES_SHOWN_MAX);
        Remark::Header { names: self.names[..shown].to_vec(), omitted: self.required - shown }
    }

    /// The names that the header does not have.
    pub(super) fn generated(&self) -> Option<Remark> {
        let pairs = self.names.iter().zip(&self.written).take(self.required);
        let generated: Vec<_> =
            pairs.filter(|(name, written)| name != written).map(|(name, _)| name.clone()).collect();
        (!generated.is_empty()).then_some(Remark::GeneratedNames(generated))
    }

    /// Whether a row is the header again, as in concatenated files. With one column it may be data.
    pub(super) fn is_repeated_by(&self, fields: &[&str]) -> bool {
        let names = fields.iter().map(|field| field.trim_start_matches('\u{feff}').trim());
        self.required > 1 && names.eq(&self.written)
    }

    pub(super) fn record(&self, fields: &[&str]) -> Result<InputRecord, String> {
        if !(self.required..=self.names.len()).contains(&fields.len()) {
            let (count, named) = (fields.len(), self.required);
            return Err(format!("the row has {count} fields, and the header names {named}"));
        }
        let mut value = String::from("{");
        for (at, (name, field)) in self.names.iter().zip(fields).enumerate() {
            if at < self.required || !field.trim().is_empty() {
                let comma = if value.len() > 1 { "," } else { "" };
                value.extend([comma, &quoted(name), ":", &quoted(field)]);
            }
        }
        value.push('}');
        // An empty cell is a missing key. As the key "", compaction would keep only one such row.
        let key = self.key.and_then(|at| fields.get(at)).filter(|cell| !cell.trim().is_empty());
        let key = key.map(|cell| Bytes::copy_from_slice(cell.as_bytes()));
        Ok(InputRecord { key, value: Some(value.into()), ..InputRecord::default() })
    }
}

/// Calls an unnamed column `column_N` after its position, and the second `a` `a_2`. No generated name
/// takes one that the header has.
fn distinct(written: &[String]) -> Vec<String> {
    let mut taken: HashSet<String> = written.iter().cloned().collect();
    // The last suffix of each name, so that many repetitions take linear time.
    let mut suffixes: HashMap<&str, usize> = HashMap::new();
    let mut names = Vec::with_capacity(written.len());
    for (name, position) in written.iter().zip(1..) {
        let is_first = !name.is_empty() && !suffixes.contains_key(name.as_str());
        let suffix = suffixes.entry(name).or_insert(1);
        let base = if name.is_empty() { format!("column_{position}") } else { name.clone() };
        let mut candidate = base.clone();
        while !is_first && !taken.insert(candidate.clone()) {
            *suffix += 1;
            candidate = format!("{base}_{suffix}");
        }
        names.push(candidate);
    }
    names
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
