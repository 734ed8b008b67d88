//! Changes a topic's settings. Responds once the topic's logs use them.

use tidemark_controller::{AlterTopic, Answer, Command, settings};
use tidemark_node::coordinators::topics::required_instead;
use tidemark_protocol::{
    ErrorCode, Failure,
    ids::AUDIT_TOPIC,
    is_internal_topic,
    messages::{AlterTopicRequest, AlterTopicResponse, Operation},
};

use crate::{Guarded, audit, require_bucket_for, topic, wrong_answer};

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
