//! The audit events of topics.

use tidemark_controller::{Topic, settings};
use tidemark_protocol::messages::{
    AddPartitionsRequest, AlterTopicRequest, CreateTopicRequest, CreateTopicResponse,
    DeleteRecordsPartition, TopicSettings,
};
use tidemark_security::audit::Action;

use super::{Attempt, NONE, partition_name, topic_name};
use crate::Guarded;

pub(crate) fn create(broker: &Guarded, request: &CreateTopicRequest) -> Attempt {
    let mut attempt = broker.audit(Action::TopicCreate, &request.name);
    // The value of a setting that does not exist here may be a password.
    for (name, value) in &settings::canonical(&request.settings).unwrap_or_default() {
        attempt.note(name, NONE, Some(value));
    }
    attempt.unless(request.validate_only)
}

pub(crate) fn created(attempt: &mut Attempt, response: &CreateTopicResponse) {
    attempt.note("partitions", NONE, Some(response.partitions));
    attempt.note("replication_factor", NONE, Some(response.replication_factor));
    attempt.note("id", NONE, Some(response.id));
}

pub(crate) fn delete(broker: &Guarded, name: &str) -> Attempt {
    let mut attempt = broker.audit(Action::TopicDelete, name);
    if let Some(topic) = broker.image().topic(name) {
        for (name, value) in &topic.given {
            attempt.note(name, Some(value), NONE);
        }
        let replicas = topic.partitions.first().map(|first| first.target_replicas().count());
        attempt.note("partitions", Some(topic.partition_count()), NONE);
        attempt.note("replication_factor", replicas, NONE);
        attempt.note("id", Some(topic.id), NONE);
    }
    attempt
}

pub fn alter(broker: &Guarded, request: &AlterTopicRequest) -> Attempt {
    let mut attempt = broker.audit(Action::TopicConfigure, &request.name);
    let image = broker.image();
    let topic = image.topic(&request.name);
    let before = topic.map_or_default(|topic| in_force(topic));
    for (name, value) in &settings::changes(&request.set, &request.unset).unwrap_or_default() {
        // Kafka's `AlterConfigs` unsets every setting that it does not name.
        if value.is_some() || topic.is_some_and(|topic| topic.given.contains_key(name)) {
            attempt.note(name, before.get(name), value.as_ref());
        }
    }
    attempt.unless(request.validate_only)
}

fn in_force(topic: &Topic) -> TopicSettings {
    let described = settings::describe(&topic.metadata().settings);
    described.into_iter().map(|setting| (setting.name, setting.value)).collect()
}

pub fn add_partitions(broker: &Guarded, request: &AddPartitionsRequest) -> Attempt {
    let before = broker.image().topic(&request.name).map(|topic| topic.partition_count());
    let attempt = broker.audit(Action::TopicAddPartitions, &request.name);
    attempt.with("partitions", before, Some(request.partitions)).unless(request.validate_only)
}

/// Also returns a function that adds the new log start offset.
pub(crate) fn trim(
    broker: &Guarded,
    wanted: &DeleteRecordsPartition,
) -> (Attempt, impl FnOnce(&mut Attempt, &u64) + use<>) {
    let (image, id) = (broker.image(), wanted.partition);
    let name = partition_name(&image, id);
    let before = broker.partitions.get(id).map(|view| view.log_start_offset());
    let asked = wanted.before_offset.map_or("end".to_owned(), |offset| offset.to_string());
    let attempt = broker.audit(Action::TopicTrim, &topic_name(&image, id.topic_id));
    (attempt.with(&name, before, Some(asked)), move |attempt: &mut Attempt, start: &u64| {
        attempt.clear();
        attempt.note(&name, before, Some(start));
    })
}
