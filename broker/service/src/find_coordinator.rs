//! Finds a coordinator: the leader of the internal topic's partition that a group or transactional
//! id belongs to.

use tidemark_cluster::presence::leaders_decided;
use tidemark_controller::Image;
use tidemark_node::coordinators::topics::{GROUPS, TRANSACTIONS, ensure, partition_of};
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    messages::{CoordinatorKind, FindCoordinatorRequest, FindCoordinatorResponse, Operation},
};

use crate::{Guarded, broker::Broker, group, transactional_id};

/// Finds the coordinator for a client that turns to it next. A client that has just lost its coordinator
/// must not be sent back to it, so this waits for the controller's decision.
pub async fn find_coordinator(
    broker: Guarded,
    request: FindCoordinatorRequest,
) -> Result<FindCoordinatorResponse, Failure> {
    // Before the internal topic is made, which the first request does.
    broker.require(
        Operation::Describe,
        match request.kind {
            CoordinatorKind::Group => group(&request.key),
            CoordinatorKind::Transaction => transactional_id(&request.key),
        },
    )?;
    let FindCoordinatorResponse { partition, .. } = known_coordinator(&broker, &request).await?;
    let leader = |image: &Image| {
        let leader = image.partition(partition).and_then(|partition| partition.leader);
        leader.into_iter().collect()
    };
    leaders_decided(broker.control.peers(), broker.id, broker.images.clone(), leader).await;
    known_coordinator(&broker, &request).await
}

/// The coordinator as the metadata here says. It may be dead.
pub async fn known_coordinator(
    broker: &Broker,
    request: &FindCoordinatorRequest,
) -> Result<FindCoordinatorResponse, Failure> {
    let name = match request.kind {
        CoordinatorKind::Group => GROUPS,
        CoordinatorKind::Transaction => TRANSACTIONS,
    };
    let topic_id = ensure(broker, name, request.timeout_ms).await?;
    let image = broker.image();
    let not_ready = |message: String| Failure::new(ErrorCode::NotReady, message);
    let topic = image.topic_by_id(topic_id);
    let topic =
        topic.ok_or_else(|| not_ready(format!("{name} is not in this broker's metadata yet")))?;
    let partition = partition_of(topic, &request.key);
    let state = topic.partition(partition).expect("it was taken modulo their number");
    let leader = state.leader;
    let leader = leader.ok_or_else(|| not_ready(format!("{name}/{partition} has no leader")))?;
    Ok(FindCoordinatorResponse {
        broker: leader,
        partition: TopicPartition { topic_id, partition },
        leader_epoch: state.leader_epoch,
    })
}
