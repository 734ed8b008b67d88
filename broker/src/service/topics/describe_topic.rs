//! Describes a topic: its metadata, its settings, and the logs that this broker holds.

use tidemark_controller::settings;
use tidemark_protocol::{
    Failure, TopicPartition,
    messages::{DescribeTopicRequest, DescribeTopicResponse, LogDescription, Operation},
};

use crate::{
    broker::Broker,
    partitions::view::PartitionView,
    service::{Guarded, metadata::shown, topic as named},
};

pub(crate) fn describe_topic(
    broker: &Guarded,
    request: &DescribeTopicRequest,
) -> Result<DescribeTopicResponse, Failure> {
    let image = broker.image();
    let topic = broker.require_topic(&image, Operation::Describe, &request.name)?;
    let ids = (0..topic.partition_count())
        .map(|partition| TopicPartition { topic_id: topic.id, partition });
    let views = ids.filter_map(|id| broker.partitions.get(id));
    let logs = views.map(|view| describe(broker, &view)).collect();
    let may_see_settings = broker.may(&image, Operation::DescribeConfigs, named(&topic.name));
    let settings = settings::describe(&settings::shown(&topic.settings, &topic.given));
    Ok(DescribeTopicResponse {
        topic: shown(broker, &image, topic),
        settings: if may_see_settings { settings } else { Vec::new() },
        logs,
    })
}

fn describe(broker: &Broker, view: &PartitionView) -> LogDescription {
    let reader = &view.reader;
    LogDescription {
        partition: view.id.partition,
        log_start_offset: reader.log_start_offset(),
        high_watermark: view.high_watermark(),
        log_end_offset: reader.log_end_offset(),
        flushed_offset: reader.flushed_offset(),
        size_bytes: reader.size_bytes(),
        segments: u32::try_from(reader.segment_count()).unwrap_or(u32::MAX),
        max_timestamp_ms: reader.max_timestamp_ms(),
        trouble: trouble(broker, view),
    }
}

fn trouble(broker: &Broker, view: &PartitionView) -> Option<String> {
    let damaged: Vec<_> = view
        .reader
        .quarantined()
        .iter()
        .map(|range| format!("{} to {}", range.start, range.end))
        .collect();
    let damaged = (!damaged.is_empty())
        .then(|| format!("offsets {} are corrupt and not served", damaged.join(", ")));
    let only_in_memory = || {
        let offset = view.reader.damaged_from()?;
        Some(format!(
            "data from offset {offset} is corrupt on disk and intact only in the page cache"
        ))
    };
    damaged.or_else(only_in_memory).or_else(|| broker.disk_watch.failure().map(str::to_owned))
}
