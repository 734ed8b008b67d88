//! Deletes a topic and its data.

use tidemark_protocol::{ErrorCode, Failure, messages::DeleteTopicResponse};

use crate::{
    command::{Answer, DeleteTopic},
    image::Image,
    record::{Decision, Record},
};

pub(super) fn decide(image: &Image, command: &DeleteTopic) -> Result<Decision, Failure> {
    if command.is_repeated
        && let Some(id) = command.id.or(command.known)
        && image.topic_by_id(id).is_none()
    {
        // The first attempt has deleted it. A topic that has the name now is newer, and stays.
        return Ok((Vec::new(), Answer::TopicDeleted(DeleteTopicResponse::new(id))));
    }
    let topic = image.require_topic(&command.name)?;
    if let Some(id) = command.id.filter(|id| *id != topic.id) {
        let message = format!(
            "topic {:?} has id {} now, not {id}: it was deleted and created again",
            topic.name, topic.id
        );
        return Err(Failure::new(ErrorCode::UnknownTopicOrPartition, message));
    }
    if command.leaderships.is_some_and(|expected| expected != topic.leaderships()) {
        let message = format!("a leader of topic {:?} has changed since it was closed", topic.name);
        return Err(Failure::new(ErrorCode::InvalidUpdateVersion, message));
    }
    let mut records = vec![Record::TopicDeleted { topic_id: topic.id }];
    records.extend(image.remember_deletion(topic));
    Ok((records, Answer::TopicDeleted(DeleteTopicResponse::new(topic.id))))
}
