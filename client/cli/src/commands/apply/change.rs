//! The changes that a plan consists of, and how people read them.

use std::collections::BTreeMap;

use tidemark_formats::units;
use tidemark_protocol::{
    TopicId,
    messages::{
        Permission, Quota, QuotaEntity, RegistryMode, RegistrySettings, Rule, SchemaDefinition,
        TopicSettings,
    },
    quantity::counted,
};

use super::file::{Password, SchemaSettings, Word};
use crate::commands::{quota, schema::Entry, user::Allowed};

/// `None`: the setting is not set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Edit {
    pub(super) before: Option<String>,
    pub(super) after: Option<String>,
}

/// By the setting's name.
pub(super) type Edits = BTreeMap<String, Edit>;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Change {
    TopicDefaults(Edits),
    CreateTopic {
        name: String,
        partitions: Option<u32>,
        replication_factor: Option<u16>,
        settings: TopicSettings,
    },
    AlterTopic {
        name: String,
        id: TopicId,
        edits: Edits,
    },
    AddPartitions {
        name: String,
        id: TopicId,
        before: u32,
        after: u32,
    },
    DeleteTopic {
        name: String,
        id: TopicId,
    },
    AlterGroup {
        name: String,
        edits: Edits,
    },
    ConfigureSubject {
        name: String,
        before: SchemaSettings,
        after: SchemaSettings,
    },
    SetMode {
        name: String,
        before: Option<RegistryMode>,
        after: RegistryMode,
    },
    ImportSchema(Entry),
    RegisterSchema {
        subject: String,
        /// The version number that the schema is expected to get.
        version: u32,
        definition: SchemaDefinition,
        /// Whether the plan lets the subject accept schemas that it refuses now.
        is_loosened: bool,
    },
    /// It is a soft deletion.
    DeleteSchema {
        subject: String,
        version: u32,
        id: u32,
    },
    CreateUser {
        name: String,
        password: Password,
    },
    /// A deletion takes all the user's ACLs, so its `denials` are added again with it.
    DeleteUser {
        name: String,
        /// The user's salts, which tell it from an earlier user of that name.
        salts: Vec<String>,
        denials: Vec<Rule>,
    },
    AddRule(Rule),
    /// A removal covers every spelling of a certificate's subject, so the rules in `kept` are added again with it.
    RemoveRule {
        rule: Rule,
        kept: Vec<Rule>,
    },
    SetQuota {
        entity: QuotaEntity,
        before: Quota,
        after: Quota,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Create,
    Update,
    Delete,
}

/// A change in words.
#[derive(Debug, serde::Serialize)]
pub(super) struct Description {
    pub(super) action: Action,
    pub(super) kind: &'static str,
    pub(super) name: String,
    pub(super) details: Vec<String>,
}

impl Change {
    pub(super) fn describe(&self) -> Description {
        use Action::{Create, Delete, Update};
        match self {
            Self::TopicDefaults(edits) => {
                of(Update, "topic_defaults", "", in_words(edits, units::topic_setting))
            }
            Self::CreateTopic { name, partitions, replication_factor, settings } => {
                of(Create, "topic", name, new_topic(*partitions, *replication_factor, settings))
            }
            Self::AlterTopic { name, edits, .. } => {
                of(Update, "topic", name, in_words(edits, units::topic_setting))
            }
            Self::AddPartitions { name, before, after, .. } => {
                of(Update, "topic", name, vec![format!("partitions {before} -> {after}")])
            }
            Self::DeleteTopic { name, .. } => of(Delete, "topic", name, Vec::new()),
            Self::AlterGroup { name, edits } => {
                of(Update, "group", name, in_words(edits, group_setting))
            }
            Self::ConfigureSubject { name, before, after } => {
                of_scope(name, differences(schema_settings(*before), schema_settings(*after)))
            }
            Self::SetMode { name, before, after } => {
                of_scope(name, vec![transition("mode", before.map(Word::word), Some(after.word()))])
            }
            Self::ImportSchema(Entry { version, .. }) => {
                let numbers = format!("version {} with id {}", version.version, version.id);
                of(Create, "schema", &version.subject, vec![numbers])
            }
            Self::RegisterSchema { subject, version, .. } => {
                of(Create, "schema", subject, vec![format!("version {version}")])
            }
            Self::DeleteSchema { subject, version, .. } => {
                of(Delete, "schema", subject, vec![format!("version {version}")])
            }
            Self::CreateUser { name, .. } => of(Create, "user", name, Vec::new()),
            Self::DeleteUser { name, .. } => of(Delete, "user", name, Vec::new()),
            Self::AddRule(rule) => of(Create, "acl", &rule.user, vec![rule_in_words(rule)]),
            Self::RemoveRule { rule, .. } => {
                of(Delete, "acl", &rule.user, vec![rule_in_words(rule)])
            }
            Self::SetQuota { entity, before, after } => {
                let action = match (*before == Quota::default(), *after == Quota::default()) {
                    (true, _) => Create,
                    (_, true) => Delete,
                    _ => Update,
                };
                of(
                    action,
                    "quota",
                    &entity_in_words(entity),
                    differences(rates(*before), rates(*after)),
                )
            }
        }
    }
}

fn of(action: Action, kind: &'static str, name: &str, details: Vec<String>) -> Description {
    Description { action, kind, name: name.to_owned(), details }
}

fn of_scope(name: &str, details: Vec<String>) -> Description {
    of(Action::Update, if name.is_empty() { "schema_defaults" } else { "subject" }, name, details)
}

fn new_topic(
    partitions: Option<u32>,
    replicas: Option<u16>,
    settings: &TopicSettings,
) -> Vec<String> {
    let partitions = partitions.map(|count| counted(count.into(), "partition"));
    let replicas = replicas.map(|count| counted(count.into(), "replica"));
    let settings = settings
        .iter()
        .map(|(name, value)| format!("{name} {}", units::topic_setting(name, value)));
    partitions.into_iter().chain(replicas).chain(settings).collect()
}

/// The stored value of a group's setting, in the units that people type.
pub(super) fn group_setting(name: &str, value: &str) -> String {
    let ms = value.parse().ok().filter(|_| name.rsplit('.').next() == Some("ms"));
    ms.map_or_else(|| value.to_owned(), units::time)
}

fn transition(name: &str, before: Option<String>, after: Option<String>) -> String {
    let shown = |value: Option<String>| value.unwrap_or_else(|| "unset".to_owned());
    format!("{name} {} -> {}", shown(before), shown(after))
}

fn in_words(edits: &Edits, readable: fn(&str, &str) -> String) -> Vec<String> {
    let one = |(name, edit): (&String, &Edit)| {
        let shown = |value: &Option<String>| value.as_ref().map(|value| readable(name, value));
        transition(name, shown(&edit.before), shown(&edit.after))
    };
    edits.iter().map(one).collect()
}

type Values = [(&'static str, Option<String>); 3];

fn differences(before: Values, after: Values) -> Vec<String> {
    let changed = before.into_iter().zip(after).filter(|(before, after)| before != after);
    changed.map(|((name, before), (_, after))| transition(name, before, after)).collect()
}

fn rates(quota: Quota) -> Values {
    [
        ("produce", quota.producer_byte_rate.map(units::size)),
        ("consume", quota.consumer_byte_rate.map(units::size)),
        ("connections", quota.connection_creation_rate.map(|rate| rate.to_string())),
    ]
}

fn schema_settings(written: SchemaSettings) -> Values {
    let settings = RegistrySettings::from(written);
    [
        ("compatibility", settings.compatibility.map(Word::word)),
        ("lenient", settings.is_lenient.map(|is_on| is_on.to_string())),
        ("normalize", settings.normalize.map(|is_on| is_on.to_string())),
    ]
}

fn entity_in_words(entity: &QuotaEntity) -> String {
    let parts = ["user", "client_id", "ip"].into_iter().zip(quota::names(entity.clone()));
    parts.filter_map(|(kind, name)| Some(format!("{kind}={}", name?))).collect::<Vec<_>>().join(" ")
}

fn rule_in_words(rule: &Rule) -> String {
    let verb = if rule.permission == Permission::Allow { "allow" } else { "deny" };
    let from = if rule.host == "*" { String::new() } else { format!(" from {}", rule.host) };
    format!("{verb} {}{from}", Allowed::of(rule))
}
