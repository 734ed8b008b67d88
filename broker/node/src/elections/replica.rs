//! A replica's side of an election: it describes its log, and applies deletions that it has missed.

use std::{collections::BTreeMap, time::Duration};

use tidemark_partitions::shard::Command;
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    messages::{
        DescribeLogsRequest, DescribeLogsResponse, RaiseLogStartsRequest, RaiseLogStartsResponse,
    },
};
use tidemark_tiering::boundary::Start;

use crate::Node;

/// Longest wait for this broker to apply the metadata that the caller has.
const METADATA_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn describe_logs(
    node: &Node,
    request: &DescribeLogsRequest,
) -> Result<DescribeLogsResponse, Failure> {
    let mut assigned = node.assigned.clone();
    let applied = assigned.wait_for(|index| *index >= request.metadata_index);
    // Each log names its leader epoch, so the caller can tell whether the metadata was new enough.
    drop(tokio::time::timeout(METADATA_TIMEOUT, applied).await);
    let broker_epoch = node.registration.borrow().epoch;
    let broker_epoch = broker_epoch.ok_or_else(|| not_ready("the broker is not registered"))?;
    let mut by_shard: BTreeMap<usize, Vec<TopicPartition>> = BTreeMap::new();
    for id in &request.partitions {
        by_shard.entry(node.shard_of(*id).index).or_default().push(*id);
    }
    let mut logs = BTreeMap::new();
    for (index, ids) in by_shard {
        let (partitions, stopping) = (ids.clone(), request.stopping);
        let described =
            node.shards[index].ask(|reply| Command::DescribeLogs { partitions, stopping, reply });
        logs.extend(ids.into_iter().zip(described.await?));
    }
    let describe = |id: &TopicPartition| {
        node.find_partition(*id)?;
        let log = logs.get(id).copied().flatten();
        let mut log =
            log.ok_or_else(|| not_ready("the broker has not applied the metadata yet"))?;
        log.broker_epoch = broker_epoch;
        Ok(log)
    };
    let mut response = DescribeLogsResponse::default();
    response.partitions = request.partitions.iter().map(describe).collect();
    Ok(response)
}

pub async fn raise_log_starts(
    node: &Node,
    request: &RaiseLogStartsRequest,
) -> Result<RaiseLogStartsResponse, Failure> {
    let mut reasons = request.deleted_below.iter().copied();
    for &(partition, epoch, local) in &request.partitions {
        let start = Start { local, deleted_below: reasons.next().flatten() };
        let raise = |reply| Command::RaiseLogStart { partition, epoch, start, reply };
        node.shard_of(partition).ask(raise).await?;
    }
    Ok(RaiseLogStartsResponse::default())
}

/// Whether every replica that an election may rely on has kept what it held in the ISR. Otherwise the
/// next run must not claim a clean shutdown, which would let that replica lead without a comparison.
pub fn are_candidates_clean(node: &Node) -> bool {
    let image = node.image();
    let is_candidate =
        |id| image.partition(id).is_some_and(|it| it.candidates().contains(&node.id));
    node.partitions.all().iter().all(|view| view.candidacy.is_clean() || !is_candidate(view.id))
}

fn not_ready(message: &str) -> Failure {
    Failure::new(ErrorCode::NotReady, message)
}
