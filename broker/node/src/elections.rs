//! Runs elections that compare logs: asks the replicas, lets [`Comparison`] choose, and submits the
//! choice to the active controller. See `docs/design/elections.md`.

pub mod replica;
pub mod task;

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use tidemark_controller::{
    Image, Submission,
    election::{Choice, Comparison, ElectCompared, LogReport},
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, TopicPartition,
    messages::{DescribeLogsRequest, ElectionPlan, RaiseLogStartsRequest, ReplicaLog},
};

use crate::Node;

/// Longest wait for a replica's broker.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(2);

/// Which election to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// See [`Comparison::automatic`].
    Automatic,
    /// An operator's unclean election: of the given broker, or else of the most complete replica.
    Unclean { to: Option<BrokerId> },
}

/// Compares the logs once, and returns the new leader of each partition. `NotReady` says that another
/// attempt may succeed at once.
pub async fn elect(
    node: &Node,
    ids: &[TopicPartition],
    rule: Rule,
    wait: Duration,
) -> Result<Vec<Result<BrokerId, Failure>>, Failure> {
    let image = node.image();
    let reports = gather(node, &image, ids).await;
    let mut deletions = Deletions::new();
    let choose = |(id, reports): (&TopicPartition, &Vec<LogReport>)| {
        let comparison = Comparison::new(&image, *id, reports)?;
        let choice = match rule {
            Rule::Automatic => comparison.automatic(),
            Rule::Unclean { to: None } => comparison.unclean(),
            Rule::Unclean { to: Some(leader) } => comparison.unclean_to(leader),
        }?;
        let Some(start) = comparison.missed_deletion(&choice) else { return Ok(choice) };
        let epoch = image.partition(*id).expect("it was compared").leader_epoch;
        let logs = reports.iter().filter_map(|(_, log)| log.as_ref().ok());
        let explaining = logs.filter(|log| log.log_start_offset >= start);
        let request = deletions.entry(choice.leader).or_default();
        request.partitions.push((*id, epoch, start));
        request.deleted_below.push(explaining.filter_map(|log| log.deleted_below).max());
        Err(retry(format!("broker {} must first apply a deletion of records", choice.leader)))
    };
    let choices: Vec<_> = ids.iter().zip(&reports).map(choose).collect();
    let elections: Vec<Choice> = choices.iter().flatten().copied().collect();
    let submission = Submission::ElectCompared(ElectCompared::new(elections.clone()));
    let is_decided = |image: &Image| !elections.iter().any(|choice| choice.applies_to(image));
    node.control.submit_until(&submission, node.images.clone(), is_decided, wait).await?;
    apply_deletions(node, deletions).await;
    let decided = node.image();
    let outcome = |choice: Choice| match decided.partition(choice.partition) {
        Some(partition) if partition.leader == Some(choice.leader) => Ok(choice.leader),
        _ => Err(retry("the partition has changed during the election".to_owned())),
    };
    Ok(choices.into_iter().map(|choice| choice.and_then(outcome)).collect())
}

/// Compares the logs, and says what elections would do.
pub async fn plan(node: &Node, ids: &[TopicPartition]) -> Vec<Result<ElectionPlan, Failure>> {
    let image = node.image();
    let reports = gather(node, &image, ids).await;
    let plan = |(id, reports): (&TopicPartition, Vec<LogReport>)| {
        let comparison = Comparison::new(&image, *id, &reports)?;
        let leader = |choice: Result<Choice, Failure>| choice.map(|choice| choice.leader);
        let mut plan = ElectionPlan::new(leader(comparison.clean()), leader(comparison.unclean()));
        plan.candidates = image.partition(*id).expect("it was compared").candidates();
        plan.replicas = reports;
        Ok(plan)
    };
    ids.iter().zip(reports).map(plan).collect()
}

/// The reports of each partition's replicas, in order of preference.
async fn gather(node: &Node, image: &Image, ids: &[TopicPartition]) -> Vec<Vec<LogReport>> {
    let replicas = |id: &TopicPartition| image.partition(*id).map_or(&[][..], |it| &it.replicas);
    let mut hosted: BTreeMap<BrokerId, Vec<TopicPartition>> = BTreeMap::new();
    for id in ids {
        for broker in replicas(id) {
            hosted.entry(*broker).or_default().push(*id);
        }
    }
    let asked = hosted.into_iter().map(async |(broker, partitions)| {
        let count = partitions.len();
        let request = DescribeLogsRequest::new(image.metadata_index(), partitions);
        let logs = ask(node, image, broker, request).await;
        (broker, logs.unwrap_or_else(|failure| vec![Err(failure); count]).into_iter())
    });
    let mut logs: BTreeMap<_, _> = join_all(asked).await.into_iter().collect();
    let mut next = |broker: &BrokerId| {
        let log = logs.get_mut(broker).and_then(Iterator::next);
        (*broker, log.unwrap_or_else(|| Err(retry(format!("broker {broker} omitted this log")))))
    };
    ids.iter().map(|id| replicas(id).iter().map(&mut next).collect()).collect()
}

/// Asks a broker for the state of its logs, unless `image` has it as down.
pub(crate) async fn ask(
    node: &Node,
    image: &Image,
    broker: BrokerId,
    request: DescribeLogsRequest,
) -> Result<Vec<Result<ReplicaLog, Failure>>, Failure> {
    if !image.is_readable(broker) {
        return Err(Failure::new(ErrorCode::NotReady, "the broker is down or stopping"));
    }
    let response = if broker == node.id {
        replica::describe_logs(node, &request).await
    } else {
        let asking = node.control.peers().call(broker, &request, REPLICA_TIMEOUT);
        tokio::time::timeout(REPLICA_TIMEOUT, asking).await.unwrap_or_else(|_elapsed| {
            Err(Failure::new(ErrorCode::Timeout, "the broker is not responding"))
        })
    };
    response.map(|response| response.partitions)
}

/// The log starts that each broker must raise.
type Deletions = BTreeMap<BrokerId, RaiseLogStartsRequest>;

/// The next comparison shows whether this has succeeded.
async fn apply_deletions(node: &Node, deletions: Deletions) {
    for (broker, request) in deletions {
        let outcome = if broker == node.id {
            replica::raise_log_starts(node, &request).await
        } else {
            node.control.peers().call(broker, &request, REPLICA_TIMEOUT).await
        };
        if let Err(failure) = outcome {
            tracing::warn!(broker, %failure, "cannot raise log starts before an election");
        }
    }
}

fn retry(message: String) -> Failure {
    Failure::new(ErrorCode::NotReady, message)
}
