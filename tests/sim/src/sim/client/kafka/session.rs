//! A consumer's side of a fetch session (KIP-227) with one broker.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset, TopicId, TopicPartition,
    kafka::{
        ResponseError,
        messages::{
            FetchRequest, FetchResponse,
            fetch_request::{FetchPartition, FetchTopic, ForgottenTopic},
        },
    },
};

use super::{
    check, index,
    records::{FETCH, WITH_TOPIC_IDS, uuid},
    response, text,
};
use crate::sim::{
    client::request::{Fetched, KafkaRequest, SessionFetched},
    core::Core,
};

/// The leader epoch and the offset to fetch from, for each partition.
pub(in crate::sim::client) type Wanted = BTreeMap<TopicPartition, (LeaderEpoch, Offset)>;

/// The default value has no session yet, and opens one with a full request.
#[derive(Debug, Default)]
pub(in crate::sim::client) struct FetchSession {
    id: i32,
    epoch: i32,
    /// The partitions and offsets that the broker's session has.
    sent: Wanted,
}

impl FetchSession {
    /// Builds an incremental request, which lists only the changes since the previous one.
    pub(in crate::sim::client) fn request(
        &mut self,
        wanted: Wanted,
        (max_bytes, max_wait_ms): (usize, u32),
        rack: Option<String>,
        core: &mut Core,
    ) -> KafkaRequest {
        let max_bytes = i32::try_from(max_bytes).unwrap_or(i32::MAX);
        let changed = wanted.iter().filter(|(id, now)| self.sent.get(id) != Some(now));
        let topics = changed.map(|(id, (leader_epoch, offset))| {
            let partition = FetchPartition::default()
                .with_partition(index(*id))
                .with_current_leader_epoch(leader_epoch.cast_signed())
                .with_fetch_offset(offset.cast_signed())
                .with_partition_max_bytes(max_bytes);
            FetchTopic::default().with_topic_id(uuid(id.topic_id)).with_partitions(vec![partition])
        });
        let forgotten = self.sent.keys().filter(|id| !wanted.contains_key(id)).map(|id| {
            let topic = ForgottenTopic::default().with_topic_id(uuid(id.topic_id));
            topic.with_partitions(vec![index(*id)])
        });
        let request = FetchRequest::default()
            .with_session_id(self.id)
            .with_session_epoch(self.epoch)
            .with_max_wait_ms(max_wait_ms.cast_signed())
            .with_rack_id(text(&rack.unwrap_or_default()))
            .with_min_bytes(1)
            .with_max_bytes(max_bytes)
            .with_topics(topics.collect())
            .with_forgotten_topics_data(forgotten.collect());
        self.sent = wanted;
        let version = core.draw(WITH_TOPIC_IDS.cast_unsigned().into(), FETCH.1);
        KafkaRequest::SessionFetch(i16::try_from(version).expect("a version"), request)
    }

    /// Handles the session id of a response. It is 0 if the broker keeps no session.
    pub(in crate::sim::client) fn on_reply(&mut self, id: i32) {
        if id == 0 {
            *self = Self::default();
        } else {
            (self.id, self.epoch) = (id, self.epoch + 1);
        }
    }
}

pub(in crate::sim) fn fetched(version: i16, bytes: Bytes) -> Result<SessionFetched, Failure> {
    let reply: FetchResponse = response(version, bytes);
    if reply.error_code == ResponseError::FetchSessionIdNotFound.code() {
        return Err(Failure::new(ErrorCode::NotReady, "the fetch session is gone"));
    }
    check(reply.error_code)?;
    let partitions = reply.responses.iter().flat_map(|topic| {
        topic.partitions.iter().map(|found| {
            let topic_id = TopicId(topic.topic_id.into_bytes());
            let fetched = check(found.error_code).map(|()| {
                let bytes = found.records.clone().unwrap_or_default();
                let fetched = Fetched::new(0, bytes, found.high_watermark.cast_unsigned(), None);
                Fetched { preferred: (*found.preferred_read_replica).try_into().ok(), ..fetched }
            });
            (TopicPartition { topic_id, partition: found.partition_index.cast_unsigned() }, fetched)
        })
    });
    Ok(SessionFetched { session_id: reply.session_id, partitions: partitions.collect() })
}
