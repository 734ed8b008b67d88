//! Normalizes the parts of responses that vary between runs, and nothing else. An id becomes `id 1`
//! wherever it appears, so its occurrences must still match.

use std::{collections::BTreeMap, net::SocketAddr};

use serde_json::Value;

use super::{connection::now_ms, conversation::Responses};

/// The prefix of the names of topics, groups and other resources. A number that is unique to the
/// run follows it.
pub const PREFIX: &str = "judge";
/// A number this close to the current time is taken to be a timestamp from the server's clock.
const PRESENT_MS: i64 = 3_600_000;
/// Fields that identify the elements of a list.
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

/// Normalizes the responses of one run, whose resource names all begin with `prefix`.
pub fn normalize(mut answers: Responses, server: SocketAddr, prefix: &str) -> Responses {
    let mut normal = Normal { server, prefix, aliases: BTreeMap::new() };
    for response in &mut answers {
        normal.tidy("", response);
        normal.rename("", response);
    }
    answers
}

/// Builds the name of a list element from its identifying fields. The name is empty if it has none.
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
    /// The distinct values of each kind, in the order of their first appearance.
    aliases: BTreeMap<&'static str, Vec<Value>>,
}

impl Normal<'_> {
    /// Removes the resources of concurrent runs, and sorts the lists whose order is not
    /// significant.
    fn tidy(&self, key: &str, value: &mut Value) {
        match value {
            Value::String(text) => *text = text.replace(self.prefix, "$"),
            // Clients treat null and an empty list alike here.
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
                // Only the metadata log has offsets this high, because no case writes that many
                // records.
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

/// Whether a name ends with a UUID, which means that the server generated it.
fn ends_with_uuid(text: &str) -> bool {
    let digits = text.rsplit('-').take(5).map(str::len);
    digits.eq([12, 4, 4, 4, 8])
}

/// Whether a list element belongs to another run, so that its name still has a run's prefix.
fn is_foreign(item: &Value) -> bool {
    let is_foreign = |value: &Value| {
        let rest = value.as_str().and_then(|text| text.strip_prefix(PREFIX));
        rest.is_some_and(|rest| rest.starts_with(|letter: char| letter.is_ascii_digit()))
    };
    is_foreign(item) || item.as_object().is_some_and(|entries| entries.values().any(is_foreign))
}

/// A sort key that orders numbers by value rather than as text.
fn sort_key(item: &Value) -> (Vec<(i64, String)>, i64, String) {
    let one = |value: &Value| {
        (value.as_i64().unwrap_or_default(), value.as_str().unwrap_or_default().to_owned())
    };
    let names = NAMES.iter().chain([&"metadata"]);
    let names = names.filter_map(|name| item.get(name)).map(one).collect();
    let (number, text) = one(item);
    (names, number, text)
}
