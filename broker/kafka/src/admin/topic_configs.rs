//! Topic configs for Kafka clients: all of Kafka's names, with the values as the topic's owner gave
//! them. The names are in [`tidemark_controller::settings`].

use tidemark_controller::{
    Image, Topic,
    settings::{
        self, BUCKET, FORMER, MIN_INSYNC_REPLICAS, NONE, SCHEMAS, SETTINGS, Setting, UNLIMITED,
        ValueType, WITHOUT_EFFECT,
    },
};
use tidemark_protocol::{
    ErrorCode, Failure, TopicId,
    kafka::messages::incremental_alter_configs_request::AlterableConfig, messages::TopicSettings,
};

use super::{
    configs::{BY_DEFAULT, Entry, OF_TOPIC},
    default_configs,
};

/// `AlterConfigOp.OpType`.
pub(crate) const SET: i8 = 0;
pub(crate) const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// What a topic's settings depend on, besides the cluster's defaults.
pub(crate) struct Owned<'a> {
    pub topic: (TopicId, &'a str),
    /// See [`Topic::given`].
    pub given: &'a TopicSettings,
    pub(crate) min_insync_replicas: u16,
    pub replication_factor: u16,
}

impl<'a> Owned<'a> {
    pub(crate) fn by(topic: &'a Topic) -> Self {
        Self {
            topic: (topic.id, &topic.name),
            given: &topic.given,
            min_insync_replicas: topic.config.min_insync_replicas,
            replication_factor: topic.replication_factor(),
        }
    }

    /// All settings; those that Kafka 4 does not have only if the topic has them.
    pub(crate) fn entries(&self, image: &Image) -> Vec<Entry> {
        self.settings().map(|setting| self.entry(image, setting)).collect()
    }

    fn settings(&self) -> impl Iterator<Item = &'static Setting> {
        let former =
            FORMER.iter().chain(SCHEMAS).filter(|setting| self.given.contains_key(setting.name));
        SETTINGS.iter().chain(BUCKET).chain(WITHOUT_EFFECT).chain(former)
    }

    fn entry(&self, image: &Image, setting: &Setting) -> Entry {
        let mut synonyms = default_configs::synonyms(image.topic_defaults(), setting);
        synonyms.retain(|_| image.inherits(self.topic, setting.name));
        let mut default = to_kafka(setting.default).to_owned();
        let mut own = self.given.get(setting.name).map(|value| to_kafka(value).to_owned());
        if setting.name == MIN_INSYNC_REPLICAS {
            let minimum = settings::min_insync_replicas_for(self.replication_factor.into());
            default = minimum.to_string();
            // The minimum differs from the default until added replicas are in sync.
            let in_force = self.min_insync_replicas.to_string();
            own = own.or((synonyms.is_empty() && in_force != default).then_some(in_force));
        }
        let is_kafkas = !setting.kafka.is_empty();
        let name = if is_kafkas { setting.kafka } else { setting.name };
        if let Some(own) = own {
            synonyms.insert(0, (name.to_owned(), own, OF_TOPIC));
        }
        let strongest = synonyms.first().map(|(_, value, source)| (value.clone(), *source));
        let (value, source) = strongest.unwrap_or_else(|| (default.clone(), BY_DEFAULT));
        if !setting.server.is_empty() {
            synonyms.push((setting.server.to_owned(), default, BY_DEFAULT));
        }
        Entry {
            name: name.to_owned(),
            source,
            value,
            // So that tools leave it out when they copy a topic to Kafka.
            is_read_only: !is_kafkas,
            value_type: setting.value_type(),
            doc: setting.doc.to_owned(),
            synonyms,
        }
    }
}

/// Tells a mirror that this topic is itself a copy. As a read-only default, tools do not copy it.
pub(crate) fn copy_of(cluster_id: &str) -> Entry {
    Entry {
        name: tidemark_mirror::COPY_OF.to_owned(),
        value: cluster_id.to_owned(),
        source: BY_DEFAULT,
        is_read_only: true,
        value_type: ValueType::String,
        doc: "The topic is a read-only copy of a topic in the cluster with this id.".to_owned(),
        synonyms: Vec::new(),
    }
}

/// Kafka's word for a value.
pub(crate) fn to_kafka(value: &str) -> &str {
    match value {
        UNLIMITED => "-1",
        NONE => "",
        other => other,
    }
}

