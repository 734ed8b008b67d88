//! Config APIs for topics, brokers, loggers, groups and client metrics: the settings of each
//! resource type, and which of them can be altered.

use std::collections::BTreeSet;

use tidemark_controller::{names::check_topic_name, settings::ValueType};
use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::{
        ResponseError, StrBytes,
        messages::{
            AlterConfigsRequest, AlterConfigsResponse, ApiKey, DescribeConfigsRequest,
            DescribeConfigsResponse, IncrementalAlterConfigsRequest,
            IncrementalAlterConfigsResponse, ListConfigResourcesRequest,
            ListConfigResourcesResponse, alter_configs_request, alter_configs_response,
            describe_configs_request::DescribeConfigsResource,
            describe_configs_response::{
                DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
            },
            incremental_alter_configs_request::AlterableConfig,
            incremental_alter_configs_response,
            list_config_resources_response::ConfigResource,
        },
    },
    messages::{AlterTopicRequest, Operation},
};
use tidemark_security::{access::CLUSTER, audit::Action};
use tidemark_service::{audit::cluster::CLUSTER_NAME, topics::change::alter_topic};

use super::{
    broker_configs,
    topic_configs::{self, Changes, DELETE, Owned, SET},
};
use crate::{Context, TIMEOUT_MS, distinct, reply::refused, share};

/// `ConfigResource.Type`.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;
/// `ConfigSource`.
pub(crate) const OF_TOPIC: i8 = 1;
pub(crate) const CHANGED_ON_BROKER: i8 = 2;
pub(crate) const OF_CLUSTER: i8 = 3;
pub(crate) const OF_BROKER: i8 = 4;
pub(crate) const BY_DEFAULT: i8 = 5;
pub(crate) const OF_LOGGER: i8 = 6;
pub(crate) const OF_GROUP: i8 = 8;
/// The first version that names the source of a config. Before it, the same byte is `is_default`.
const WITH_SOURCES: i16 = 1;
/// The first version with types and documentation.
const WITH_KINDS: i16 = 3;
/// The first version that lists more than client metrics.
const WITH_ALL_RESOURCES: i16 = 1;

/// One setting of a resource.
#[derive(Debug)]
pub(crate) struct Entry {
    pub name: String,
    pub value: String,
    pub source: i8,
    pub(crate) is_read_only: bool,
    pub(crate) value_type: ValueType,
    pub doc: String,
    /// Name, value and source of what counts, the strongest first.
    pub synonyms: Vec<(String, String, i8)>,
}

/// How a request changes the settings of a resource.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AlterOptions {
    /// Settings that the request does not name return to their defaults.
    pub(crate) replaces: bool,
    pub validate_only: bool,
}

pub(crate) fn describe_configs(
    context: &Context,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let mut results = Vec::new();
    let name = |one: &DescribeConfigsResource| (one.resource_type, one.resource_name.clone());
    let (with_synonyms, with_docs) = (request.include_synonyms, request.include_documentation);
    for resource in distinct(request.resources, name) {
        let result = DescribeConfigsResult::default()
            .with_error_message(Some(StrBytes::default()))
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone());
        results.push(match entries(context, &resource) {
            Ok(mut entries) => {
                if let Some(keys) = resource.configuration_keys.filter(|keys| !keys.is_empty()) {
                    // Kafka's order is that of a hash map. The request's is the least surprising.
                    let position = |entry: &Entry| keys.iter().position(|key| **key == *entry.name);
                    entries.retain(|entry| position(entry).is_some());
                    entries.sort_by_cached_key(position);
                }
                let shown = entries.into_iter();
                let shown = shown.map(|one| show(context.version, with_synonyms, with_docs, one));
                result.with_configs(shown.collect())
            }
            Err(failure) => result
                .with_error_code(refused(context, ApiKey::DescribeConfigs, &failure))
                .with_error_message(Some(StrBytes::from_string(failure.message))),
        });
    }
    if context.version < WITH_SOURCES {
        for config in results.iter_mut().flat_map(|result| &mut result.configs) {
            config.config_source = i8::from(config.config_source == BY_DEFAULT);
        }
    }
    DescribeConfigsResponse::default().with_results(results)
}

