//! `OffsetForLeaderEpoch`: where a leader epoch ended, so that a consumer can detect log truncation.

use tidemark_protocol::kafka::messages::{
    ApiKey, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult},
};
use tidemark_service::offset_for_epoch::offset_for_epoch;

use crate::{Context, reply::refused, signed, unsigned};

pub(super) async fn end_offsets(
    context: Context,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut answers = Vec::with_capacity(topic.partitions.len());
        for asked in &topic.partitions {
            let partition = context.partition(&topic.topic, asked.partition);
            let believed = u32::try_from(asked.current_leader_epoch).ok();
            let epoch = unsigned(asked.leader_epoch);
            let found = offset_for_epoch(&context.broker, partition, believed, epoch).await;
            // No epoch (-1) has no end, and neither has one that is still to come.
            let now = context.broker.image().partition(partition).map(|one| one.leader_epoch);
            let has_end = asked.leader_epoch >= 0 && now.is_some_and(|now| epoch <= now);
            let answer = EpochEndOffset::default().with_partition(asked.partition);
            answers.push(match found {
                Ok(Some(end)) if has_end => answer
                    .with_leader_epoch(i32::try_from(end.epoch).unwrap_or(i32::MAX))
                    .with_end_offset(signed(end.end_offset)),
                Ok(_) => answer,
                Err(failure) => answer.with_error_code(refused(
                    &context,
                    ApiKey::OffsetForLeaderEpoch,
                    &failure,
                )),
            });
        }
        topics.push(
            OffsetForLeaderTopicResult::default().with_topic(topic.topic).with_partitions(answers),
        );
    }
    OffsetForLeaderEpochResponse::default().with_topics(topics)
}
