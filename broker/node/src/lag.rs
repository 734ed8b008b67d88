//! Measures the lag of offsets: locally for partitions that this broker leads, and otherwise by
//! querying the leader.
//!
//! This module does not know whose offsets they are. [`watch`] keeps the latest measurements, for
//! rates and metrics.

pub mod watch;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use tidemark_controller::Image;
use tidemark_partitions::{
    reads::{self, Wanted},
    view::PartitionView,
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, TimestampMs, TopicPartition,
    batch::{Batch, BatchError, batches},
    limits::REQUEST_PARTITIONS_MAX,
    messages::{Isolation, MeasureLagRequest, OffsetToMeasure, PartitionLag, QueuePartition},
};

pub use self::watch::LagWatch;
use crate::{
    Node,
    coordinators::{Coordinators, topics::partition_of_group},
};

/// Longest wait for another broker's measurement.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// Partitions measured in parallel. Each measurement reads a record.
const MEASURED_AT_ONCE: usize = 64;
/// Most transaction markers that are skipped by reading on; with more unread offsets than this, one
/// batch is read.
const MARKERS_MAX: u64 = 128;
/// Reads in search of a record. When they find none, the first batch counts as one.
const READS_MAX: usize = 8;
/// Shortest time span over which a log's growth rate is computed.
const RATE_SPAN_MS_MIN: u64 = 1_000;
/// Retention by size that lies further ahead than a year is reported as never.
const FORESEEABLE_MS: u64 = 365 * 24 * 3600 * 1000;
/// Bytes that `MARKERS_MAX` transaction markers need on disk, with room to spare.
const MARKERS_BYTES_MAX: usize = 16 << 10;

/// The partitions that count toward the lag of a group although it has neither an offset nor a member in
/// them: the others of the topics of the `known` ones.
pub fn untouched_partitions(
    image: &Image,
    known: impl Iterator<Item = TopicPartition>,
) -> impl Iterator<Item = TopicPartition> {
    let known: BTreeSet<_> = known.collect();
    let topic_ids: BTreeSet<_> = known.iter().map(|id| id.topic_id).collect();
    let topics = topic_ids.into_iter().filter_map(|id| image.topic_by_id(id));
    let partitions = topics.flat_map(|topic| {
        let topic_id = topic.id;
        (0..topic.partition_count()).map(move |partition| TopicPartition { topic_id, partition })
    });
    partitions.filter(move |id| !known.contains(id))
}

/// Measures offsets in partitions led here. The results keep the order of `asked`.
pub async fn measure_here(
    node: &Node,
    offsets: &[OffsetToMeasure],
) -> Vec<Result<PartitionLag, Failure>> {
    let mut measured = Vec::with_capacity(offsets.len());
    for some in offsets.chunks(MEASURED_AT_ONCE) {
        measured.extend(join_all(some.iter().map(|one| measure(node, *one))).await);
    }
    measured
}

/// Measures how far groups are behind their committed offsets, in the given order. `None`: the
/// group has not committed, so the lag is that of a reader at the log start.
pub async fn measure_committed(
    node: &Node,
    committed: impl Iterator<Item = (TopicPartition, Option<Offset>)>,
) -> Vec<Result<PartitionLag, Failure>> {
    let (partitions, offsets): (Vec<_>, Vec<_>) = committed.unzip();
    let question = |(partition, offset): (&TopicPartition, &Option<Offset>)| OffsetToMeasure {
        partition: *partition,
        offset: offset.unwrap_or(0),
    };
    let questions: Vec<_> = partitions.iter().zip(&offsets).map(question).collect();
    let mut measured = measure_anywhere(node, &questions).await;
    for (lag, offset) in measured.iter_mut().zip(offsets) {
        if let (Ok(lag), None) = (lag, offset) {
            // The group has read nothing yet, so it lost nothing.
            lag.lost_records = 0;
        }
    }
    measured
}

/// The records that a share group has finished or kept above its start offset. They are not part of its lag.
pub fn finished_above_start(stored: &QueuePartition) -> u64 {
    (stored.frontier - stored.start_offset).saturating_sub(stored.records.outstanding())
}

/// Corrects a measurement from a share group's start offset by what it has [finished](finished_above_start)
/// above that. Those records are neither lag nor, if the log has deleted them, lost.
pub async fn subtract_finished(
    coordinators: &Coordinators,
    group: &str,
    partition: TopicPartition,
    finished: u64,
    lag: &mut PartitionLag,
) {
    let mut in_log = finished;
    if finished > 0
        && lag.lost_records > 0
        && let Ok(coordinator) = partition_of_group(&coordinators.node.image(), group)
    {
        let name = group.to_owned();
        let from = lag.log_start_offset;
        let counted = coordinators.groups.visit(coordinator, move |machine| {
            machine.state().share_group(&name).map(|group| group.finished_from(partition, from))
        });
        // An error means that the coordinator has moved.
        in_log = counted.await.ok().flatten().unwrap_or(finished);
    }
    lag.records = lag.records.saturating_sub(in_log);
    lag.lost_records = lag.lost_records.saturating_sub(finished.saturating_sub(in_log));
}

