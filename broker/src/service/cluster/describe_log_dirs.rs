//! Describes the log directory: disk space, state, and the size of each topic.

use std::collections::BTreeMap;

use tidemark_protocol::{
    Failure,
    messages::{DescribeLogDirsResponse, LogDirDescription, Operation, TopicSize},
};

use crate::{access::CLUSTER, service::Guarded};

pub(crate) fn describe_log_dirs(broker: &Guarded) -> Result<DescribeLogDirsResponse, Failure> {
    broker.require(Operation::Describe, CLUSTER)?;
    let mut topics: BTreeMap<String, TopicSize> = BTreeMap::new();
    for view in broker.partitions.all() {
        let name = view.topic.to_string();
        let topic =
            topics.entry(name.clone()).or_insert(TopicSize { name, partitions: 0, size_bytes: 0 });
        topic.partitions += 1;
        topic.size_bytes += view.reader.size_bytes();
    }
    let space = broker.disk_watch.space();
    let dir = LogDirDescription {
        path: broker.disk_watch.dir().display().to_string(),
        state: broker.disk_watch.state().name().to_owned(),
        disk_total_bytes: space.total_bytes,
        disk_free_bytes: space.free_bytes,
        topics: topics.into_values().collect(),
    };
    Ok(DescribeLogDirsResponse { dirs: vec![dir] })
}
