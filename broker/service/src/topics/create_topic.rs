//! Creates a topic. Responds once it accepts records.

use tidemark_controller::{Answer, Command, CreateTopic, settings};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, TopicId,
    messages::{CreateTopicRequest, CreateTopicResponse, Operation},
};

use crate::{
    Guarded, audit, refuse_internal, require_bucket_for, require_disk, topic, wrong_answer,
};

pub async fn create_topic(
    broker: Guarded,
    request: CreateTopicRequest,
) -> Result<CreateTopicResponse, Failure> {
    if request.replication_factor.is_none() {
        // These callers retry, and learn the reason if they give up. Kafka's `CreateTopics` waits instead.
        broker.require_formed()?;
    }
    create_placed(broker, request, Vec::new()).await
}

/// `replicas` places those of each partition, leader first. Empty: the cluster places them.
pub async fn create_placed(
    broker: Guarded,
    request: CreateTopicRequest,
    replicas: Vec<Vec<BrokerId>>,
) -> Result<CreateTopicResponse, Failure> {
    let attempt = audit::topics::create(&broker, &request);
    attempt.run_and(|broker| create(broker, request, replicas), audit::topics::created).await
}

async fn create(
    broker: Guarded,
    request: CreateTopicRequest,
    replicas: Vec<Vec<BrokerId>>,
) -> Result<CreateTopicResponse, Failure> {
    may_create(&broker, &request.name)?;
    refuse_internal(broker.image().real_name(&request.name), "created")?;
    if !request.validate_only {
        require_disk(&broker)?;
    }
    let given = settings::canonical(&request.settings)?;
    require_bucket_for(&broker, &given)?;
    if request.replication_factor.is_none() {
        broker.await_formed(request.timeout_ms).await?;
    }
    let id = TopicId(broker.tasks.random_id().into_bytes());
    let command = CreateTopic {
        name: request.name.clone(),
        id,
        partitions: request.partitions.unwrap_or(broker.config.default_partitions),
        replication_factor: request.replication_factor.unwrap_or_else(|| broker.default_replicas()),
        settings: settings::understood(&given),
        seed: broker.tasks.random_seed(),
        validate_only: request.validate_only,
        given: Some(given),
        replicas,
    };
    let answer = broker.change_metadata(Command::CreateTopic(command), request.timeout_ms).await?;
    let Answer::TopicCreated(mut response) = answer else { return Err(wrong_answer(&answer)) };
    broker.hide_settings(&broker.image(), &request.name, &mut response.settings);
    if !request.validate_only && broker.partitions_missing(id) {
        let message = "the topic was created, but its logs could not be; see the broker's log";
        // Not a retriable code: a retry would report that the topic exists.
        return Err(Failure::new(ErrorCode::StorageFailed, message));
    }
    Ok(response)
}

/// Refuses a topic that no rule allows the caller to create.
pub fn may_create(broker: &Guarded, name: &str) -> Result<(), Failure> {
    broker.require_request(Operation::Create, topic(name))
}
