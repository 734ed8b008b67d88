//! Reads files, and merges them into the state that they ask for. It needs no cluster.

use std::{
    borrow::Cow,
    collections::{BTreeMap, btree_map},
    path::{Path, PathBuf},
    sync::Arc,
};

use serde_saphyr::{Error, MessageFormatter, UserMessageFormatter};
use tidemark_formats::{confluent::parse_guid, schemas::SCHEMA_BYTES_MAX};
use tidemark_protocol::{
    is_internal_topic,
    messages::{Quota, QuotaEntity, SchemaDefinition, SchemaReference, SchemaVersion},
    subject,
};

use super::file::{self, File, Located, Origin, SchemaSettings, Scope, Settings};
use crate::{
    commands::schema::{Entry, type_of},
    exit::CliError,
    format::input,
};

const FILE_BYTES_MAX: usize = 64 << 20;

/// A value with the place that defines it.
#[derive(Debug)]
pub(super) struct Defined<T> {
    pub(super) value: T,
    pub(super) at: Origin,
}

#[derive(Debug, Default)]
pub(super) struct Wanted {
    pub(super) scope: Scope,
    pub(super) topic_defaults: Option<Defined<Settings>>,
    pub(super) topics: BTreeMap<String, Defined<file::Topic>>,
    pub(super) users: BTreeMap<String, Defined<file::User>>,
    pub(super) quotas: BTreeMap<QuotaEntity, Defined<Quota>>,
    /// By subject or context. The registry itself has the empty name.
    pub(super) subjects: BTreeMap<String, Defined<Subject>>,
    pub(super) groups: BTreeMap<String, Defined<Settings>>,
}

#[derive(Debug, Default)]
pub(super) struct Subject {
    pub(super) is_absent: bool,
    pub(super) settings: SchemaSettings,
    /// The versions that have a number and an id.
    pub(super) pinned: Vec<Defined<Entry>>,
    /// The versions that follow the pinned ones, and may get any number and id.
    pub(super) unpinned: Vec<Defined<SchemaDefinition>>,
}

impl Wanted {
    pub(super) fn read(paths: &[PathBuf]) -> Result<Self, CliError> {
        let mut wanted = Self::default();
        for path in paths {
            wanted.add_text(path, &input::read_text(path, FILE_BYTES_MAX)?)?;
        }
        Ok(wanted)
    }

    pub(super) fn add_text(&mut self, path: &Path, text: &str) -> Result<(), CliError> {
        let mut options = serde_saphyr::options! { with_snippet: false, strict_booleans: true };
        if let Some(budget) = &mut options.budget {
            // One anchor for the settings of all topics is normal, and the other limits bound its expansion.
            (budget.enforce_alias_anchor_ratio, budget.max_merge_keys) =
                (false, budget.max_aliases);
        }
        let files: Vec<File> = serde_saphyr::from_str_multiple_with_options(text, options)
            .map_err(|error| {
                CliError::usage(format!(
                    "{}: {}",
                    path.display(),
                    error.render_with_formatter(&PlainWords)
                ))
            })?;
        if files.is_empty() {
            let hint = "a failed `tidemark cluster export` leaves such a file; write `{}` to define nothing";
            return Err(CliError::usage(format!("{} is empty", path.display())).with_hint(hint));
        }
        files.into_iter().try_for_each(|file| self.add(&path.into(), file))
    }

