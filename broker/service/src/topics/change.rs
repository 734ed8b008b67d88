//! Changes a topic's settings, adds partitions to it, and deletes it.

use tidemark_controller::{AddPartitions, AlterTopic, Answer, Command, DeleteTopic, settings};
use tidemark_node::coordinators::topics::required_instead;
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure,
    ids::AUDIT_TOPIC,
    is_internal_topic,
    messages::{
        AddPartitionsRequest, AddPartitionsResponse, AlterTopicRequest, AlterTopicResponse,
        DeleteTopicRequest, DeleteTopicResponse, Operation,
    },
};
use tidemark_security::access::CLUSTER;

use crate::{
    Guarded, audit, refuse_internal, require_bucket_for, require_disk, topic, wrong_answer,
};

/// Changes a topic's settings. Responds once the topic's logs use them.
pub async fn alter_topic(
    broker: Guarded,
    request: AlterTopicRequest,
) -> Result<AlterTopicResponse, Failure> {
    audit::topics::alter(&broker, &request).run(|broker| alter(broker, request)).await
}

async fn alter(broker: Guarded, request: AlterTopicRequest) -> Result<AlterTopicResponse, Failure> {
    // Before any value is read.
    broker.require(Operation::AlterConfigs, topic(&request.name))?;
    if broker.image().real_name(&request.name) == AUDIT_TOPIC {
        let message = "clients cannot change the audit topic; the nodes' settings `audit_retention` \
                       and `audit_retention_bytes` set its retention";
        return Err(Failure::new(ErrorCode::InvalidConfig, message));
    }
    let given = settings::changes(&request.set, &request.unset)?;
    for (name, value) in given.iter().filter(|_| is_internal_topic(&request.name)) {
        if let Some(required) = required_instead(name, value.as_deref()) {
            let message = format!(
                "{} must keep `{name}={required}`, or the cluster could lose the state in it",
                request.name
            );
            return Err(Failure::new(ErrorCode::InvalidConfig, message));
        }
    }
    let set = given.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
    let set = set.collect();
    require_bucket_for(&broker, &set)?;
    let unset = given.iter().filter(|(name, value)| value.is_none() && settings::is_original(name));
    let command = AlterTopic {
        name: request.name.clone(),
        set: settings::understood(&set),
        unset: unset.map(|(name, _)| name.clone()).collect(),
        validate_only: request.validate_only,
        given: Some(given),
    };
    let command = Command::AlterTopic(command);
    match broker.change_topic(&request.name, command, request.timeout_ms).await? {
        Answer::TopicAltered(mut response) => {
            broker.hide_settings(&broker.image(), &request.name, &mut response.settings);
            Ok(response)
        }
        other => Err(wrong_answer(&other)),
    }
}

/// Adds partitions to a topic. Responds once they accept records.
pub async fn add_partitions(
    broker: Guarded,
    request: AddPartitionsRequest,
) -> Result<AddPartitionsResponse, Failure> {
    add_placed(broker, request, Vec::new()).await
}

/// `replicas` places those of each new partition, leader first. Empty: the cluster places them.
pub async fn add_placed(
    broker: Guarded,
    request: AddPartitionsRequest,
    replicas: Vec<Vec<BrokerId>>,
) -> Result<AddPartitionsResponse, Failure> {
    audit::topics::add_partitions(&broker, &request)
        .run(|broker| add(broker, request, replicas))
        .await
}

async fn add(
    broker: Guarded,
    request: AddPartitionsRequest,
    replicas: Vec<Vec<BrokerId>>,
) -> Result<AddPartitionsResponse, Failure> {
    broker.require(Operation::Alter, topic(&request.name))?;
    refuse_internal(broker.image().real_name(&request.name), "given more partitions")?;
    if !request.validate_only {
        require_disk(&broker)?;
    }
    let command = AddPartitions {
        name: request.name.clone(),
        partitions: request.partitions,
        seed: broker.tasks.random_seed(),
        validate_only: request.validate_only,
        replicas,
    };
    let command = Command::AddPartitions(command);
    let answer = broker.change_topic(&request.name, command, request.timeout_ms).await?;
    let Answer::PartitionsAdded(response) = answer else { return Err(wrong_answer(&answer)) };
    Ok(response)
}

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
