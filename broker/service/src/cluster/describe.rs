//! Describes one node: its settings, state, logs, replicas, damage and recent history.

use std::collections::BTreeMap;

use tidemark_node::damage::Problem;
use tidemark_partitions::view::PartitionView;
use tidemark_protocol::{
    Failure, TopicPartition,
    messages::{
        DescribeBrokerRequest, DescribeBrokerResponse, DescribeDamageResponse,
        DescribeHistoryRequest, DescribeHistoryResponse, DescribeLogDirsRequest,
        DescribeLogDirsResponse, DescribeNodeRequest, DescribeNodeResponse,
        DescribeReplicasRequest, DescribeReplicasResponse, LogDirDescription, Operation,
        PageCursor, PageEnd, PartitionReplicas, ReplicaProblem, ReplicaProgress, TopicSize,
    },
};
use tidemark_replication::FollowerStatus;
use tidemark_runtime::long_scan::long_scan;
use tidemark_security::access::{CLUSTER, Identity};

use crate::{Guarded, broker::Broker, group, metadata::is_listed, topic};

/// Describes this broker: identity, build, state and effective settings.
pub fn describe_broker(
    broker: &Guarded,
    request: DescribeBrokerRequest,
) -> Result<DescribeBrokerResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    if request.include_settings {
        broker.require(Operation::DescribeConfigs, CLUSTER)?;
    }
    let image = broker.image();
    let count = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    Ok(DescribeBrokerResponse {
        id: broker.id,
        cluster_id: broker.cluster_id.clone(),
        version: tidemark_protocol::release::VERSION.to_owned(),
        uptime_ms: broker.clock.monotonic_ms(),
        not_ready_reasons: broker.health.state().blocking(),
        topics: count(image.topic_count() as u64),
        partitions: count(broker.partitions.count() as u64),
        connections: count(broker.metrics.connections().open_count()),
        settings: if request.include_settings { broker.config.settings() } else { Vec::new() },
    })
}

/// Tells which process this node is, whether the caller is a copy of a node, and which copies it has
/// refused.
pub fn describe_node(
    broker: &Guarded,
    request: &DescribeNodeRequest,
) -> Result<DescribeNodeResponse, Failure> {
    let caller = broker.caller();
    broker.require_rules(&caller.identity)?;
    broker.require(Operation::Describe, CLUSTER)?;
    let addresses = broker.control.peers().addresses();
    let mut response = DescribeNodeResponse::default();
    let Some(copies) = addresses.copies() else { return Ok(response) };
    // A node without `controllers` does not know by which name the others list it.
    if let Some(node) = request.node
        && !broker.config.controllers.is_empty()
        && request.cluster_id == broker.cluster_id
        && copies.is_foreign(&request.controllers)
    {
        response.is_copy = true;
        let is_node = !broker.demands_certificates() || caller.identity == Identity::Node(node);
        if is_node && addresses.is_known(node) {
            copies.refuse(node, caller.peer_ip);
        }
    }
    (response.process, response.copies) = (copies.process(), copies.reports());
    Ok(response)
}

/// Topics in a page. With the longest names they take 2.7 MB.
const PAGE_TOPICS: usize = 10_000;

/// Describes the log directory: disk space, state, and the size of each topic.
pub fn describe_log_dirs(
    broker: &Guarded,
    request: &DescribeLogDirsRequest,
) -> Result<DescribeLogDirsResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    let (topics, next) = match &request.from_topic {
        _ if request.omit_topics => (Vec::new(), None),
        Some(from) => sizes(broker, from, PAGE_TOPICS),
        None => sizes(broker, "", usize::MAX),
    };
    let dir = LogDirDescription { topics, ..data_directory(broker) };
    let page = request.from_topic.as_ref().map(|_| PageEnd::new(broker.id, next));
    Ok(DescribeLogDirsResponse { dirs: vec![dir], page })
}

/// The data directory, without its topics.
pub(super) fn data_directory(broker: &Broker) -> LogDirDescription {
    let space = broker.disk_watch.space();
    LogDirDescription {
        path: broker.disk_watch.dir().display().to_string(),
        state: broker.disk_watch.state().name().to_owned(),
        disk_total_bytes: space.total_bytes,
        disk_free_bytes: space.free_bytes,
        topics: Vec::new(),
    }
}