fn entries(context: &Context, resource: &DescribeConfigsResource) -> Result<Vec<Entry>, Failure> {
    let name = resource.resource_name.as_str();
    may_configure(context, Operation::DescribeConfigs, resource.resource_type, name)?;
    match resource.resource_type {
        TOPIC => {
            check_topic_name(name)?;
            let image = context.broker.image();
            let topic = context.broker.find_topic(&image, name)?;
            let mut entries = Owned::by(topic).entries(&image);
            let mirror = image.mirrored(topic.id).and_then(|state| image.mirror(&state.mirror));
            entries.extend(mirror.map(|mirror| topic_configs::copy_of(&mirror.cluster_id)));
            Ok(entries)
        }
        // The default of all brokers: what was changed while they run.
        BROKER if name.is_empty() => Ok(broker_configs::of_cluster(&context.broker)),
        BROKER => {
            check_broker(context, name)?;
            Ok(broker_configs::entries(&context.broker))
        }
        BROKER_LOGGER => {
            check_broker(context, name)?;
            Ok(vec![broker_configs::root_logger()])
        }
        GROUP | CLIENT_METRICS if name.is_empty() => {
            Err(invalid("the name of a group or client metrics subscription must not be empty"))
        }
        GROUP => {
            let mut all = broker_configs::of_groups(&context.broker);
            all.extend(share::configs::entries(context, name));
            Ok(all)
        }
        CLIENT_METRICS => Ok(broker_configs::of_client_metrics()),
        other => Err(unknown_type(other)),
    }
}

/// Refuses what no rule allows, before any value is read.
fn may_configure(
    context: &Context,
    operation: Operation,
    resource_type: i8,
    name: &str,
) -> Result<(), Failure> {
    let resource = match resource_type {
        TOPIC => tidemark_service::topic(name),
        GROUP => tidemark_service::group(name),
        _ => CLUSTER,
    };
    context.broker.require(operation, resource)
}

fn check_broker(context: &Context, name: &str) -> Result<(), Failure> {
    if name == context.broker.id.to_string() {
        return Ok(());
    }
    Err(invalid(format!(
        "this is broker {}; send the request to broker {name:?}",
        context.broker.id
    )))
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, message)
}

fn unknown_type(resource_type: i8) -> Failure {
    invalid(format!("unsupported resource type {resource_type}"))
}

fn show(
    version: i16,
    with_synonyms: bool,
    with_docs: bool,
    entry: Entry,
) -> DescribeConfigsResourceResult {
    let text = StrBytes::from_string;
    let shown = DescribeConfigsResourceResult::default()
        .with_name(text(entry.name))
        .with_value(Some(text(entry.value)))
        .with_config_source(entry.source)
        .with_read_only(entry.is_read_only);
    let synonyms = entry.synonyms.into_iter().map(|(name, value, source)| {
        let synonym = DescribeConfigsSynonym::default().with_name(text(name));
        synonym.with_value(Some(text(value))).with_source(source)
    });
    let shown = if with_synonyms { shown.with_synonyms(synonyms.collect()) } else { shown };
    if version < WITH_KINDS {
        return shown;
    }
    // `ConfigType`.
    let value_type = match entry.value_type {
        ValueType::Boolean => 1,
        ValueType::String => 2,
        ValueType::Int => 3,
        ValueType::Long => 5,
        ValueType::Double => 6,
        ValueType::List => 7,
    };
    shown.with_config_type(value_type).with_documentation(with_docs.then(|| text(entry.doc)))
}

