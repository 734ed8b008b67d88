//! Lists offsets: the first and last of a partition, and the one for a timestamp.

use std::sync::Arc;

use futures_util::future::join_all;
use tidemark_node::Node;
use tidemark_partitions::{reads::read_failure, view::PartitionView};
use tidemark_protocol::{
    Failure, Offset, TimestampMs,
    ids::NO_TIMESTAMP,
    messages::{
        Isolation, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListedOffset,
        OffsetQuery, Operation,
    },
};

use crate::Guarded;

pub async fn list_offsets(broker: &Guarded, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let answers = request.partitions.iter().map(|query| list_one(broker, query, request.isolation));
    ListOffsetsResponse { partitions: join_all(answers).await }
}

async fn list_one(
    broker: &Guarded,
    query: &ListOffsetsPartition,
    isolation: Isolation,
) -> Result<ListedOffset, Failure> {
    let view = broker.find_partition(&broker.image(), Operation::Describe, query.partition)?;
    if query.query != OffsetQuery::Earliest {
        view.await_acknowledged().await;
    }
    let leader_epoch = view.leader_epoch(query.leader_epoch)?;
    let position = |offset| ListedOffset { offset, timestamp_ms: NO_TIMESTAMP, leader_epoch };
    let readable_end = || match isolation {
        Isolation::ReadUncommitted => view.high_watermark(),
        Isolation::ReadCommitted => view.last_stable_offset(),
    };
    // The end of what may be read. Whether it is known must be asked first.
    let latest = || view.latest_offset().map(|_watermark| position(readable_end()));
    // A record that exists is found in any case. That none exists is certain only once the high
    // watermark is known.
    let found = match query.query {
        OffsetQuery::Earliest => return view.known_log_start_offset().map(position),
        OffsetQuery::Latest => return latest(),
        OffsetQuery::Timestamp => search(broker, &view, query.timestamp_ms, readable_end()).await?,
        OffsetQuery::MaxTimestamp => Box::pin(newest(broker, &view, readable_end())).await?,
    };
    match found {
        Some((offset, timestamp_ms)) => Ok(ListedOffset { offset, timestamp_ms, leader_epoch }),
        None => latest(),
    }
}

/// The first record with the greatest timestamp below `end`, and that timestamp.
async fn newest(
    broker: &Guarded,
    view: &Arc<PartitionView>,
    end: Offset,
) -> Result<Option<(Offset, TimestampMs)>, Failure> {
    // Segments and objects know only an upper bound: that record may be trimmed, or uncommitted.
    let (mut high, mut best) = (view.max_timestamp_ms()?, None);
    let mut guess = high;
    while let low = best.map_or(NO_TIMESTAMP, |(_, timestamp_ms)| timestamp_ms)
        && low < high
    {
        match search(broker, view, guess, end).await? {
            Some(found) => best = Some(found),
            None => high = guess - 1,
        }
        let low = best.map_or(NO_TIMESTAMP, |(_, timestamp_ms)| timestamp_ms);
        guess = low.saturating_add(1).midpoint(high);
    }
    Ok(best)
}

/// The first record below `end` with this timestamp or a later one, and its timestamp.
pub async fn search(
    broker: &Node,
    view: &Arc<PartitionView>,
    timestamp_ms: TimestampMs,
    end: Offset,
) -> Result<Option<(Offset, TimestampMs)>, Failure> {
    let reader = view.reader.clone();
    let limit_bytes = broker.memory.inline_decompression_bytes();
    let search = move || reader.offset_for_timestamp_within(timestamp_ms, end, limit_bytes);
    let found = match broker.cold_reads.run(search).await? {
        Ok(Ok(found)) => Ok(found),
        Ok(Err(_large_batch)) => {
            let reader = view.reader.clone();
            let search = move || reader.offset_for_timestamp(timestamp_ms, end);
            broker.memory.decompress(&broker.tasks, search).await?
        }
        Err(error) => Err(error),
    };
    let local = found.map_err(|error| read_failure(view, end, error, &broker.metrics))?;
    // After the local search, so that no record is missed that is offloaded meanwhile.
    let searching =
        view.remote_offset_for_timestamp(timestamp_ms, end, &broker.memory, &broker.tasks);
    Ok(Box::pin(searching).await?.or(local))
}
