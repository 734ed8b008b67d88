//! Fetch sessions. A connection has at most one, and it ends with the connection.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidemark_protocol::{
    TopicId,
    kafka::{
        ResponseError, StrBytes,
        fetch::{FetchedPartition, FetchedTopic},
        messages::{FetchRequest, TopicName},
        produce::TopicKey,
    },
};
use uuid::Uuid;

use crate::store::Store;

/// The id of every session. The connection tells them apart.
const SESSION_ID: i32 = 1;
/// The epoch of a request that opens a session, and of one that wants none.
const OPENING_EPOCH: i32 = 0;
const SESSIONLESS_EPOCH: i32 = -1;

/// What the consumer on one connection fetches.
#[derive(Default)]
pub(crate) struct Session {
    /// 0 if the last request wanted no session.
    pub(crate) id: i32,
    /// An incremental response omits the partitions that have nothing to report.
    is_incremental: bool,
    max_bytes: usize,
    /// The fetch offset of each partition, by topic.
    offsets: Vec<(TopicKey, BTreeMap<i32, i64>)>,
}

/// A request has either the name or the id of a topic, depending on its version.
fn key(name: &TopicName, id: Uuid) -> TopicKey {
    if id.is_nil() {
        TopicKey::Name(name.as_str().into())
    } else {
        TopicKey::Id(TopicId(id.into_bytes()))
    }
}

impl Session {
    /// Applies a request, and releases the batches before its offsets. Returns false if the request
    /// continues a session that this connection does not have.
    pub(crate) fn update(&mut self, request: &FetchRequest, store: &mut Store) -> bool {
        self.is_incremental = ![OPENING_EPOCH, SESSIONLESS_EPOCH].contains(&request.session_epoch);
        if !self.is_incremental {
            self.id = if request.session_epoch == OPENING_EPOCH { SESSION_ID } else { 0 };
            self.offsets.clear();
        } else if self.id == 0 {
            return false;
        }
        self.max_bytes = usize::try_from(request.max_bytes).unwrap_or(0);
        for forgotten in &request.forgotten_topics_data {
            let offsets = self.offsets_of(key(&forgotten.topic, forgotten.topic_id));
            for index in &forgotten.partitions {
                offsets.remove(index);
            }
        }
        for wanted in &request.topics {
            let key = key(&wanted.topic, wanted.topic_id);
            let (topic, offsets) = (store.find(&key), self.offsets_of(key));
            for each in &wanted.partitions {
                offsets.insert(each.partition, each.fetch_offset);
                store.release(topic, each.partition, each.fetch_offset);
            }
        }
        self.offsets.retain(|(_, offsets)| !offsets.is_empty());
        true
    }

    fn offsets_of(&mut self, key: TopicKey) -> &mut BTreeMap<i32, i64> {
        let index = self.offsets.iter().position(|(known, _)| *known == key).unwrap_or_else(|| {
            self.offsets.push((key, BTreeMap::new()));
            self.offsets.len() - 1
        });
        &mut self.offsets[index].1
    }

    /// Whether a response would have records or an error.
    pub(crate) fn is_ready(&self, store: &mut Store) -> bool {
        self.offsets.iter().any(|(key, offsets)| {
            let topic = store.find(key);
            offsets.iter().any(|(index, offset)| {
                store.partition(topic, *index).is_none_or(|it| it.end_offset != *offset)
            })
        })
    }

    /// The topics of the response. Like Kafka's, it can exceed `max_bytes` to make progress.
    pub(crate) fn read(&self, store: &mut Store) -> Vec<FetchedTopic> {
        let (mut topics, mut bytes) = (Vec::new(), 0);
        for (key, offsets) in &self.offsets {
            let (name, id, unknown) = match key {
                TopicKey::Name(name) => {
                    (name.to_string(), TopicId([0; 16]), ResponseError::UnknownTopicOrPartition)
                }
                TopicKey::Id(id) => (String::new(), *id, ResponseError::UnknownTopicId),
            };
            let (topic, mut partitions) = (store.find(key), Vec::new());
            for (&index, &offset) in offsets {
                let Some(partition) = store.partition(topic, index) else {
                    partitions.push(FetchedPartition::failed(index, unknown.code()));
                    continue;
                };
                if !(partition.start_offset..=partition.end_offset).contains(&offset) {
                    let error = ResponseError::OffsetOutOfRange.code();
                    partitions.push(FetchedPartition::failed(index, error));
                    continue;
                }
                let has_records = offset < partition.end_offset && bytes <= self.max_bytes;
                if has_records || !self.is_incremental {
                    let records = if has_records { partition.read() } else { Bytes::new() };
                    bytes += records.len();
                    partitions.push(FetchedPartition {
                        high_watermark: partition.end_offset,
                        last_stable_offset: partition.end_offset,
                        log_start_offset: partition.start_offset,
                        records,
                        ..FetchedPartition::failed(index, 0)
                    });
                }
            }
            if !partitions.is_empty() {
                topics.push(FetchedTopic { name: StrBytes::from_string(name), id, partitions });
            }
        }
        topics
    }
}
