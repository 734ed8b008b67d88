//! Deletes a topic. Responds once its files are gone.

use tidemark_controller::{Answer, Command, DeleteTopic};
use tidemark_protocol::{
    Failure,
    messages::{DeleteTopicRequest, DeleteTopicResponse, Operation},
};
use tidemark_security::access::CLUSTER;

use crate::{Guarded, audit, refuse_internal, topic, wrong_answer};

/// As in Kafka, `Delete` on the cluster covers every topic, whatever the ACLs of the topic say.
pub fn may_delete_any(broker: &Guarded) -> bool {
    broker.caller().may(broker.image().access(), Operation::Delete, CLUSTER)
}

pub async fn delete_topic(
    broker: Guarded,
    request: DeleteTopicRequest,
) -> Result<DeleteTopicResponse, Failure> {
    audit::topics::delete(&broker, &request.name).run(|broker| delete(broker, request)).await
}

async fn delete(
    broker: Guarded,
    request: DeleteTopicRequest,
) -> Result<DeleteTopicResponse, Failure> {
    broker.require_request(Operation::Delete, topic(&request.name))?;
    refuse_internal(broker.image().real_name(&request.name), "deleted")?;
    let known = broker.image().topic(&request.name).map(|topic| topic.id);
    let command = DeleteTopic { id: request.id, known, ..DeleteTopic::by_name(&request.name) };
    let command = Command::DeleteTopic(command);
    match broker.change_topic(&request.name, command, request.timeout_ms).await? {
        Answer::TopicDeleted(response) => Ok(response),
        other => Err(wrong_answer(&other)),
    }
}
