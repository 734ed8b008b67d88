//! Adds partitions to a topic. Responds once they accept records.

use tidemark_controller::{AddPartitions, Answer, Command};
use tidemark_protocol::{
    BrokerId, Failure,
    messages::{AddPartitionsRequest, AddPartitionsResponse, Operation},
};

use crate::{Guarded, audit, refuse_internal, require_disk, topic, wrong_answer};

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
