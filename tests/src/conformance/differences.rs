//! Classifies differences between responses as intended or unexpected.

use std::{collections::BTreeMap, fmt, fs, path::Path};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::{
    answers::{self, File},
    compare::diff,
    conversation::{Answers, Case},
    data,
};

/// A field in which Tidemark answers something else than Kafka.
#[derive(Clone, Debug, PartialEq)]
pub struct Difference {
    /// The file of the case.
    pub api: String,
    pub case: String,
    /// The versions of that API in which it was seen.
    pub versions: Vec<i16>,
    /// `Metadata.topics[name=$a].errorCode`
    pub at: String,
    pub kafka: Value,
    pub tidemark: Value,
}

/// As an entry of `differences.yaml`.
impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { api, case, versions, at, kafka, tidemark } = self;
        let versions: Vec<_> = versions.iter().map(ToString::to_string).collect();
        let (case, at) = (Value::from(format!("{api}: {case}")), Value::from(general(at)));
        write!(f, "- {{at: {at}, kafka: {kafka}, tidemark: {tidemark}, case: {case}}}")?;
        write!(f, " # {} in {}", self.at, versions.join(","))
    }
}

/// A path without the names of the elements.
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

/// Differences that an entry allows: what it does not say may be anything.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pattern {
    /// `Metadata.topics.errorCode`, or with the names of elements. A `*` at the end stands for all that begins so.
    pub at: String,
    /// `Metadata: a topic that is missing`, or its beginning.
    #[serde(default)]
    pub case: String,
    #[serde(default, deserialize_with = "given")]
    pub kafka: Option<Value>,
    #[serde(default, deserialize_with = "given")]
    pub tidemark: Option<Value>,
}

/// Tells null from nothing.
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

/// Where answers show what differs on purpose, by the subject in the table of `docs/kafka.md`.
pub fn meant() -> Result<BTreeMap<String, Vec<Pattern>>> {
    let path = data("differences.yaml");
    let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    let meant: BTreeMap<String, Vec<Pattern>> =
        serde_yaml_ng::from_str(&text).with_context(|| path.display().to_string())?;
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/kafka.md");
    let page = fs::read_to_string(page)?;
    for subject in meant.keys() {
        let has_row = page.lines().any(|line| line.starts_with(&format!("| {subject} |")));
        ensure!(has_row, "the table in docs/kafka.md has no row for {subject:?}");
    }
    Ok(meant)
}

/// Compares what Tidemark said with what is kept of Kafka.
pub fn find(said: &[(Case, BTreeMap<i16, Answers>)]) -> Result<Vec<Difference>> {
    let mut files: BTreeMap<&str, File> = BTreeMap::new();
    let mut differences: Vec<Difference> = Vec::new();
    for (case, said) in said {
        let file = match files.entry(&case.api) {
            std::collections::btree_map::Entry::Occupied(file) => file.into_mut(),
            std::collections::btree_map::Entry::Vacant(place) => {
                place.insert(answers::load(&case.api)?)
            }
        };
        let kept = file.get(&case.name).with_context(|| {
            let Case { api, name, .. } = case;
            format!("Kafka was never asked {name:?}: `cargo run -p tidemark-tests --bin judge -- renew {api}`")
        })?;
        for (version, answers) in said {
            // Versions that Kafka does not serve have nothing to compare with.
            let Some(kept) = kept.iter().find(|kept| kept.versions.contains(*version)) else {
                continue;
            };
            let mut found = Vec::new();
            diff("", &kept.answers, &Value::from(answers.clone()), &mut found);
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

/// What stands against `differences.yaml`.
#[derive(Debug, Default)]
pub struct Verdict {
    /// Differences that it does not have.
    pub unexpected: Vec<Difference>,
    /// Its entries that no longer differ, with their subject.
    pub gone: Vec<String>,
}

#[doc(hidden)]
pub use self::evaluate as judge;

/// Compares the differences with the expected ones. `is_whole`: all cases ran, so an expected
/// difference that was not found is reported too.
pub fn evaluate(differences: Vec<Difference>, is_whole: bool) -> Result<Verdict> {
    let meant = meant()?;
    let mut verdict = Verdict::default();
    let is_gone =
        |pattern: &&Pattern| is_whole && !differences.iter().any(|one| pattern.allows(one));
    for (subject, patterns) in &meant {
        let gone = patterns.iter().filter(is_gone);
        verdict
            .gone
            .extend(gone.map(|pattern| format!("{subject}: {} {}", pattern.at, pattern.case)));
    }
    let patterns: Vec<_> = meant.values().flatten().collect();
    verdict.unexpected = differences
        .into_iter()
        .filter(|one| !patterns.iter().any(|pattern| pattern.allows(one)))
        .collect();
    Ok(verdict)
}
