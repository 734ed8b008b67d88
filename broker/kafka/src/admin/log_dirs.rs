//! `DescribeLogDirs` and `AlterReplicaLogDirs`.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{
    kafka::{
        ResponseError, StrBytes,
        error::to_kafka,
        messages::{
            AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, ApiKey,
            DescribeLogDirsRequest, DescribeLogDirsResponse, TopicName,
            alter_replica_log_dirs_response::{
                AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
            },
            describe_log_dirs_response::{
                DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
            },
        },
    },
    messages::{self, Operation},
};
use tidemark_security::access::CLUSTER;
use tidemark_service::{cluster::describe::describe_log_dirs, metadata::is_listed};

use crate::{Context, reply::refused, signed};

/// First versions that have these fields.
const LOG_DIRS_WITH_ERROR: i16 = 3;
const LOG_DIRS_WITH_SPACE: i16 = 4;

pub(crate) async fn describe(
    context: Context,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let disks = messages::DescribeLogDirsRequest { from_topic: None, omit_topics: true };
    let dirs = match describe_log_dirs(&context.broker, &disks) {
        Ok(found) => found.dirs,
        Err(failure) => {
            // Older versions have no field for it, and get an empty list.
            let code = refused(&context, ApiKey::DescribeLogDirs, &failure);
            let code = if context.version >= LOG_DIRS_WITH_ERROR { code } else { 0 };
            return DescribeLogDirsResponse::default().with_error_code(code);
        }
    };
    // `None` stands for all partitions of the topic.
    let mut wanted: BTreeSet<(&str, Option<i32>)> = BTreeSet::new();
    for one in request.topics.iter().flatten() {
        let partitions = one.partitions.iter().copied().map(Some);
        let all = one.partitions.is_empty().then_some(None);
        wanted.extend(partitions.chain(all).map(|index| (&**one.topic, index)));
    }
    let is_wanted = |topic: &str, index: i32| {
        (request.topics.is_none() && is_listed(topic))
            || wanted.contains(&(topic, None))
            || wanted.contains(&(topic, Some(index)))
    };
    let mut topics: BTreeMap<String, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for view in context.broker.partitions.all() {
        let index = i32::try_from(view.id.partition).unwrap_or(i32::MAX);
        if is_wanted(&view.topic, index) {
            let size = DescribeLogDirsPartition::default()
                .with_partition_index(index)
                .with_partition_size(signed(view.reader.size_bytes()));
            topics.entry(view.topic.to_string()).or_default().push(size);
        }
    }
    let topics = topics.into_iter().map(|(name, partitions)| {
        let name = TopicName(StrBytes::from_string(name));
        DescribeLogDirsTopic::default().with_name(name).with_partitions(partitions)
    });
    let dir = dirs.into_iter().next().expect("a broker has one data directory");
    let mut result = DescribeLogDirsResult::default()
        .with_log_dir(StrBytes::from_string(dir.path))
        .with_topics(topics.collect());
    if dir.state == "failed" {
        result = result.with_error_code(ResponseError::KafkaStorageError.code());
    }
    if context.version >= LOG_DIRS_WITH_SPACE {
        result = result
            .with_total_bytes(signed(dir.disk_total_bytes))
            .with_usable_bytes(signed(dir.disk_free_bytes));
    }
    DescribeLogDirsResponse::default().with_results(vec![result])
}

/// A broker has one data directory, so a partition is there already, or the directory is unknown.
pub(crate) async fn alter(
    context: Context,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let refusal = context.broker.require(Operation::Alter, CLUSTER).err();
    let refusal = refusal.map(|one| refused(&context, ApiKey::AlterReplicaLogDirs, &one));
    let own = context.broker.disk_watch.dir().display().to_string();
    let mut topics: BTreeMap<TopicName, Vec<AlterReplicaLogDirPartitionResult>> = BTreeMap::new();
    for dir in request.dirs {
        let is_known = own == *dir.path;
        for topic in dir.topics {
            let answers = topic.partitions.iter().map(|index| {
                let id = context.partition(&topic.name, *index);
                let found = || {
                    let image = context.broker.image();
                    context.broker.find_partition(&image, Operation::Alter, id)
                };
                let code = match refusal {
                    Some(code) => code,
                    None if !is_known => ResponseError::LogDirNotFound.code(),
                    None => found().map_or_else(|failure| to_kafka(failure.code).code(), |_| 0),
                };
                AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(*index)
                    .with_error_code(code)
            });
            topics.entry(topic.name.clone()).or_default().extend(answers);
        }
    }
    let results = topics.into_iter().map(|(name, partitions)| {
        AlterReplicaLogDirTopicResult::default().with_topic_name(name).with_partitions(partitions)
    });
    AlterReplicaLogDirsResponse::default().with_results(results.collect())
}