    fn add(&mut self, path: &Arc<Path>, file: File) -> Result<(), CliError> {
        self.scope.users.extend(file.scope.users);
        self.scope.denials.extend(file.scope.denials);
        self.scope.quotas.extend(file.scope.quotas);
        if let Some(defaults) = file.topic_defaults.map(|it| defined(path, it)) {
            if let Some(first) = &self.topic_defaults {
                return Err(twice("`topic_defaults`", &first.at, &defaults.at));
            }
            self.topic_defaults = Some(defaults);
        }
        for (name, topic) in file.topics {
            let topic = defined(path, topic);
            if is_internal_topic(&name) {
                return Err(topic
                    .at
                    .error(format!("{name} belongs to the brokers; remove it from the file")));
            }
            insert(&mut self.topics, &format!("topic {name}"), name, topic)?;
        }
        for (name, user) in file.users {
            let user = defined(path, user);
            check_user(&name, &user)?;
            insert(&mut self.users, &format!("user {name}"), name, user)?;
        }
        for quota in file.quotas {
            let Defined { value: written, at } = defined(path, quota);
            let value = Quota {
                producer_byte_rate: written.produce.map(|size| size.0),
                consumer_byte_rate: written.consume.map(|size| size.0),
                connection_creation_rate: written.connections,
            };
            if value == Quota::default() {
                return Err(at.error("a quota needs `produce`, `consume` or `connections`"));
            }
            insert(&mut self.quotas, "this quota", written.entity(), Defined { value, at })?;
        }
        for (name, settings) in file.groups {
            insert(&mut self.groups, &format!("group {name}"), name, defined(path, settings))?;
        }
        if let Some(Defined { value: settings, at }) =
            file.schema_defaults.map(|defaults| defined(path, defaults))
        {
            let registry = Defined { value: Subject { settings, ..Subject::default() }, at };
            insert(&mut self.subjects, "`schema_defaults`", String::new(), registry)?;
        }
        for (name, subject) in file.schemas {
            let Defined { value: written, at } = defined(path, subject);
            let name = subject::scope(&name).map_err(|failure| at.error(failure.message))?;
            let subject = Defined { value: Subject::read(path, &name, written)?, at };
            insert(&mut self.subjects, &format!("subject {name}"), name, subject)?;
        }
        Ok(())
    }

    /// Whether the plan needs the cluster's users, ACLs and quotas.
    pub(super) fn has_access(&self) -> bool {
        !self.users.is_empty() || !self.quotas.is_empty() || self.scope != Scope::default()
    }
}

/// Says what YAML is expected, instead of naming the parser's events.
struct PlainWords;

impl MessageFormatter for PlainWords {
    fn format_message<'a>(&self, error: &'a Error) -> Cow<'a, str> {
        match error {
            Error::Unexpected { expected: "mapping start", .. } => {
                "expected `KEY: VALUE` pairs".into()
            }
            Error::Unexpected { expected: "sequence start", .. } => {
                "expected a list, such as `[a, b]`".into()
            }
            Error::Unexpected { expected: "string scalar", .. } => "expected a single value".into(),
            Error::InvalidScalar { ty: "u16" | "u32" | "u64", .. } => {
                "expected a whole number in the allowed range, without quotes".into()
            }
            _ => UserMessageFormatter.format_message(error),
        }
    }
}

fn check_user(
    name: &str,
    Defined { value: user, at }: &Defined<file::User>,
) -> Result<(), CliError> {
    if user.password.as_ref().is_some_and(|it| it.file.is_some() == it.env.is_some()) {
        return Err(at.error(format!("the password of {name} needs either `file` or `env`")));
    }
    user.misleading_denial().map_or(Ok(()), |acl| {
        Err(at
            .error(format!("`{acl}` would deny nothing; give one name, with `*` only at its end")))
    })
}

fn defined<T>(file: &Arc<Path>, Located { value, line }: Located<T>) -> Defined<T> {
    Defined { value, at: Origin { file: Arc::clone(file), line } }
}

fn twice(what: &str, first: &Origin, second: &Origin) -> CliError {
    second.error(format!("{what} is already defined at {first}; keep one of the two"))
}

fn insert<K: Ord, T>(
    all: &mut BTreeMap<K, Defined<T>>,
    what: &str,
    key: K,
    value: Defined<T>,
) -> Result<(), CliError> {
    match all.entry(key) {
        btree_map::Entry::Occupied(first) => Err(twice(what, &first.get().at, &value.at)),
        btree_map::Entry::Vacant(place) => {
            place.insert(value);
            Ok(())
        }
    }
}

impl Subject {
    fn read(path: &Arc<Path>, name: &str, written: file::Subject) -> Result<Self, CliError> {
        let mut subject =
            Self { is_absent: written.absent, settings: written.settings, ..Self::default() };
        for version in written.versions.into_iter().filter(|_| !written.absent) {
            let Defined { value: version, at } = defined(path, version);
            let definition = definition_of(&version, &at)?;
            match (version.number, version.id) {
                (None, None) if version.guid.is_none() && !version.deleted => {
                    if let Some(first) = subject.unpinned.iter().find(|it| it.value == definition) {
                        return Err(twice("this schema", &first.at, &at));
                    }
                    subject.unpinned.push(Defined { value: definition, at });
                }
                (Some(number), Some(id)) => {
                    let last = subject.pinned.last().map_or(0, |it| it.value.version.version);
                    if number <= last || !subject.unpinned.is_empty() {
                        return Err(at.error("list versions in ascending order, and those without a number last"));
                    }
                    let guid = version.guid.map(|text| parse_guid(&text).ok_or_else(|| at.error("the guid is not valid")));
                    let version = SchemaVersion::new(name, number, id, version.deleted);
                    let value = Entry { version, definition, guid: guid.transpose()? };
                    subject.pinned.push(Defined { value, at });
                }
                _ => return Err(at.error("give both `version` and `id`, or none of `version`, `id`, `guid` and `deleted`")),
            }
        }
        Ok(subject)
    }
}

