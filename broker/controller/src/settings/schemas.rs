//! The settings of a topic that validate its records against the schema registry, parsed.

use tidemark_protocol::messages::TopicSettings;

use super::table::{RECORD_NAME_STRATEGY, SCHEMAS, Setting, TOPIC_RECORD_NAME_STRATEGY};

/// How a topic's records are validated. `None`: that part of a record is not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SchemaRules {
    pub key: Option<SchemaRule>,
    pub value: Option<SchemaRule>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SchemaRule {
    /// Whether the payload is checked, and not only its schema id.
    pub is_full: bool,
    pub strategy: SubjectStrategy,
}

/// The subjects whose schemas a topic accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubjectStrategy {
    /// `TOPIC-key` or `TOPIC-value`.
    Topic,
    /// Any.
    Record,
    /// Those that begin with `TOPIC-`.
    TopicRecord,
}

impl SchemaRules {
    /// `None` if nothing is validated. Takes settings in canonical form.
    pub fn of(given: &TopicSettings) -> Option<Self> {
        if given.is_empty() {
            return None;
        }
        let (value, key) = SCHEMAS.split_at(SCHEMAS.len() / 2);
        let rules = Self { key: rule(given, key), value: rule(given, value) };
        (rules.key.is_some() || rules.value.is_some()).then_some(rules)
    }
}

fn rule(given: &TopicSettings, settings: &[Setting]) -> Option<SchemaRule> {
    let [ours, confluents, strategy] = settings else { unreachable!("three for each part") };
    let value = |setting: &Setting| given.get(setting.name).map(String::as_str);
    let is_full = match (value(ours), value(confluents)) {
        (Some("full"), _) => true,
        (Some("id"), _) | (_, Some("true")) => false,
        _ => return None,
    };
    let strategy = match value(strategy) {
        Some(RECORD_NAME_STRATEGY) => SubjectStrategy::Record,
        Some(TOPIC_RECORD_NAME_STRATEGY) => SubjectStrategy::TopicRecord,
        _ => SubjectStrategy::Topic,
    };
    Some(SchemaRule { is_full, strategy })
}
