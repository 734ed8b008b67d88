//! `ListOffsets`: the first and last offset of a partition, and the offset for a timestamp.

use tidemark_protocol::{
    ids::NO_TIMESTAMP,
    kafka::{
        ResponseError,
        messages::{
            ApiKey, ListOffsetsRequest, ListOffsetsResponse,
            list_offsets_request::ListOffsetsPartition,
            list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
        },
    },
    messages::{self, OffsetQuery},
};
use tidemark_service::list_offsets;

use crate::{Context, isolation, reply::refused, signed};

/// Negative timestamps with a meaning (`ListOffsetsRequest.json`).
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
/// The first offset on local disk, the last one in the bucket, and the one after that.
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;
/// The first versions that know them.
const SINCE: [(i64, i16); 6] = [
    (LATEST, 0),
    (EARLIEST, 0),
    (MAX_TIMESTAMP, 7),
    (EARLIEST_LOCAL, 8),
    (LATEST_TIERED, 9),
    (EARLIEST_PENDING_UPLOAD, 11),
];
/// The first version whose response has a leader epoch.
const WITH_LEADER_EPOCH: i16 = 4;
/// The first version with one offset in its response, and not a list of them.
const WITH_ONE_OFFSET: i16 = 1;

pub(super) async fn list_offsets(
    context: Context,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let isolation = isolation(request.isolation_level);
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let queries = topic.partitions.iter().map(|asked| query(&context, &topic.name, asked));
        let wanted = messages::ListOffsetsRequest { partitions: queries.collect(), isolation };
        let found = list_offsets::list_offsets(&context.broker, wanted).await;
        let answers = topic.partitions.iter().zip(found.partitions);
        let answers = answers.map(|(asked, outcome)| {
            let outcome = outcome.map(|found| in_tiers(&context, &topic.name, asked, &found));
            answer(&context, asked, outcome)
        });
        topics.push(
            ListOffsetsTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(answers.collect()),
        );
    }
    ListOffsetsResponse::default().with_topics(topics)
}

fn query(
    context: &Context,
    topic: &str,
    asked: &ListOffsetsPartition,
) -> messages::ListOffsetsPartition {
    let query = match asked.timestamp {
        LATEST | EARLIEST_LOCAL | LATEST_TIERED | EARLIEST_PENDING_UPLOAD => OffsetQuery::Latest,
        EARLIEST => OffsetQuery::Earliest,
        MAX_TIMESTAMP => OffsetQuery::MaxTimestamp,
        _ => OffsetQuery::Timestamp,
    };
    messages::ListOffsetsPartition {
        partition: context.partition(topic, asked.partition_index),
        leader_epoch: u32::try_from(asked.current_leader_epoch).ok(),
        query,
        timestamp_ms: asked.timestamp.max(0),
    }
}

/// Replaces the offset for a query about the tiers. `None`: the bucket has no record.
fn in_tiers(
    context: &Context,
    topic: &str,
    asked: &ListOffsetsPartition,
    found: &messages::ListedOffset,
) -> Option<messages::ListedOffset> {
    let view = || context.broker.partitions.get(context.partition(topic, asked.partition_index));
    let copied_end = || {
        let manifest = view()?.remote.lead(None, |it| it.source.clone())??.manifest;
        (manifest.start < manifest.end).then_some(manifest.end)
    };
    let offset = match asked.timestamp {
        EARLIEST_LOCAL => view()?.reader.log_start_offset(),
        LATEST_TIERED => copied_end()? - 1,
        EARLIEST_PENDING_UPLOAD => copied_end()?,
        _ => found.offset,
    };
    Some(messages::ListedOffset { offset, ..*found })
}

fn answer(
    context: &Context,
    asked: &ListOffsetsPartition,
    outcome: Result<Option<messages::ListedOffset>, tidemark_protocol::Failure>,
) -> ListOffsetsPartitionResponse {
    let is_list = context.version < WITH_ONE_OFFSET;
    // The length of the list takes the place of the timestamp.
    let response = ListOffsetsPartitionResponse::default()
        .with_partition_index(asked.partition_index)
        .with_timestamp(if is_list { 1 } else { NO_TIMESTAMP });
    let is_known = |(time, since)| time == asked.timestamp && since <= context.version;
    if asked.timestamp < 0 && !SINCE.into_iter().any(is_known) {
        return response.with_error_code(ResponseError::UnsupportedVersion.code());
    }
    let found = match outcome {
        Ok(Some(found)) => found,
        Ok(None) => return response,
        Err(failure) => {
            let code = refused(context, ApiKey::ListOffsets, &failure);
            return response.with_error_code(code);
        }
    };
    if is_list {
        // It has one offset, as if the log had one segment: that of the record asked for, or the
        // end of the log.
        return response.with_offset(signed(found.offset));
    }
    let wants_record = asked.timestamp >= 0 || asked.timestamp == MAX_TIMESTAMP;
    if wants_record && found.timestamp_ms == NO_TIMESTAMP {
        // No record is that new. Offset and timestamp -1 say so.
        return response;
    }
    let response = response.with_offset(signed(found.offset)).with_timestamp(found.timestamp_ms);
    if context.version < WITH_LEADER_EPOCH {
        return response;
    }
    response.with_leader_epoch(i32::try_from(found.leader_epoch).unwrap_or(i32::MAX))
}