fn definition_of(version: &file::Version, at: &Origin) -> Result<SchemaDefinition, CliError> {
    let text = match (&version.file, &version.text) {
        (Some(file), None) => {
            input::read_text(&at.beside(file), SCHEMA_BYTES_MAX).map_err(|it| it.context(at))?
        }
        (None, Some(text)) => text.clone(),
        _ => return Err(at.error("a schema needs either `file` or `text`")),
    };
    let schema_type =
        version.schema_type.map(|named| named.0).or_else(|| type_of(version.file.as_ref()?, &text));
    let schema_type = schema_type.ok_or_else(|| at.error("add `type`: avro, protobuf or json"))?;
    let mut definition = SchemaDefinition::new(schema_type, text);
    let references = version.references.iter();
    definition.references = references
        .map(|reference| {
            SchemaReference::new(&reference.name, &reference.subject, reference.version)
        })
        .collect();
    definition.metadata.clone_from(&version.metadata);
    definition.rules.clone_from(&version.rules);
    Ok(definition)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(texts: &[&str]) -> Result<Wanted, String> {
        let mut wanted = Wanted::default();
        for (name, text) in ["a.yaml", "b.yaml"].into_iter().zip(texts) {
            wanted.add_text(Path::new(name), text).map_err(|error| error.message)?;
        }
        Ok(wanted)
    }

    #[test]
    fn anchors_comments_and_bare_names_are_read() {
        let text = "# ours\r\nanchors: {a: &month {retention_ms: 30d}}\r\ntopics:\r\n  bare:\r\n  no: {settings: *month}\r\n  \
                    007: {settings: {<<: *month, segment_ms: 1000}}\r\n---\r\nusers: {shop: }\r\n";
        let wanted = read(&[text]).unwrap();
        let counts: Vec<_> =
            wanted.topics.iter().map(|(name, it)| (&**name, it.value.settings.len())).collect();
        assert_eq!(counts, [("007", 2), ("bare", 0), ("no", 1)]);
        assert!(wanted.users.contains_key("shop"));
    }

    #[test]
    fn a_mistake_is_named_with_its_file_and_line() {
        for (texts, words) in [
            (&["topics:\n  t:\n    partitons: 3"][..], ["a.yaml", "line 3", "partitons"]),
            (&["topics:\n  t: {}\n  t: {}"], ["a.yaml", "line 3", "duplicate"]),
            (&["topics:\n  t:\n    partitions: many"], ["a.yaml", "line 3", "whole number"]),
            (&["users:\n  u:\n    allow: [eat topic t]"], ["a.yaml", "line 3", "not an operation"]),
            (&["users:\n  u:\n    password: {}"], ["a.yaml:3", "`file`", "`env`"]),
            (&["topics: {t: {}}", "\ntopics: {t: {}}"], ["b.yaml:2", "a.yaml:1", "topic t"]),
            (
                &["schemas:\n  s:\n    versions: [{id: 1, type: avro, text: x}]"],
                ["a.yaml:3", "both", "`version`"],
            ),
            (&["quotas:\n  - {user: , client_id: x, produce: 5}"], ["a.yaml", "line 2", "empty"]),
            (
                &["users:\n  u: {deny: ['read topic *-secret']}"],
                ["a.yaml:2", "deny nothing", "end"],
            ),
            (
                &["schemas: {s: {versions: [&v {type: avro, text: x}, *v]}}"],
                ["a.yaml:1", "already", "schema"],
            ),
            (&["# nothing"], ["a.yaml", "is", "empty"]),
        ] {
            let error = read(texts).unwrap_err();
            assert!(words.iter().all(|word| error.contains(word)), "{error}");
        }
    }
}