pub(crate) async fn alter_incrementally(
    context: Context,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut responses = Vec::with_capacity(request.resources.len());
    let resources = request.resources.iter();
    let repeated = repeated(resources.map(|one| (one.resource_type, one.resource_name.clone())));
    for resource in request.resources {
        let (kind, name) = (resource.resource_type, resource.resource_name);
        let names = resource.configs.iter().map(|one| &one.name);
        let checked = check_once(repeated.contains(&(kind, name.clone())), names);
        let altered = async {
            checked?;
            alter(&context, kind, &name, &resource.configs, request.validate_only).await
        };
        let answer = incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(kind)
            .with_resource_name(name.clone());
        responses.push(match altered.await {
            Ok(()) => answer.with_error_message(None),
            Err(failure) => answer
                .with_error_code(refused(&context, ApiKey::IncrementalAlterConfigs, &failure))
                .with_error_message(Some(StrBytes::from_string(topic_configs::explain(
                    failure,
                    resource.configs.iter().map(|one| one.name.as_str()),
                )))),
        });
    }
    IncrementalAlterConfigsResponse::default().with_responses(responses)
}

async fn alter(
    context: &Context,
    resource_type: i8,
    name: &str,
    configs: &[AlterableConfig],
    validate_only: bool,
) -> Result<(), Failure> {
    may_alter(context, resource_type, name)?;
    if resource_type == TOPIC {
        let image = context.broker.image();
        let topic = context.broker.find_topic(&image, name)?;
        let changes = Changes::of(configs, &image.effective_settings(topic).given)?;
        return alter_one_topic(context, name, changes, validate_only).await;
    }
    // Tools delete what they may have set before: there is nothing to do.
    let set = configs.iter().filter(|one| one.config_operation != DELETE);
    let options = AlterOptions { replaces: false, validate_only };
    match resource_type {
        BROKER => alter_broker(context, name, configs, options).await,
        GROUP => share::configs::alter(context, name, configs, options).await,
        BROKER_LOGGER | CLIENT_METRICS => match set.clone().next() {
            None => Ok(()),
            Some(first) => Err(broker_configs::fixed(&first.name)),
        },
        other => Err(unknown_type(other)),
    }
}

/// A denial is audited under the action that the request would have had.
fn may_alter(context: &Context, resource_type: i8, name: &str) -> Result<(), Failure> {
    let broker = match resource_type {
        TOPIC => context.broker.attempting(Action::TopicConfigure, name),
        GROUP => context.broker.attempting(Action::GroupConfigure, name),
        BROKER if name.is_empty() => {
            context.broker.attempting(Action::ClusterDefaults, CLUSTER_NAME)
        }
        _ => context.broker.attempting(Action::BrokerConfigure, name),
    };
    may_configure(
        &Context { broker, ..context.clone() },
        Operation::AlterConfigs,
        resource_type,
        name,
    )
}

/// Without a name, the resource is the default of all brokers.
async fn alter_broker(
    context: &Context,
    name: &str,
    configs: &[AlterableConfig],
    options: AlterOptions,
) -> Result<(), Failure> {
    if !name.is_empty() {
        check_broker(context, name)?;
    }
    Box::pin(broker_configs::alter(&context.broker, name.is_empty(), configs, options)).await
}

/// The older API: settings that the request does not name return to their defaults.
pub(crate) async fn alter_configs(
    context: Context,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut responses = Vec::with_capacity(request.resources.len());
    let resources = request.resources.iter();
    let repeated = repeated(resources.map(|one| (one.resource_type, one.resource_name.clone())));
    for resource in request.resources {
        let (kind, name) = (resource.resource_type, resource.resource_name);
        let names = resource.configs.iter().map(|one| &one.name);
        let checked = check_once(repeated.contains(&(kind, name.clone())), names);
        let altered = async {
            checked?;
            replace(&context, kind, &name, &resource.configs, request.validate_only).await
        }
        .await;
        let answer = alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(kind)
            .with_resource_name(name);
        responses.push(match altered {
            Ok(()) => answer.with_error_message(None),
            Err(failure) => answer
                .with_error_code(refused(&context, ApiKey::AlterConfigs, &failure))
                .with_error_message(Some(StrBytes::from_string(topic_configs::explain(
                    failure,
                    resource.configs.iter().map(|one| one.name.as_str()),
                )))),
        });
    }
    AlterConfigsResponse::default().with_responses(responses)
}