/// The settings of a request, to be checked where topics are made and changed. Kafka refuses one
/// without a value, with a code that depends on the API.
pub(crate) fn settings<'a>(
    configs: impl Iterator<Item = (&'a str, Option<&'a str>)>,
    code: ErrorCode,
) -> Result<TopicSettings, Failure> {
    let one = |(name, value): (&str, Option<&'a str>)| {
        let value = value.ok_or_else(|| without_value(name, code))?;
        Ok((name.to_owned(), from_kafka(name, value).to_owned()))
    };
    configs.map(one).collect()
}

/// The message of a failed change of these settings. For an unknown one it begins with Kafka's phrase, which tests match.
pub(super) fn explain<'a>(failure: Failure, mut names: impl Iterator<Item = &'a str>) -> String {
    let is_cause = |name: &&str| {
        settings::find(name).is_err_and(|unknown| failure.message.contains(&unknown.message))
    };
    match names.find(is_cause) {
        Some(name) => format!("Unknown topic config name: {name:.249}; {}", failure.message),
        None => failure.message,
    }
}

fn without_value(name: &str, code: ErrorCode) -> Failure {
    Failure::new(code, format!("{name} has no value; omit or delete it to use the default"))
}

fn from_kafka<'a>(name: &str, value: &'a str) -> &'a str {
    if name.ends_with("cleanup.policy") && value.is_empty() { NONE } else { value }
}

/// Settings of a topic to set, and settings to reset to their defaults.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub set: TopicSettings,
    pub unset: Vec<String>,
}

impl Changes {
    /// Those of an incremental request. What is not set can be deleted, whatever its name.
    pub(crate) fn of(configs: &[AlterableConfig], now: &TopicSettings) -> Result<Self, Failure> {
        let mut changes = Self::default();
        for one in configs {
            let name = one.name.as_str();
            let current = || {
                let setting = settings::find(name)?;
                Ok((setting, now.get(setting.name).map_or(setting.default, String::as_str)))
            };
            match new_value(one, current)? {
                Some(value) => drop(changes.set.insert(name.to_owned(), value)),
                None => changes.unset.extend(settings::find(name).map(|it| it.name.to_owned())),
            }
        }
        Ok(changes)
    }

    /// Those of the older request: whatever is described as the topic's own, and is not named, returns
    /// to its default. Read-only settings stay, because a tool cannot be expected to name them.
    pub(crate) fn replacing(set: TopicSettings, now: &Owned<'_>, image: &Image) -> Self {
        let named =
            |name: &str| set.keys().any(|set| settings::find(set).is_ok_and(|it| it.name == name));
        let own = now.settings().filter(|setting| {
            let entry = now.entry(image, setting);
            entry.source == OF_TOPIC && !entry.is_read_only
        });
        let unset = own.filter(|it| !named(it.name)).map(|it| it.name.to_owned()).collect();
        Self { set, unset }
    }
}

/// The value that an operation gives a setting. `None`: it is deleted. `current` finds the setting and
/// its effective value.
pub(super) fn new_value<'a>(
    config: &AlterableConfig,
    current: impl FnOnce() -> Result<(&'static Setting, &'a str), Failure>,
) -> Result<Option<String>, Failure> {
    let name = config.name.as_str();
    match (config.config_operation, config.value.as_deref()) {
        (SET, Some(value)) => Ok(Some(from_kafka(name, value).to_owned())),
        (DELETE, _) => Ok(None),
        (APPEND | SUBTRACT, Some(value)) => {
            let (setting, now) = current()?;
            if setting.value_type() != ValueType::List {
                let message = format!("{name} is not a list: set the whole value");
                return Err(Failure::new(ErrorCode::InvalidConfig, message));
            }
            let list = edited(to_kafka(now), value, config.config_operation == APPEND);
            Ok(Some(from_kafka(name, &list).to_owned()))
        }
        (SET | APPEND | SUBTRACT, None) => Err(without_value(name, ErrorCode::InvalidRequest)),
        (operation, _) => {
            let message = format!("{name}: unknown operation {operation}");
            Err(Failure::new(ErrorCode::InvalidRequest, message))
        }
    }
}

/// A list with more or fewer elements.
fn edited(list: &str, elements: &str, are_added: bool) -> String {
    let mut list: Vec<&str> =
        list.split(',').map(str::trim).filter(|one| !one.is_empty()).collect();
    for element in elements.split(',').map(str::trim) {
        list.retain(|one| are_added || *one != element);
        if are_added && !list.contains(&element) {
            list.push(element);
        }
    }
    list.join(",")
}
