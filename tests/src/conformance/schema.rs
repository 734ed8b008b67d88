//! Kafka's message schemas, taken from its jar and reduced to what the codec needs.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::data;

/// A range of versions: `3`, `3-5`, `3+` or `none`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Versions {
    pub min: i16,
    /// Less than `min` if the range is empty.
    pub max: i16,
}

impl Versions {
    pub const NONE: Self = Self { min: 0, max: -1 };

    pub fn contains(self, version: i16) -> bool {
        (self.min..=self.max).contains(&version)
    }

    /// The intersection of two ranges.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { min: self.min.max(other.min), max: self.max.min(other.max) }
    }

    pub fn iter(self) -> impl Iterator<Item = i16> {
        self.min..=self.max
    }
}

impl TryFrom<String> for Versions {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Self> {
        if text == "none" {
            return Ok(Self::NONE);
        }
        let number = |text: &str| {
            text.parse::<i16>().with_context(|| format!("{text:?} is not a range of versions"))
        };
        if let Some(min) = text.strip_suffix('+') {
            return Ok(Self { min: number(min)?, max: i16::MAX });
        }
        let (min, max) = text.split_once('-').unwrap_or((&text, &text));
        Ok(Self { min: number(min)?, max: number(max)? })
    }
}

impl From<Versions> for String {
    fn from(Versions { min, max }: Versions) -> Self {
        match max {
            _ if max < min => "none".to_owned(),
            i16::MAX => format!("{min}+"),
            _ if min == max => min.to_string(),
            _ => format!("{min}-{max}"),
        }
    }
}

/// A field of a message.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Field {
    pub name: String,
    /// `int32`, `string`, `[]Topic` and so on.
    #[serde(rename = "type")]
    pub kind: String,
    pub versions: Versions,
    #[serde(default = "none", skip_serializing_if = "is_none")]
    pub nullable_versions: Versions,
    #[serde(default = "none", skip_serializing_if = "is_none")]
    pub tagged_versions: Versions,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default: Option<serde_json::Value>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<Self>,
}

fn none() -> Versions {
    Versions::NONE
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_none(versions: &Versions) -> bool {
    *versions == Versions::NONE
}

impl Field {
    /// The field's name as Kafka's tools write it in JSON, such as `errorCode`.
    pub fn key(&self) -> String {
        let mut letters = self.name.chars();
        let first = letters.next().map(|letter| letter.to_ascii_lowercase());
        first.into_iter().chain(letters).collect()
    }
}

/// A request or a response.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Message {
    pub api_key: i16,
    #[serde(rename = "type")]
    pub kind: String,
    pub name: String,
    pub valid_versions: Versions,
    #[serde(default = "none")]
    pub flexible_versions: Versions,
    #[serde(default, skip_serializing)]
    listeners: Vec<String>,
    #[serde(default, skip_serializing)]
    common_structs: Vec<Struct>,
    /// Empty for messages that Kafka has removed.
    #[serde(default)]
    pub fields: Vec<Field>,
}

/// A named struct that a message uses in several places.
#[derive(Clone, Debug, Deserialize)]
struct Struct {
    name: String,
    fields: Vec<Field>,
}

/// An API: its request and its response.
#[derive(Clone, Debug)]
pub struct Api {
    pub request: Message,
    pub response: Message,
}

/// All APIs that Kafka's brokers serve to clients, by name, such as `Metadata`.
pub type Apis = BTreeMap<String, Api>;

/// Loads the APIs from `messages.json`.
pub fn load() -> Result<Apis> {
    let path = data("messages.json");
    let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    let messages: Vec<Message> = text
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<_, _>>()
        .context("messages.json")?;
    let mut responses: BTreeMap<String, Message> = BTreeMap::new();
    let mut requests = Vec::new();
    for message in messages {
        if let Some(name) = message.name.strip_suffix("Response") {
            responses.insert(name.to_owned(), message);
        } else {
            requests.push(message);
        }
    }
    let apis = requests.into_iter().filter_map(|request| {
        let name = request.name.strip_suffix("Request")?.to_owned();
        let response = responses.remove(&name)?;
        Some((name, Api { request, response }))
    });
    Ok(apis.collect())
}

/// Regenerates `messages.json` from the directory of schema files in Kafka's client jar.
pub fn condense(folder: &Path) -> Result<()> {
    let mut messages = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if !path.to_string_lossy().ends_with("Request.json")
            && !path.to_string_lossy().ends_with("Response.json")
        {
            continue;
        }
        let text: Vec<_> = fs::read_to_string(&path)?.lines().map(without_comment).collect();
        let mut message: Message =
            serde_json::from_str(&text.concat()).with_context(|| path.display().to_string())?;
        let structs: BTreeMap<_, _> =
            message.common_structs.drain(..).map(|one| (one.name, one.fields)).collect();
        message.fields.iter_mut().for_each(|field| fill_in(field, &structs));
        messages.push(message);
    }
    let served: Vec<_> = messages
        .iter()
        .filter(|message| message.listeners.iter().any(|listener| listener == "broker"))
        .map(|message| message.api_key)
        .collect();
    messages.retain(|message| served.contains(&message.api_key));
    messages.sort_by_key(|message| (message.api_key, message.kind.clone()));
    let lines: Vec<_> = messages.iter().map(serde_json::to_string).collect::<Result<_, _>>()?;
    Ok(fs::write(data("messages.json"), lines.join("\n") + "\n")?)
}

/// Replaces each reference to a common struct with that struct's fields.
fn fill_in(field: &mut Field, structs: &BTreeMap<String, Vec<Field>>) {
    let kind = field.kind.trim_start_matches("[]");
    if let Some(fields) = structs.get(kind).filter(|_| field.fields.is_empty()) {
        field.fields.clone_from(fields);
    }
    field.fields.iter_mut().for_each(|field| fill_in(field, structs));
}

/// Strips a `//` comment, which Kafka's schema files have but JSON does not allow.
fn without_comment(line: &str) -> String {
    let mut is_text = false;
    for (at, letter) in line.char_indices() {
        match letter {
            '"' => is_text = !is_text,
            '/' if !is_text && line[at..].starts_with("//") => return line[..at].to_owned(),
            _ => {}
        }
    }
    line.to_owned()
}
