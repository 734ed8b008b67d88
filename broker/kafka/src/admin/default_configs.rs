//! The cluster-wide topic defaults as Kafka's clients know them: settings of the default broker resource.

use tidemark_controller::{
    DefaultSource, TopicDefaults,
    settings::{self, MIN_INSYNC_REPLICAS, Setting, SettingChanges},
};
use tidemark_protocol::{
    Failure, kafka::messages::incremental_alter_configs_request::AlterableConfig,
    messages::TopicDefaultsRequest,
};
use tidemark_service::{
    Guarded,
    broker::Broker,
    cluster::topic_defaults::{latest_image, topic_defaults},
};

use super::{
    configs::{AlterOptions, BY_DEFAULT, Entry, OF_BROKER, OF_CLUSTER},
    topic_configs::{new_value, to_kafka},
};
use crate::TIMEOUT_MS;

/// The topic setting whose default has this name on brokers.
pub(super) fn find(name: &str) -> Option<&'static Setting> {
    TopicDefaults::settings().find(|setting| setting.broker_name() == name)
}

/// The cluster's values of a setting as synonyms, in order of precedence.
pub(super) fn synonyms(defaults: &TopicDefaults, setting: &Setting) -> Vec<(String, String, i8)> {
    let synonym = |(source, value): (DefaultSource, &str)| {
        let source = if source == DefaultSource::Configuration { OF_BROKER } else { OF_CLUSTER };
        (setting.broker_name().to_owned(), to_kafka(value).to_owned(), source)
    };
    defaults.values(setting.name).map(synonym).collect()
}

/// Every default, as a broker describes it.
pub(super) fn entries(broker: &Broker) -> Vec<Entry> {
    let image = broker.image();
    let entry = |setting: &Setting| {
        let built_in = if setting.name == MIN_INSYNC_REPLICAS {
            // What a topic with the default replication factor gets.
            settings::min_insync_replicas_for(broker.default_replicas().into()).to_string()
        } else {
            to_kafka(setting.default).to_owned()
        };
        let mut synonyms = synonyms(image.topic_defaults(), setting);
        synonyms.push((setting.broker_name().to_owned(), built_in, BY_DEFAULT));
        let (name, value, source) = synonyms[0].clone();
        let (value_type, doc) =
            (setting.value_type(), format!("Default for topics. {}", setting.doc));
        Entry { name, value, source, is_read_only: false, value_type, doc, synonyms }
    };
    TopicDefaults::settings().map(entry).collect()
}

/// Applies the operations, all of which [`find`] knows. With `replaces`, the dynamic defaults that they
/// do not name are removed. As with Kafka, deleting records needs no confirmation.
pub(super) async fn alter(
    broker: &Guarded,
    configs: &[(&'static Setting, &AlterableConfig)],
    AlterOptions { replaces, validate_only }: AlterOptions,
) -> Result<(), Failure> {
    if configs.is_empty() && !replaces {
        return Ok(());
    }
    let image = latest_image(broker, TIMEOUT_MS).await?;
    let (defaults, mut changes) = (image.topic_defaults(), SettingChanges::new());
    let is_dynamic = |setting: &Setting| {
        synonyms(defaults, setting).first().is_some_and(|(.., source)| *source == OF_CLUSTER)
    };
    for (setting, config) in configs {
        let current = defaults.get(setting.name).unwrap_or(setting.default);
        let value = new_value(config, || Ok((*setting, current)))?;
        // Tools delete what they may have set before. That must not remove a configured value.
        if value.is_some() || is_dynamic(setting) {
            changes.insert(setting.broker_name().to_owned(), value);
        }
    }
    for setting in TopicDefaults::settings().filter(|setting| replaces && is_dynamic(setting)) {
        changes.entry(setting.broker_name().to_owned()).or_insert(None);
    }
    if changes.is_empty() {
        return Ok(());
    }
    let mut request = TopicDefaultsRequest::default();
    (request.changes, request.timeout_ms) = (changes, TIMEOUT_MS);
    (request.validate_only, request.may_delete) = (validate_only, true);
    Box::pin(topic_defaults(broker.clone(), request)).await.map(drop)
}
