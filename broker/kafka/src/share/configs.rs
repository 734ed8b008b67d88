//! The settings of share groups and Streams groups in Kafka's config APIs.

use std::collections::BTreeMap;

use tidemark_controller::settings::ValueType;
use tidemark_node::coordinators::group_settings::{self, find, is_listed};
use tidemark_protocol::{
    ErrorCode, Failure, kafka::messages::incremental_alter_configs_request::AlterableConfig,
};
use tidemark_queue::settings::{Kind, Setting};
use tidemark_service::queues::settings::{self, default_of};

use crate::{
    Context, TIMEOUT_MS,
    admin::{
        broker_configs,
        configs::{AlterOptions, BY_DEFAULT, Entry, OF_GROUP},
        topic_configs::{DELETE, SET},
    },
};

/// The prefix of Kafka's settings for consumer groups, which have those of their brokers here.
const CONSUMER_PREFIX: &str = "consumer.";

pub(crate) fn entries(context: &Context, group: &str) -> Vec<Entry> {
    let image = context.broker.image();
    let entry = |setting: &Setting| {
        let own = image.group_settings(group).and_then(|given| given.get(setting.name));
        let (name, default) = (setting.name.to_owned(), default_of(&context.broker, setting));
        let mut synonyms = Vec::from_iter(own.map(|own| (name.clone(), own.clone(), OF_GROUP)));
        synonyms.push((name.clone(), default, BY_DEFAULT));
        let (_, value, source) = synonyms[0].clone();
        let value_type = match &setting.kind {
            Kind::Number(bounds) if i32::try_from(*bounds.end()).is_ok() => ValueType::Int,
            Kind::Number(_) => ValueType::Long,
            Kind::Switch => ValueType::Boolean,
            Kind::List => ValueType::List,
            Kind::OneOf(_) | Kind::Start | Kind::Topic => ValueType::String,
        };
        let doc = setting.doc.to_owned();
        Entry { name, value, source, is_read_only: false, value_type, doc, synonyms }
    };
    let entries = group_settings::all().map(|setting| (is_listed(setting), entry(setting)));
    entries.filter(|(is_listed, it)| *is_listed || it.source == OF_GROUP).map(|it| it.1).collect()
}

/// With `replaces`, settings that the request does not name return to their defaults.
pub(crate) async fn alter(
    context: &Context,
    group: &str,
    configs: &[AlterableConfig],
    AlterOptions { replaces, validate_only }: AlterOptions,
) -> Result<(), Failure> {
    let unnamed =
        group_settings::all().filter(|_| replaces).map(|setting| (setting.name.to_owned(), None));
    let mut changes: BTreeMap<_, _> = unnamed.collect();
    for AlterableConfig { name, config_operation, value, .. } in configs {
        let value = match (*config_operation, value) {
            // Tools delete what they may have set before.
            (DELETE, _) if find(name).is_err() => continue,
            (DELETE, _) => None,
            _ if name.starts_with(CONSUMER_PREFIX) => {
                return Err(broker_configs::fixed(name));
            }
            (SET, Some(value)) => Some(value.to_string()),
            _ => {
                let message =
                    format!("{} can only be set to a value, or deleted", find(name)?.name);
                return Err(Failure::new(ErrorCode::InvalidConfig, message));
            }
        };
        changes.insert(name.to_string(), value);
    }
    settings::alter(&context.broker, group, changes, validate_only, TIMEOUT_MS).await
}