/// The first `count` topics from the name `from` on, and the cursor of the next one.
fn sizes(broker: &Broker, from: &str, count: usize) -> (Vec<TopicSize>, Option<PageCursor>) {
    let views = broker.partitions.all();
    let mut topics: BTreeMap<&str, (u32, u64)> = BTreeMap::new();
    let mut next: Option<&str> = None;
    for view in &views {
        let name = &*view.topic;
        if name < from || !is_listed(name) || next.is_some_and(|next| name >= next) {
            continue;
        }
        let (partitions, size_bytes) = topics.entry(name).or_default();
        *partitions += 1;
        *size_bytes += view.reader.size_bytes();
        if topics.len() > count {
            next = topics.pop_last().map(|(name, _)| name);
        }
    }
    let size = |(name, (partitions, size_bytes)): (&str, _)| TopicSize {
        name: name.to_owned(),
        partitions,
        size_bytes,
    };
    (topics.into_iter().map(size).collect(), next.map(|name| PageCursor::new(name.to_owned(), 0)))
}

/// Describes the replicas of partitions, as their leader sees them.
pub fn describe_replicas(
    broker: &Guarded,
    request: &DescribeReplicasRequest,
) -> DescribeReplicasResponse {
    let partitions = request.partitions.iter().map(|id| describe(broker, *id));
    DescribeReplicasResponse { partitions: partitions.collect() }
}

fn describe(broker: &Guarded, id: TopicPartition) -> Result<PartitionReplicas, Failure> {
    let view = broker.find_partition(&broker.image(), Operation::Describe, id)?;
    let leader_epoch = view.leader_epoch(None)?;
    let reader = &view.reader;
    let log_end_offset = reader.log_end_offset();
    let flushed_offset = reader.flushed_offset();
    let itself = ReplicaProgress {
        broker: broker.id,
        log_end_offset: Some(log_end_offset),
        flushed_offset: Some(flushed_offset),
        lag_bytes: 0,
        lag_ms: 0,
        in_sync: true,
    };
    let followers = view.follower_lags(broker.clock.monotonic_ms());
    let others = followers.iter().map(|(follower, lag)| progress(&view, follower, lag.ms));
    Ok(PartitionReplicas {
        leader_epoch,
        log_start_offset: view.log_start_offset(),
        high_watermark: view.high_watermark(),
        log_end_offset,
        size_bytes: reader.size_bytes(),
        replicas: std::iter::once(itself).chain(others).collect(),
        offloaded_bytes: view.offloaded_bytes(),
    })
}

fn progress(view: &PartitionView, follower: &FollowerStatus, lag_ms: u64) -> ReplicaProgress {
    let known = |offset| follower.is_known.then_some(offset);
    ReplicaProgress {
        broker: follower.id,
        log_end_offset: known(follower.log_end_offset),
        flushed_offset: known(follower.flushed_offset),
        lag_bytes: view.lag_bytes(follower),
        lag_ms,
        in_sync: follower.is_in_sync,
    }
}

const LISTED_MAX: usize = 100;

/// Lists the damage on this broker that is not repaired yet.
pub fn describe_damage(broker: &Guarded) -> Result<DescribeDamageResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    let image = broker.image();
    let all = long_scan(broker.partitions.count(), || broker.damage());
    let may_describe = |name: &str| broker.may(&image, Operation::Describe, topic(name));
    Ok(list(all, may_describe))
}

/// Counts all problems, and lists the first of those in topics that are to be named.
pub(super) fn list(all: Vec<Problem>, is_named: impl Fn(&str) -> bool) -> DescribeDamageResponse {
    let mut response = DescribeDamageResponse::default();
    response.count = all.len() as u64;
    let named = all.into_iter().filter(|problem| is_named(&problem.topic));
    response.problems = named
        .take(LISTED_MAX)
        .map(|problem| {
            ReplicaProblem::new(
                &problem.topic,
                problem.id.partition,
                problem.kind.name(),
                problem.message,
            )
        })
        .collect();
    response
}

/// A group's lag includes topics that the caller may not describe. So it also needs the ACL that
/// reveals the same numbers in `/metrics`.
pub fn describe_history(
    broker: &Guarded,
    request: &DescribeHistoryRequest,
) -> Result<DescribeHistoryResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    if let Some(name) = &request.group {
        broker.require(Operation::Describe, group(name))?;
    }
    Ok(broker.metrics.history(request.group.as_deref()))
}
