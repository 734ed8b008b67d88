//! Changes a topic's settings, adds partitions to it, and deletes it.

use tidemark_controller::{AddPartitions, AlterTopic, Answer, Command, DeleteTopic, settings};
use tidemark_node::{
    bucket::{closing, is_copied},
    coordinators::topics::required_instead,
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, TopicId,
    ids::AUDIT_TOPIC,
    is_internal_topic,
    messages::{
        AddPartitionsRequest, AddPartitionsResponse, AlterTopicRequest, AlterTopicResponse,
        DeleteTopicRequest, DeleteTopicResponse, Operation,
    },
};
use tidemark_security::access::CLUSTER;
use tokio::time::Instant;

use crate::{
    Guarded, audit, refuse_internal, require_bucket_for, require_disk, timeout, topic, wrong_answer,
};

/// Changes a topic's settings. Responds once the topic's logs use them.
pub async fn alter_topic(
    broker: Guarded,
    request: AlterTopicRequest,
) -> Result<AlterTopicResponse, Failure> {
    audit::topics::alter(&broker, &request).run(|broker| alter(broker, request)).await
}

async fn alter(broker: Guarded, request: AlterTopicRequest) -> Result<AlterTopicResponse, Failure> {
    // The ACL is checked before any value is read.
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
    let known = broker.image().topic(&request.name).map(|topic| (topic.id, is_copied(topic)));
    let deletion = DeleteTopic {
        id: request.id,
        known: known.map(|(id, _)| id),
        ..DeleteTopic::by_name(&request.name)
    };
    let is_backed_up = |(id, is_copied): &(TopicId, bool)| {
        *is_copied && broker.bucket.is_some() && request.id.is_none_or(|wanted| wanted == *id)
    };
    let Some((id, _)) = known.filter(is_backed_up) else {
        return submit_deletion(&broker, deletion, request.timeout_ms).await;
    };
    let deadline = Instant::now() + timeout(request.timeout_ms) / 2;
    let (mut response, backup) = loop {
        let uploaded =
            closing::close(&broker, id, deadline, request.accepts_backup_problem).await?;
        let leaderships = uploaded.as_ref().ok().map(|it| it.leaderships);
        let deletion = DeleteTopic { id: Some(id), leaderships, ..deletion.clone() };
        match (submit_deletion(&broker, deletion, request.timeout_ms).await, uploaded) {
            // A new leader may have taken records.
            (Err(failure), _) if failure.code == ErrorCode::InvalidUpdateVersion => {}
            (deleted, Ok(uploaded)) => break (deleted?, uploaded.record(&broker).await),
            (deleted, Err(why)) => break (deleted?, Err(why)),
        }
    };
    if let Err(why) = backup {
        tracing::warn!(
            topic = request.name,
            why,
            "the backup may lack a deleted topic's last records"
        );
        response.backup_problem = Some(why);
    }
    Ok(response)
}

async fn submit_deletion(
    broker: &Guarded,
    deletion: DeleteTopic,
    timeout_ms: u32,
) -> Result<DeleteTopicResponse, Failure> {
    let name = deletion.name.clone();
    match broker.change_topic(&name, Command::DeleteTopic(deletion), timeout_ms).await? {
        Answer::TopicDeleted(response) => {
            Ok(DeleteTopicResponse { knows_backup: true, ..response })
        }
        other => Err(wrong_answer(&other)),
    }
}