/// Measures offsets in any partitions, in the given order.
async fn measure_anywhere(
    node: &Node,
    offsets: &[OffsetToMeasure],
) -> Vec<Result<PartitionLag, Failure>> {
    let image = node.image();
    let mut by_leader: BTreeMap<BrokerId, Vec<usize>> = BTreeMap::new();
    let no_leader = |one: &OffsetToMeasure| {
        Err(Failure::new(ErrorCode::NotLeader, format!("{} has no leader", one.partition)))
    };
    let mut measured: Vec<_> = offsets.iter().map(no_leader).collect();
    for (at, one) in offsets.iter().enumerate() {
        if let Some(leader) = image.partition(one.partition).and_then(|known| known.leader) {
            by_leader.entry(leader).or_default().push(at);
        }
    }
    let asked = by_leader.into_iter().map(async |(leader, places)| {
        let chosen: Vec<_> = places.iter().map(|at| offsets[*at]).collect();
        let answers = if leader == node.id {
            measure_here(node, &chosen).await
        } else {
            measure_at(node, leader, &chosen).await
        };
        (places, answers)
    });
    for (places, answers) in join_all(asked).await {
        for (at, answer) in places.into_iter().zip(answers) {
            measured[at] = answer;
        }
    }
    measured
}

/// Asks another broker, over a separate connection: a measurement may take long, and replies come
/// in order.
async fn measure_at(
    node: &Node,
    leader: BrokerId,
    offsets: &[OffsetToMeasure],
) -> Vec<Result<PartitionLag, Failure>> {
    let asking = async {
        let (peer, _pushes) = node.connect_to(leader).await?;
        let mut measured = Vec::with_capacity(offsets.len());
        for some in offsets.chunks(REQUEST_PARTITIONS_MAX) {
            let request = MeasureLagRequest { offsets: some.to_vec() };
            let (answer, _) = peer.ask(&request, ASK_TIMEOUT).await?;
            measured.extend(answer.partitions);
        }
        Ok::<_, Failure>(measured)
    };
    match asking.await {
        Ok(mut measured) => {
            let missing =
                || Err(Failure::new(ErrorCode::Internal, "a leader's response is incomplete"));
            measured.resize_with(offsets.len(), missing);
            measured
        }
        Err(failure) => offsets.iter().map(|_| Err(failure.clone())).collect(),
    }
}

async fn measure(node: &Node, one: OffsetToMeasure) -> Result<PartitionLag, Failure> {
    let view = node.find_partition(one.partition)?;
    loop {
        let log_start_offset = view.log_start_offset();
        match try_measure(node, &view, one).await {
            // Retention or a trim may have deleted the first unread record meanwhile.
            Err(_) if view.log_start_offset() > log_start_offset => {}
            measured => return measured,
        }
    }
}

async fn try_measure(
    node: &Node,
    view: &Arc<PartitionView>,
    one: OffsetToMeasure,
) -> Result<PartitionLag, Failure> {
    view.leader_epoch(None)?;
    let high_watermark = view.latest_offset()?;
    let log_start_offset = view.known_log_start_offset()?;
    let from = one.offset.max(log_start_offset);
    let (records, first_unread_ms, bytes) = if view.is_remote(from) {
        let (written_ms, bytes) = view.estimate_remote(from)?;
        (high_watermark.saturating_sub(from), Some(written_ms), bytes + view.reader.size_bytes())
    } else {
        let (records, first_unread_ms) = unread(node, view, from..high_watermark).await?;
        (records, first_unread_ms, share_of_bytes(view, records))
    };
    let age_ms = first_unread_ms.map_or(0, |ms| non_negative(node.clock.wall_ms() - ms));
    let image = node.image();
    let config = image.topic_by_id(one.partition.topic_id).map(|topic| topic.config);
    let config = config.filter(|config| config.cleanup_policy.delete && first_unread_ms.is_some());
    Ok(PartitionLag {
        log_start_offset,
        high_watermark,
        records,
        bytes,
        first_unread_ms,
        age_ms,
        deleted_in_ms: config.and_then(|config| {
            deleted_in_ms(config.retention_ms, config.retention_bytes, age_ms, bytes)
        }),
        lost_records: log_start_offset.saturating_sub(view.skip_markers(one.offset)),
    })
}

