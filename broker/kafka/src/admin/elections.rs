//! `ElectLeaders`: elects the preferred replica or, for leaderless partitions, any live replica.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_controller::Image;
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, TopicPartition,
    kafka::{
        ResponseError, StrBytes,
        messages::{
            ApiKey, ElectLeadersRequest, ElectLeadersResponse, TopicName,
            elect_leaders_request::TopicPartitions,
            elect_leaders_response::{PartitionResult, ReplicaElectionResult},
        },
    },
    messages::{self, Election, Operation},
};
use tidemark_security::{access::CLUSTER, audit::Action};
use tidemark_service::{audit::cluster::CLUSTER_NAME, cluster::elect_leaders::elect_leaders};

use crate::{Context, reply::refused};

/// First version with a kind of election.
const WITH_KIND: i16 = 1;
const PREFERRED: i8 = 0;

/// New leaders, or why there are none.
type Elected = BTreeMap<TopicPartition, Result<BrokerId, Failure>>;
/// Why a partition has no new leader: Kafka's code, and a sentence.
type FramingError = (ResponseError, String);

pub(crate) async fn elect(context: Context, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let is_preferred = context.version < WITH_KIND || request.election_type == PREFERRED;
    let election = if is_preferred { Election::Preferred } else { Election::Unclean };
    let image = context.broker.image();
    let topics = request.topic_partitions.as_deref();
    let wanted = topics.map(|topics| {
        let named =
            topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, *it)));
        let needed = named.filter_map(|(topic, index)| find(&image, topic, index, election).ok());
        needed.collect::<BTreeSet<_>>()
    });
    let may_elect = context
        .broker
        .attempting(Action::PartitionElect, CLUSTER_NAME)
        .require(Operation::Alter, CLUSTER);
    let elected = async {
        may_elect?;
        ask(&context, election, wanted, request.timeout_ms).await
    };
    let elected = match elected.await {
        Ok(elected) => elected,
        Err(failure) => {
            let code = refused(&context, ApiKey::ElectLeaders, &failure);
            let code = if context.version >= WITH_KIND { code } else { 0 };
            return ElectLeadersResponse::default().with_error_code(code);
        }
    };
    let Some(topics) = topics else {
        return ElectLeadersResponse::default()
            .with_replica_election_results(of_all(&context, elected, election));
    };
    let results = topics.iter().map(|topic| {
        let answers = topic.partitions.iter().map(|index| {
            let outcome = find(&image, topic, *index, election).and_then(|id| {
                let unanswered = || {
                    let message = format!("the controller returned no result for {id}");
                    (ResponseError::UnknownServerError, message)
                };
                let outcome = elected.get(&id).ok_or_else(unanswered)?;
                outcome.as_ref().map_err(|failure| refusal(&context, election, failure))
            });
            answer(*index, outcome.map(drop))
        });
        ReplicaElectionResult::default()
            .with_topic(topic.topic.clone())
            .with_partition_result(answers.collect())
    });
    ElectLeadersResponse::default().with_replica_election_results(results.collect())
}

/// Elects leaders for these partitions; `None`: for all that need one.
async fn ask(
    context: &Context,
    election: Election,
    wanted: Option<BTreeSet<TopicPartition>>,
    timeout_ms: i32,
) -> Result<Elected, Failure> {
    // To the service, no partitions are all.
    if wanted.as_ref().is_some_and(BTreeSet::is_empty) {
        return Ok(Elected::new());
    }
    let request = messages::ElectLeadersRequest {
        election,
        partitions: wanted.into_iter().flatten().collect(),
        to: None,
        timeout_ms: crate::timeout_ms(timeout_ms),
    };
    let elected = elect_leaders(context.broker.clone(), request).await?;
    Ok(elected.partitions.into_iter().collect())
}

/// The partition, if it is there and needs the election.
fn find(
    image: &Image,
    topic: &TopicPartitions,
    index: i32,
    election: Election,
) -> Result<TopicPartition, FramingError> {
    let unknown = |message| (ResponseError::UnknownTopicOrPartition, message);
    let name = &*topic.topic;
    let found = image.topic(name).ok_or_else(|| unknown(format!("No such topic as {name}")))?;
    let partition = unsigned_index(index).and_then(|index| Some((index, found.partition(index)?)));
    let (index, partition) =
        partition.ok_or_else(|| unknown(format!("No such partition as {name}-{index}")))?;
    let has_its_leader = match election {
        Election::Preferred => partition.leader == partition.replicas.first().copied(),
        Election::Unclean | Election::Transfer => partition.leader.is_some(),
    };
    if has_its_leader {
        let message = "Leader election not needed for topic partition.";
        return Err((ResponseError::ElectionNotNeeded, message.to_owned()));
    }
    Ok(TopicPartition { topic_id: found.id, partition: index })
}

fn unsigned_index(index: i32) -> Option<u32> {
    u32::try_from(index).ok()
}

/// Partitions that have another leader now, by topic.
fn of_all(context: &Context, elected: Elected, election: Election) -> Vec<ReplicaElectionResult> {
    let image = context.broker.image();
    let mut topics: BTreeMap<TopicName, Vec<PartitionResult>> = BTreeMap::new();
    for (id, outcome) in elected {
        // A topic that was deleted meanwhile needs no leader.
        let Some(topic) = image.topic_by_id(id.topic_id) else { continue };
        let index = i32::try_from(id.partition).unwrap_or(i32::MAX);
        let outcome = outcome.map(drop).map_err(|failure| refusal(context, election, &failure));
        let name = TopicName(StrBytes::from_string(topic.name.to_string()));
        topics.entry(name).or_default().push(answer(index, outcome));
    }
    let result = |(topic, answers)| {
        ReplicaElectionResult::default().with_topic(topic).with_partition_result(answers)
    };
    topics.into_iter().map(result).collect()
}

/// Kafka has a code of its own for each kind of election without a candidate.
fn refusal(context: &Context, election: Election, failure: &Failure) -> FramingError {
    let code = refused(context, ApiKey::ElectLeaders, failure);
    let code = match (failure.code, election) {
        (ErrorCode::IneligibleReplica, Election::Preferred) => {
            ResponseError::PreferredLeaderNotAvailable
        }
        (ErrorCode::IneligibleReplica, _) => ResponseError::EligibleLeadersNotAvailable,
        _ => ResponseError::try_from_code(code).unwrap_or(ResponseError::UnknownServerError),
    };
    (code, failure.message.clone())
}

fn answer(index: i32, outcome: Result<(), FramingError>) -> PartitionResult {
    let result = PartitionResult::default().with_partition_id(index);
    match outcome {
        Ok(()) => result.with_error_message(None),
        Err((code, message)) => result
            .with_error_code(code.code())
            .with_error_message(Some(StrBytes::from_string(message))),
    }
}
