//! The cluster-wide defaults of topic settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Changes the defaults atomically. Without changes it only reads them. Any broker answers.
///
/// Reading requires the ACL `describe-configs cluster`, and a change or its validation
/// `alter-configs cluster`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicDefaultsRequest {
    /// By Tidemark's or Kafka's names. `None` removes the default.
    pub changes: BTreeMap<String, Option<String>>,
    /// Responds as if the change had been made, but changes nothing.
    pub validate_only: bool,
    /// Unless it is set, a change that can delete records is refused.
    pub may_delete: bool,
    pub timeout_ms: u32,
}

/// The defaults after the request, and what the request does to topics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicDefaultsResponse {
    pub defaults: Vec<TopicDefault>,
    /// The number of topics whose effective settings change.
    pub topics_changed: u32,
    /// The number of topics that set one of the request's settings themselves.
    pub topics_overriding: u32,
    /// The number of topics that can lose records.
    pub topics_at_risk: u32,
    /// The first 1,000 of those that the caller may describe, sorted by name.
    pub at_risk: Vec<TopicAtRisk>,
    /// Why the brokers' configured defaults are not all in effect, in one sentence each.
    pub warnings: Vec<String>,
}

/// The default of one topic setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicDefault {
    pub name: String,
    /// Its name as a broker setting, for Kafka's tools.
    pub kafka_name: String,
    pub value: String,
    /// `dynamic`, `configuration`, `mirror` or `default`.
    pub source: String,
    /// The sources and values that it overrides, in order of precedence. The last is the built-in default.
    pub overrides: Vec<(String, String)>,
    /// The value before the request, if the request names this setting.
    pub previous: Option<String>,
}

/// A topic that can lose records through a change of the defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicAtRisk {
    pub name: String,
    /// What happens, such as `records older than 1h are deleted`.
    pub effects: Vec<String>,
}

impl TopicAtRisk {
    pub fn new(name: String, effects: Vec<String>) -> Self {
        Self { name, effects }
    }
}