/// The number of offsets to read, and the timestamp of the first record. Transaction markers and
/// offsets removed by compaction do not count, so a group that committed the offset after its last
/// record has a lag of 0.
async fn unread(
    node: &Node,
    view: &Arc<PartitionView>,
    offsets: Range<Offset>,
) -> Result<(u64, Option<TimestampMs>), Failure> {
    let Range { start: from, end } = offsets;
    let records = end.saturating_sub(from);
    if records == 0 {
        return Ok((0, None));
    }
    let mut at = from;
    let mut first_skipped_ms = None;
    for _ in 0..READS_MAX {
        // At least one batch, whatever its size.
        let wanted = Wanted {
            leader_epoch: None,
            offset: at,
            max_bytes: if records <= MARKERS_MAX { MARKERS_BYTES_MAX } else { 1 },
            isolation: Isolation::ReadUncommitted,
        };
        let read = reads::read(&node.cold_reads, view, wanted, &node.metrics).await?;
        for batch in batches(read.bytes.into()) {
            let batch = batch.map_err(|error| damaged(view, at, &error))?;
            if !batch.header.is_control() && batch.header.record_count > 0 {
                let first_ms = timestamp_at(&batch, from, node.memory.inline_decompression_bytes());
                return Ok((records, Some(first_ms.map_err(|error| damaged(view, at, &error))?)));
            }
            first_skipped_ms.get_or_insert(batch.header.max_timestamp);
        }
        if read.next_offset >= end && first_skipped_ms.is_some() {
            return Ok((0, None));
        }
        if read.next_offset <= at {
            break;
        }
        at = read.next_offset;
    }
    Ok((records, first_skipped_ms))
}

fn damaged(view: &PartitionView, from: Offset, error: &BatchError) -> Failure {
    Failure::new(error.code(), format!("{} at {from}: {error}", view.id))
}

/// The timestamp of the first record at or after `from`. A batch that decompresses to more than
/// `limit_bytes` is not worth the memory, and counts from its first record.
fn timestamp_at(
    batch: &Batch,
    from: Offset,
    limit_bytes: usize,
) -> Result<TimestampMs, BatchError> {
    let header = &batch.header;
    let is_first = header.base_offset >= from && header.delete_horizon().is_none();
    if is_first || header.base_timestamp == header.max_timestamp {
        return Ok(header.base_timestamp);
    }
    let records = match batch.iter_records_within(limit_bytes) {
        Err(error) if error.exceeds_decompression_limit() => {
            return Ok(header.base_timestamp.min(header.max_timestamp));
        }
        records => records?,
    };
    for record in records {
        let record = record?;
        if record.offset >= from {
            return Ok(record.timestamp_ms);
        }
    }
    // The last records of the batch were compacted away.
    Ok(header.max_timestamp)
}

/// The share of the log's bytes that corresponds to these records.
fn share_of_bytes(view: &PartitionView, records: u64) -> u64 {
    let all = view.reader.log_end_offset().saturating_sub(view.reader.log_start_offset()).max(1);
    let bytes = u128::from(view.reader.size_bytes()) * u128::from(records) / u128::from(all);
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

/// When retention may delete a record that is `age_ms` old and has `bytes` behind it, if the log
/// keeps growing at the rate since then.
fn deleted_in_ms(
    retention_ms: Option<u64>,
    retention_bytes: Option<u64>,
    age_ms: u64,
    bytes: u64,
) -> Option<u64> {
    let by_time = retention_ms.map(|kept_ms| kept_ms.saturating_sub(age_ms));
    let by_size = retention_bytes.map(|kept| {
        let left = u128::from(kept.saturating_sub(bytes));
        let ms = left * u128::from(age_ms.max(RATE_SPAN_MS_MIN)) / u128::from(bytes.max(1));
        u64::try_from(ms).unwrap_or(u64::MAX)
    });
    by_time.into_iter().chain(by_size.filter(|ms| *ms < FORESEEABLE_MS)).min()
}

fn non_negative(ms: i64) -> u64 {
    u64::try_from(ms).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::deleted_in_ms;

    #[test]
    fn what_is_not_read_is_deleted_by_whichever_bound_comes_first() {
        let after = |kept_ms, kept_bytes| deleted_in_ms(kept_ms, kept_bytes, 10_000, 2_000);
        assert_eq!(after(Some(60_000), None), Some(50_000));
        // 200 bytes a second: another 4000 in 20 seconds.
        assert_eq!(after(None, Some(6_000)), Some(20_000));
        assert_eq!(after(Some(60_000), Some(6_000)), Some(20_000));
        assert_eq!(after(Some(15_000), Some(6_000)), Some(5_000));
        assert_eq!(after(None, Some(1_000)), Some(0), "with the next segment");
        assert_eq!(after(None, None), None);
        assert_eq!(deleted_in_ms(None, Some(1 << 30), 86_400_000, 100), None, "in 29,000 years");
        assert_eq!(deleted_in_ms(None, Some(100_000), 0, 1_000), Some(99_000), "just written");
    }
}
