//! Describes a topic: its metadata, its settings, and the logs that this broker holds.

use tidemark_controller::settings::UNLIMITED;
use tidemark_partitions::view::PartitionView;
use tidemark_protocol::{
    Failure, TopicPartition,
    messages::{
        DescribeTopicRequest, DescribeTopicResponse, LogDescription, Operation, PageCursor, PageEnd,
    },
};

use crate::{Guarded, broker::Broker, metadata::shown, pages::PageSize, topic as named};

pub fn describe_topic(
    broker: &Guarded,
    request: &DescribeTopicRequest,
) -> Result<DescribeTopicResponse, Failure> {
    let image = broker.image();
    let topic = broker.require_topic(&image, Operation::Describe, &request.name)?;
    let mut described = shown(broker, &image, topic);
    let all = (0..).zip(std::mem::take(&mut described.partitions));
    let (mut logs, mut size, mut next) = (Vec::new(), PageSize::default(), None);
    for (partition, metadata) in all.skip(request.from_partition.unwrap_or(0) as usize) {
        if request.from_partition.is_some() && size.is_full() {
            next = Some(PageCursor::new(request.name.clone(), partition));
            break;
        }
        let view = broker.partitions.get(TopicPartition { topic_id: topic.id, partition });
        let log = view.map(|view| describe(broker, &view));
        size.add(&(&metadata, &log));
        described.partitions.push(metadata);
        logs.extend(log);
    }
    let may_see_settings = broker.may(&image, Operation::DescribeConfigs, named(&topic.name));
    let mut settings = image.effective_settings(topic).describe();
    if broker.keeps_old_records(topic.id)
        && let Some(retention) = settings.iter_mut().find(|it| it.name == "retention_ms")
    {
        UNLIMITED.clone_into(&mut retention.value);
    }
    let settings = if may_see_settings { settings } else { Vec::new() };
    let page = request.from_partition.map(|_| PageEnd::new(broker.id, next));
    Ok(DescribeTopicResponse { topic: described, settings, logs, page })
}

fn describe(broker: &Broker, view: &PartitionView) -> LogDescription {
    let reader = &view.reader;
    LogDescription {
        partition: view.id.partition,
        log_start_offset: view.log_start_offset(),
        high_watermark: view.high_watermark(),
        log_end_offset: reader.log_end_offset(),
        flushed_offset: reader.flushed_offset(),
        size_bytes: reader.size_bytes(),
        segments: u32::try_from(reader.segment_count()).unwrap_or(u32::MAX),
        // Only a leader that has loaded its manifest knows the offloaded records.
        max_timestamp_ms: view.max_timestamp_ms().unwrap_or_else(|_| reader.max_timestamp_ms()),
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
        if view.reader.is_incomplete() {
            return Some(format!("the log may lack records from offset {offset} on"));
        }
        Some(format!(
            "data from offset {offset} is corrupt on disk and intact only in the page cache"
        ))
    };
    let of_disk = || broker.disk_watch.failure().map(str::to_owned);
    damaged.or_else(only_in_memory).or_else(of_disk).or_else(|| view.remote_trouble())
}
