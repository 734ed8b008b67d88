//! Classifies differences between responses as intended or unexpected.

use std::{collections::BTreeMap, fmt, fs, path::Path};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::{
    answers::{self, File},
    compare::diff,
    conversation::{Case, Responses},
    data,
};

/// A field in which Tidemark's response differs from Kafka's.
#[derive(Clone, Debug, PartialEq)]
pub struct Difference {
    /// The API under test, which is also the name of the case's file.
    pub api: String,
    pub case: String,
    /// The versions of that API in which the difference occurs.
    pub versions: Vec<i16>,
    /// The path of the field, such as `Metadata.topics[name=$a].errorCode`.
    pub at: String,
    pub kafka: Value,
    pub tidemark: Value,
}

/// Formats the difference as an entry for `differences.yaml`.
impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { api, case, versions, at, kafka, tidemark } = self;
        let versions: Vec<_> = versions.iter().map(ToString::to_string).collect();
        let (case, at) = (Value::from(format!("{api}: {case}")), Value::from(general(at)));
        write!(f, "- {{at: {at}, kafka: {kafka}, tidemark: {tidemark}, case: {case}}}")?;
        write!(f, " # {} in {}", self.at, versions.join(","))
    }
}

/// Removes the names of list elements from a path.
fn general(at: &str) -> String {
    let parts = at.split('[').enumerate();
    parts
        .map(
            |(index, part)| {
                if index == 0 { part } else { part.split_once(']').map_or("", |(_, rest)| rest) }
            },
        )
        .collect()
}

/// An entry of `differences.yaml`. A field that the entry omits matches any value.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pattern {
    /// A path such as `Metadata.topics.errorCode`, optionally with the names of list elements. A
    /// trailing `*` matches any suffix.
    pub at: String,
    /// The name of a case, such as `Metadata: a topic that is missing`, or a prefix of it.
    #[serde(default)]
    pub case: String,
    #[serde(default, deserialize_with = "given")]
    pub kafka: Option<Value>,
    #[serde(default, deserialize_with = "given")]
    pub tidemark: Option<Value>,
}

/// Distinguishes an explicit null from an absent field.
fn given<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(from).map(Some)
}

impl Pattern {
    fn allows(&self, difference: &Difference) -> bool {
        let Difference { api, case, at, kafka, tidemark, .. } = difference;
        let at = if self.at.contains('[') { at.clone() } else { general(at) };
        let is_there = match self.at.strip_suffix('*') {
            Some(start) => at.starts_with(start),
            None => at == self.at,
        };
        is_there
            && format!("{api}: {case}").starts_with(&self.case)
            && self.kafka.as_ref().is_none_or(|value| value == kafka)
            && self.tidemark.as_ref().is_none_or(|value| value == tidemark)
    }
}

/// Loads the intended differences, grouped by their subject in `docs/kafka.md` or `differences.md`.
pub fn intended() -> Result<BTreeMap<String, Vec<Pattern>>> {
    let path = data("differences.yaml");
    let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    let intended: BTreeMap<String, Vec<Pattern>> =
        serde_yaml_ng::from_str(&text).with_context(|| path.display().to_string())?;
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/kafka.md");
    let page = fs::read_to_string(page)? + &fs::read_to_string(data("differences.md"))?;
    for subject in intended.keys() {
        let has_row = page.lines().any(|line| line.starts_with(&format!("| {subject} |")));
        ensure!(has_row, "neither docs/kafka.md nor differences.md has a row for {subject:?}");
    }
    Ok(intended)
}

/// Compares Tidemark's responses with Kafka's recorded ones.
pub fn find(results: &[(Case, BTreeMap<i16, Responses>)]) -> Result<Vec<Difference>> {
    let mut files: BTreeMap<&str, File> = BTreeMap::new();
    let mut differences: Vec<Difference> = Vec::new();
    for (case, results) in results {
        let file = match files.entry(&case.api) {
            std::collections::btree_map::Entry::Occupied(file) => file.into_mut(),
            std::collections::btree_map::Entry::Vacant(place) => {
                place.insert(answers::load(&case.api)?)
            }
        };
        let recorded = file.get(&case.name).with_context(|| {
            let Case { api, name, .. } = case;
            format!("no responses are recorded for {name:?}: `cargo run -p tidemark-tests --bin judge -- renew {api}`")
        })?;
        for (version, answers) in results {
            // Versions that Kafka does not serve have nothing to compare with.
            let Some(recorded) =
                recorded.iter().find(|recorded| recorded.versions.contains(*version))
            else {
                continue;
            };
            let mut found = Vec::new();
            diff("", &recorded.answers, &Value::from(answers.clone()), &mut found);
            for (at, kafka, tidemark) in found {
                let (api, name) = (case.api.clone(), case.name.clone());
                let mut new =
                    Difference { api, case: name, versions: Vec::new(), at, kafka, tidemark };
                let known = differences.iter_mut().find(|known| {
                    new.versions.clone_from(&known.versions);
                    **known == new
                });
                match known {
                    Some(known) => known.versions.push(*version),
                    None => differences.push(Difference { versions: vec![*version], ..new }),
                }
            }
        }
    }
    Ok(differences)
}

/// The mismatches between the observed differences and `differences.yaml`.
#[derive(Debug, Default)]
pub struct Verdict {
    /// Observed differences that the file does not list.
    pub unexpected: Vec<Difference>,
    /// Entries of the file that were not observed, with their subjects.
    pub gone: Vec<String>,
}

/// Compares the observed differences with the intended ones. If `is_whole` is true, all cases ran,
/// so an intended difference that was not observed is reported too.
pub fn evaluate(differences: Vec<Difference>, is_whole: bool) -> Result<Verdict> {
    let intended = intended()?;
    let mut verdict = Verdict::default();
    let is_gone =
        |pattern: &&Pattern| is_whole && !differences.iter().any(|one| pattern.allows(one));
    for (subject, patterns) in &intended {
        let gone = patterns.iter().filter(is_gone);
        verdict
            .gone
            .extend(gone.map(|pattern| format!("{subject}: {} {}", pattern.at, pattern.case)));
    }
    let patterns: Vec<_> = intended.values().flatten().collect();
    verdict.unexpected = differences
        .into_iter()
        .filter(|one| !patterns.iter().any(|pattern| pattern.allows(one)))
        .collect();
    Ok(verdict)
}
