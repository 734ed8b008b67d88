//! Normalizes the parts of responses that vary between runs, and nothing else. An id becomes `id 1`
//! wherever it appears, so its occurrences must still match.

use std::{collections::BTreeMap, net::SocketAddr};

use serde_json::Value;

use super::{conversation::Answers, talk::now_ms};

/// What the names of topics, groups and so on begin with. A number follows, for each run another.
pub const PREFIX: &str = "judge";
/// What is closer to the present than this is a time that the server took.
const PRESENT_MS: i64 = 3_600_000;
/// Fields that tell the elements of a list apart.
const NAMES: &[&str] = &[
    "name",
    "topic",
    "topicName",
    "groupId",
    "transactionalId",
    "resourceName",
    "key",
    "partitionIndex",
    "index",
    "groupInstanceId",
    "partition",
    "partitionId",
    "nodeId",
    "brokerId",
    "apiKey",
    "configKey",
    "errorCode",
];

/// The answers of one run, in which all names began with `prefix`.
pub fn normalize(mut answers: Answers, server: SocketAddr, prefix: &str) -> Answers {
    let mut normal = Normal { server, prefix, aliases: BTreeMap::new() };
    for answer in &mut answers {
        normal.tidy("", answer);
        normal.rename("", answer);
    }
    answers
}

/// What tells an element of a list from the others; empty where it has no name.
pub fn name(element: &Value) -> String {
    let names = NAMES.iter().filter_map(|name| Some((name, element.get(name)?)));
    names
        .filter(|(name, _)| **name != "errorCode")
        .map(|(name, value)| format!("{name}={value}"))
        .collect::<Vec<_>>()
        .join(" ")
}

struct Normal<'a> {
    server: SocketAddr,
    prefix: &'a str,
    /// By kind, the values that were seen, in their order.
    aliases: BTreeMap<&'static str, Vec<Value>>,
}

impl Normal<'_> {
    /// Leaves out what other runs made, and puts lists in order where their order says nothing.
    fn tidy(&self, key: &str, value: &mut Value) {
        match value {
            Value::String(text) => *text = text.replace(self.prefix, "$"),
            // Clients take an empty list for the same.
            Value::Null if key == "abortedTransactions" => *value = Value::Array(Vec::new()),
            Value::Object(entries) => {
                entries.iter_mut().for_each(|(key, value)| self.tidy(key, value));
            }
            Value::Array(items) => {
                for item in items.iter_mut() {
                    self.tidy("", item);
                }
                items.retain(|item| !is_foreign(item));
                if key != "values" && key != "records" {
                    items.sort_by_key(sort_key);
                }
            }
            _ => {}
        }
    }

    fn rename(&mut self, key: &str, value: &mut Value) {
        let kind = match value {
            Value::Array(items) => return items.iter_mut().for_each(|item| self.rename(key, item)),
            Value::Object(entries) => {
                return entries.iter_mut().for_each(|(key, value)| self.rename(key, value));
            }
            Value::String(text) => match key {
                _ if text.is_empty() => return,
                "memberId" | "leader" if !text.starts_with('$') || ends_with_uuid(text) => "member",
                _ if text.starts_with('$') => return,
                "host" if *text == self.server.ip().to_string() => "host",
                "clusterId" => "cluster",
                "logDir" | "path" => "folder",
                _ if text.starts_with("uuid:") && text.trim_matches('0') != "uuid:" => "id",
                _ => return,
            },
            Value::Number(number) => match (key, number.as_i64().unwrap_or_default()) {
                ("port", port) if port == i64::from(self.server.port()) => "port",
                ("producerId", 0..) => "producer",
                ("sessionId", 1..) => "session",
                // Of the log of metadata; no case writes so many records.
                ("logEndOffset" | "highWatermark", 100..) => "end",
                ("finalizedFeaturesEpoch", 0..) => "epoch",
                ("totalBytes" | "usableBytes", 1..) => "bytes",
                (_, time) if (time - now_ms()).abs() < PRESENT_MS => {
                    *value = "now".into();
                    return;
                }
                _ => return,
            },
            _ => return,
        };
        let known = self.aliases.entry(kind).or_default();
        let number = known.iter().position(|known| known == value).unwrap_or_else(|| {
            known.push(value.clone());
            known.len() - 1
        });
        *value = format!("{kind} {}", number + 1).into();
    }
}

/// Whether a server has made this name.
fn ends_with_uuid(text: &str) -> bool {
    let digits = text.rsplit('-').take(5).map(str::len);
    digits.eq([12, 4, 4, 4, 8])
}

/// Whether another run has made this: its name has that run's prefix.
fn is_foreign(item: &Value) -> bool {
    let is_foreign = |value: &Value| {
        let rest = value.as_str().and_then(|text| text.strip_prefix(PREFIX));
        rest.is_some_and(|rest| rest.starts_with(|letter: char| letter.is_ascii_digit()))
    };
    is_foreign(item) || item.as_object().is_some_and(|entries| entries.values().any(is_foreign))
}

/// Numbers are in the order of their size.
fn sort_key(item: &Value) -> (Vec<(i64, String)>, i64, String) {
    let one = |value: &Value| {
        (value.as_i64().unwrap_or_default(), value.as_str().unwrap_or_default().to_owned())
    };
    let names = NAMES.iter().chain([&"metadata"]);
    let names = names.filter_map(|name| item.get(name)).map(one).collect();
    let (number, text) = one(item);
    (names, number, text)
}
