//! Presents the controller quorum as Kafka's tools expect it: as the replicas of one partition.

use tidemark_protocol::{
    kafka::{
        ResponseError, StrBytes,
        messages::{
            ApiKey, DescribeQuorumRequest, DescribeQuorumResponse, describe_quorum_request,
            describe_quorum_response::{Listener, Node, PartitionData, ReplicaState, TopicData},
        },
    },
    messages::{self, QuorumMember},
};
use tidemark_service::cluster::quorum::describe_quorum_anywhere;
use uuid::Uuid;

use crate::{Context, metadata::number, reply::refused, signed};

/// The topic that stands for the log of metadata. Its name is Kafka's.
const METADATA: &str = "__cluster_metadata";
/// First versions that have these fields.
const WITH_TIMES: i16 = 1;
const WITH_NODES: i16 = 2;
const NO_TIME: i64 = -1;
const LISTENER: &str = "CONTROLLER";

pub(crate) async fn describe(
    context: Context,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let asked = messages::DescribeQuorumRequest::default();
    let finding = async {
        // A mirror learns from this that its source is cut off, whatever its ACLs.
        context.broker.require_connected()?;
        describe_quorum_anywhere(context.broker.clone(), asked).await
    };
    let found = match finding.await {
        Ok(found) => found,
        Err(failure) => {
            let response = DescribeQuorumResponse::default().with_error_code(refused(
                &context,
                ApiKey::DescribeQuorum,
                &failure,
            ));
            let message = Some(StrBytes::from_string(failure.message));
            return if context.version >= WITH_NODES {
                response.with_error_message(message)
            } else {
                response
            };
        }
    };
    let topics = request.topics.into_iter().map(|topic| {
        let partitions =
            topic.partitions.iter().map(|asked| partition(&context, &topic, asked, &found));
        let partitions = partitions.collect();
        TopicData::default().with_topic_name(topic.topic_name).with_partitions(partitions)
    });
    let topics: Vec<_> = topics.collect();
    let is_known = topics.iter().flat_map(|topic| &topic.partitions).all(|one| one.error_code == 0);
    let response = DescribeQuorumResponse::default().with_topics(topics);
    if context.version < WITH_NODES {
        return response;
    }
    let nodes = found.members.iter().filter(|_| is_known).filter_map(node);
    response.with_error_message(Some(StrBytes::default())).with_nodes(nodes.collect())
}

fn partition(
    context: &Context,
    topic: &describe_quorum_request::TopicData,
    asked: &describe_quorum_request::PartitionData,
    found: &messages::DescribeQuorumResponse,
) -> PartitionData {
    let answer = PartitionData::default().with_partition_index(asked.partition_index);
    if topic.topic_name.as_str() != METADATA || asked.partition_index != 0 {
        let message = format!("the metadata log is partition 0 of {METADATA}");
        let message = (context.version >= WITH_NODES).then(|| StrBytes::from_string(message));
        return answer
            .with_error_code(ResponseError::UnknownTopicOrPartition.code())
            .with_error_message(message);
    }
    let now = context.broker.clock.wall_ms();
    let replicas = |are_voters| {
        let members = found.members.iter().filter(|one| one.is_voter == are_voters);
        members.map(|one| replica(context.version, one, found, now)).collect()
    };
    answer
        .with_leader_id(number(Some(found.leader)).into())
        .with_leader_epoch(i32::try_from(found.term).unwrap_or(i32::MAX))
        .with_high_watermark(signed(found.committed_index))
        .with_current_voters(replicas(true))
        .with_observers(replicas(false))
}

/// The times say what the active controller knows: who is there, and who has everything.
fn replica(
    version: i16,
    member: &QuorumMember,
    found: &messages::DescribeQuorumResponse,
    now: i64,
) -> ReplicaState {
    let state = ReplicaState::default()
        .with_replica_id(number(Some(member.id.node)).into())
        .with_log_end_offset(signed(member.log_end_index));
    let state = if version >= WITH_TIMES {
        let is_caught_up = member.is_alive && member.log_end_index >= found.committed_index;
        state
            .with_last_fetch_timestamp(if member.is_alive { now } else { NO_TIME })
            .with_last_caught_up_timestamp(if is_caught_up { now } else { NO_TIME })
    } else {
        state
    };
    if version >= WITH_NODES {
        state.with_replica_directory_id(Uuid::from_bytes(member.id.directory.0))
    } else {
        state
    }
}

fn node(member: &QuorumMember) -> Option<Node> {
    let (host, port) = member.address.rsplit_once(':')?;
    let listener = Listener::default()
        .with_name(StrBytes::from_static_str(LISTENER))
        .with_host(StrBytes::from_string(host.to_owned()))
        .with_port(port.parse().ok()?);
    Some(
        Node::default()
            .with_node_id(number(Some(member.id.node)).into())
            .with_listeners(vec![listener]),
    )
}
