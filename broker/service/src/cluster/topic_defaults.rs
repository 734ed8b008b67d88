//! Reads and changes the cluster-wide defaults of topic settings.

use std::sync::Arc;

use tidemark_controller::{
    ChangeTopicDefaults, DataRisk, Image, Submission, Topic, TopicDefaults,
    settings::{MIN_INSYNC_REPLICAS, Setting, SettingChanges},
};
use tidemark_node::membership::readiness::reach_active_controller;
use tidemark_protocol::{
    ErrorCode, Failure, is_internal_topic,
    messages::{Operation, TopicAtRisk, TopicDefault, TopicDefaultsRequest, TopicDefaultsResponse},
};
use tidemark_runtime::{
    config::{
        render_bytes,
        value::{Kind as _, Time},
    },
    long_scan::long_scan,
};
use tidemark_security::{access::CLUSTER, audit::Action};

use crate::{
    Guarded,
    audit::{Attempt, cluster::CLUSTER_NAME},
    timeout, topic as named,
};

/// Most topics at risk that a response lists.
const LISTED_MAX: usize = 1_000;

/// Serves [`TopicDefaultsRequest`].
pub async fn topic_defaults(
    broker: Guarded,
    request: TopicDefaultsRequest,
) -> Result<TopicDefaultsResponse, Failure> {
    if request.changes.is_empty() {
        broker.require(Operation::DescribeConfigs, CLUSTER)?;
        let image = broker.image();
        return Ok(describe(&broker, &image, &image, &SettingChanges::new()));
    }
    let mut attempt =
        broker.audit(Action::ClusterDefaults, CLUSTER_NAME).unless(request.validate_only);
    let outcome = alter(attempt.broker(), request, &mut attempt).await;
    attempt.end(outcome.as_ref().err());
    outcome
}

async fn alter(
    broker: Guarded,
    request: TopicDefaultsRequest,
    attempt: &mut Attempt,
) -> Result<TopicDefaultsResponse, Failure> {
    broker.require(Operation::AlterConfigs, CLUSTER)?;
    let written = request.changes.iter().map(|(name, value)| (&**name, value.as_deref()));
    let changes = TopicDefaults::changes(written)?;
    let before = latest_image(&broker, request.timeout_ms).await?;
    for setting in TopicDefaults::settings() {
        // Kafka's `AlterConfigs` unsets every default that it does not name.
        if let Some(new) = changes.get(setting.name)
            && (new.is_some() || before.topic_defaults().get(setting.name).is_some())
        {
            let old = describe_default(before.topic_defaults(), setting).value;
            attempt.note(setting.name, Some(old), new.as_ref());
        }
    }
    let change =
        ChangeTopicDefaults::Alter { changes: changes.clone(), may_delete: request.may_delete };
    let after = long_scan(before.topic_count(), || before.after_defaults_change(&change))?;
    if !request.validate_only {
        commit(&broker, &change, request.timeout_ms).await?;
    }
    Ok(describe(&broker, &before, &after, &changes))
}

/// The metadata with everything that is committed now. With older metadata, a preview would miss
/// topics, and a change could seem to be in effect already.
pub async fn latest_image(broker: &Guarded, timeout_ms: u32) -> Result<Arc<Image>, Failure> {
    let reached = tokio::time::timeout(timeout(timeout_ms), reach_active_controller(broker)).await;
    reached.map_err(|_elapsed| {
        let message = "the active controller cannot be reached, so nothing was changed; retry";
        Failure::new(ErrorCode::Timeout, message)
    })?;
    Ok(broker.image())
}

/// Submits a change, and waits until this broker's partitions use it.
pub async fn commit(
    broker: &Guarded,
    change: &ChangeTopicDefaults,
    timeout_ms: u32,
) -> Result<(), Failure> {
    let (submission, wait) = (Submission::ChangeTopicDefaults(change.clone()), timeout(timeout_ms));
    let is_done = |image: &Image| image.has_defaults_change(change);
    broker.control.submit_until(&submission, broker.images.clone(), is_done, wait).await?;
    if broker.config.roles.is_broker() {
        let (index, mut assigned) = (broker.image().metadata_index(), broker.assigned.clone());
        // The change is committed, even if this broker is slow to apply it or stops.
        drop(tokio::time::timeout(wait, assigned.wait_for(|assigned| *assigned >= index)).await);
    }
    Ok(())
}

fn describe(
    broker: &Guarded,
    before: &Image,
    after: &Image,
    changes: &SettingChanges,
) -> TopicDefaultsResponse {
    let mut response = TopicDefaultsResponse::default();
    for setting in TopicDefaults::settings() {
        let is_named = changes.contains_key(setting.name);
        let has_effect = TopicDefaults::settings_with_effect().any(|it| it.name == setting.name);
        if has_effect || is_named || after.topic_defaults().get(setting.name).is_some() {
            let mut default = describe_default(after.topic_defaults(), setting);
            default.previous =
                is_named.then(|| describe_default(before.topic_defaults(), setting).value);
            response.defaults.push(default);
        }
    }
    response.warnings = after.configured_defaults_warnings();
    response.warnings.extend(after.default_rack_warnings());
    if !changes.is_empty() {
        long_scan(before.topic_count(), || {
            add_topics(broker, before, after, changes, &mut response);
        });
    }
    response
}

fn describe_default(defaults: &TopicDefaults, setting: &Setting) -> TopicDefault {
    let built_in = if setting.name == MIN_INSYNC_REPLICAS { "majority" } else { setting.default };
    let values = defaults.values(setting.name).map(|(source, value)| (source.name(), value));
    let values = values.chain([("default", built_in)]);
    let mut values = values.map(|(source, value)| (source.to_owned(), value.to_owned()));
    let mut default = TopicDefault::default();
    (default.name, default.kafka_name) =
        (setting.name.to_owned(), setting.broker_name().to_owned());
    (default.source, default.value) = values.next().expect("there is a built-in default");
    default.overrides = values.collect();
    default
}

/// Counts the topics that the change affects, and lists those at risk.
fn add_topics(
    broker: &Guarded,
    before: &Image,
    after: &Image,
    changes: &SettingChanges,
    response: &mut TopicDefaultsResponse,
) {
    let overrides = |topic: &Topic, name: &String| {
        topic.given.contains_key(name) || !after.inherits((topic.id, &topic.name), name)
    };
    let is_new = |name| before.topic_defaults().get(name) != after.topic_defaults().get(name);
    for topic in after.topics_by_id().filter(|topic| !is_internal_topic(&topic.name)) {
        let is_changed = changes.keys().any(|name| is_new(name) && !overrides(topic, name));
        response.topics_changed += u32::from(is_changed);
        response.topics_overriding += u32::from(changes.keys().any(|name| overrides(topic, name)));
    }
    for (topic, risks) in before.topics_at_risk(after) {
        response.topics_at_risk += 1;
        if response.at_risk.len() < LISTED_MAX
            && broker.may(before, Operation::Describe, named(&topic.name))
        {
            let effects = risks.into_iter().map(describe_risk).collect();
            response.at_risk.push(TopicAtRisk::new(topic.name.to_string(), effects));
        }
    }
}

fn describe_risk(risk: DataRisk) -> String {
    risk.effect(|age| Time::render(&age), render_bytes)
}