async fn replace(
    context: &Context,
    resource_type: i8,
    name: &str,
    configs: &[alter_configs_request::AlterableConfig],
    validate_only: bool,
) -> Result<(), Failure> {
    may_alter(context, resource_type, name)?;
    if resource_type == TOPIC {
        let named = configs.iter().map(|one| (one.name.as_str(), one.value.as_deref()));
        let set = topic_configs::settings(named, ErrorCode::InvalidRequest)?;
        let image = context.broker.image();
        let changes =
            Changes::replacing(set, &Owned::by(context.broker.find_topic(&image, name)?), &image);
        return alter_one_topic(context, name, changes, validate_only).await;
    }
    let set = configs.iter().map(|one| {
        let set = AlterableConfig::default().with_config_operation(SET);
        set.with_name(one.name.clone()).with_value(one.value.clone())
    });
    let set: Vec<_> = set.collect();
    let options = AlterOptions { replaces: true, validate_only };
    match resource_type {
        GROUP => share::configs::alter(context, name, &set, options).await,
        BROKER => alter_broker(context, name, &set, options).await,
        _ => alter(context, resource_type, name, &set, validate_only).await,
    }
}

/// What is there more than once.
fn repeated<T: Ord + Clone>(all: impl Iterator<Item = T>) -> BTreeSet<T> {
    let mut seen = BTreeSet::new();
    all.filter(|one| !seen.insert(one.clone())).collect()
}

/// Refuses a resource that a request names twice, and one with a setting that it names twice: which
/// of them counts?
fn check_once<'a>(
    is_repeated: bool,
    names: impl Iterator<Item = &'a StrBytes>,
) -> Result<(), Failure> {
    if is_repeated {
        return Err(invalid("the request names this resource more than once"));
    }
    match repeated(names).first() {
        Some(name) => {
            Err(invalid(format!("the request contains {:?} more than once", name.as_str())))
        }
        None => Ok(()),
    }
}

async fn alter_one_topic(
    context: &Context,
    name: &str,
    Changes { set, unset }: Changes,
    validate_only: bool,
) -> Result<(), Failure> {
    let name = name.to_owned();
    let request = AlterTopicRequest { name, set, unset, validate_only, timeout_ms: TIMEOUT_MS };
    alter_topic(context.broker.clone(), request).await.map(drop)
}

/// Which resources have settings. There are no client metrics.
pub(crate) async fn list_resources(
    context: Context,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    const ALL: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];
    if let Err(failure) = context.broker.require(Operation::DescribeConfigs, CLUSTER) {
        let code = refused(&context, ApiKey::ListConfigResources, &failure);
        return ListConfigResourcesResponse::default().with_error_code(code);
    }
    let wanted = match request.resource_types {
        _ if context.version < WITH_ALL_RESOURCES => vec![CLIENT_METRICS],
        types if types.is_empty() => ALL.to_vec(),
        types => types,
    };
    if wanted.iter().any(|one| !ALL.contains(one)) {
        let code = ResponseError::UnsupportedVersion.code();
        return ListConfigResourcesResponse::default().with_error_code(code);
    }
    let image = context.broker.image();
    let mut resources = Vec::new();
    for resource_type in distinct(wanted, |one| *one) {
        let names: Vec<String> = match resource_type {
            TOPIC => image
                .topics()
                .filter(|topic| tidemark_service::metadata::is_listed(&topic.name))
                .map(|topic| topic.name.to_string())
                .collect(),
            BROKER | BROKER_LOGGER => image.brokers().map(|broker| broker.id.to_string()).collect(),
            GROUP => image.configured_groups().map(|(group, _)| group.to_owned()).collect(),
            _ => Vec::new(),
        };
        resources.extend(names.into_iter().map(|name| {
            let resource = ConfigResource::default().with_resource_type(resource_type);
            resource.with_resource_name(StrBytes::from_string(name))
        }));
    }
    ListConfigResourcesResponse::default().with_config_resources(resources)
}
