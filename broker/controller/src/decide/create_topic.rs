//! Creates a topic with its partitions.

use tidemark_protocol::{
    ErrorCode, Failure, TopicId, ids::AUDIT_TOPIC, messages::CreateTopicResponse,
};

use super::{new_partitions, placement};
use crate::{
    assignment::{assign, candidates_for},
    command::{Answer, CreateTopic},
    definitions::REPLICAS_MAX,
    image::{Image, Topic},
    leader_racks::LeaderRacks,
    names::check_topic_name,
    record::{Decision, Record},
    settings,
};

pub(super) fn decide(image: &Image, command: &CreateTopic) -> Result<Decision, Failure> {
    let CreateTopic { name, id, partitions, replication_factor, .. } = command;
    // Brokers refuse this name to their clients, like those of the other internal topics.
    if name != AUDIT_TOPIC {
        check_topic_name(name)?;
    }
    if let Some(topic) = image.topic(name) {
        if topic.id == *id {
            return Ok((Vec::new(), created_before(image, topic)));
        }
        let message =
            format!("topic {name:?} already exists; choose another name, or delete it first");
        return Err(Failure::new(ErrorCode::TopicExists, message));
    }
    if *id == TopicId::ZERO || image.topic_by_id(*id).is_some() {
        let message = format!("topic id {id} is reserved or in use; choose another at random");
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    image.check_partition_count(*partitions, *partitions)?;
    if !(1..=REPLICAS_MAX).contains(replication_factor) {
        let message =
            format!("a partition must have 1 to {REPLICAS_MAX} replicas, not {replication_factor}");
        return Err(Failure::new(ErrorCode::InvalidPartitions, message));
    }
    let given = settings::canonical(command.given.as_ref().unwrap_or(&command.settings))?;
    let minimum = settings::default_minimum((*replication_factor).into());
    let settings = settings::in_force(&given, minimum);
    let effective = image.with_inherited(*id, name, &settings, &given);
    let racks = LeaderRacks::of(&effective.given);
    let replicas = if command.replicas.is_empty() {
        let places = candidates_for(image, (*replication_factor).into())?;
        assign(&places, 0..*partitions, (*replication_factor).into(), command.seed, racks)
    } else {
        let factor = (*replication_factor).into();
        placement::check_new(image, &command.replicas, 0..*partitions, factor)?;
        command.replicas.clone()
    };
    effective.check_together()?;
    let mut response = CreateTopicResponse {
        id: TopicId::ZERO,
        partitions: *partitions,
        replication_factor: *replication_factor,
        settings: effective.shown(),
    };
    if command.validate_only {
        return Ok((Vec::new(), Answer::TopicCreated(response)));
    }
    response.id = *id;
    let config = effective.config()?;
    let (name, given) = (name.clone(), Some(given));
    let mut records = vec![Record::TopicCreated { id: *id, name, settings, given }];
    records.extend(new_partitions(image, *id, &config, racks, 0, replicas));
    Ok((records, Answer::TopicCreated(response)))
}

/// Topic ids are never reused: a command with the id of the existing topic is a repetition whose
/// first answer was lost.
fn created_before(image: &Image, topic: &Topic) -> Answer {
    let replicas = topic.partitions.iter().map(|it| it.target_replicas().count()).max();
    Answer::TopicCreated(CreateTopicResponse {
        id: topic.id,
        partitions: u32::try_from(topic.partitions.len()).expect("bounded when it was created"),
        replication_factor: u16::try_from(replicas.unwrap_or(0))
            .expect("bounded when replicas are assigned"),
        settings: image.effective_settings(topic).shown(),
    })
}
