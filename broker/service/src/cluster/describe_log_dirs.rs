//! Describes the log directory: disk space, state, and the size of each topic.

use std::collections::BTreeMap;

use tidemark_protocol::{
    Failure,
    messages::{
        DescribeLogDirsRequest, DescribeLogDirsResponse, LogDirDescription, Operation, PageCursor,
        PageEnd, TopicSize,
    },
};
use tidemark_security::access::CLUSTER;

use crate::{Guarded, broker::Broker, metadata::is_listed};

/// Topics in a page. With the longest names they take 2.7 MB.
const PAGE_TOPICS: usize = 10_000;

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
