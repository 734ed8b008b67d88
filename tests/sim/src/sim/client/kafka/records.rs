//! Produce and fetch in Kafka's protocol, in a random version for each request.

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicId,
    kafka::{
        ResponseError,
        messages::{
            FetchRequest, FetchResponse, ProduceRequest, ProduceResponse, TopicName,
            TransactionalId,
            fetch_request::{FetchPartition, FetchTopic},
            produce_request::{PartitionProduceData, TopicProduceData},
        },
    },
    messages::{Acks, Isolation, StablePart},
};

use super::{check, index, response, text};
use crate::{
    oracle::markers::skipped_by_kafka_consumer,
    sim::{
        client::request::{Fetched, KafkaRequest, Request, TopicView},
        core::Core,
        shape::is_plain,
    },
};

/// The version ranges, from the first version with record batches to the latest.
const PRODUCE: (u64, u64) = (3, 13);
pub(super) const FETCH: (u64, u64) = (4, 18);
/// The first version of both requests that names topics by id.
pub(in crate::sim) const WITH_TOPIC_IDS: i16 = 13;
/// The first version of `Produce` in which each transaction has an epoch of its own.
const WITH_EPOCH_PER_TRANSACTION: u64 = 12;
/// The first version of `Fetch` with the leader epoch.
const WITH_LEADER_EPOCH: i16 = 9;
/// The first version of `Fetch` with the rack.
const WITH_RACK: u64 = 11;
pub(in crate::sim) const ACKS_ALL: i16 = -1;
pub(in crate::sim) const READ_COMMITTED: i8 = 1;

/// Translates a produce or fetch request to the Kafka protocol. Returns `None` for other requests.
pub(in crate::sim::client) fn translate(
    request: &Request,
    topics: &[TopicView],
    rack: Option<String>,
    core: &mut Core,
) -> Option<KafkaRequest> {
    match request {
        Request::Produce { partition, acks, timeout_ms, batches, transactional_id, .. } => {
            let first = transactional_id.as_ref().map_or(PRODUCE.0, |_| WITH_EPOCH_PER_TRANSACTION);
            let (version, name) = version((first, PRODUCE.1), partition.topic_id, topics, core);
            let mut topic = TopicProduceData::default();
            match name {
                Some(name) => topic.name = name,
                None => topic.topic_id = uuid(partition.topic_id),
            }
            let data = PartitionProduceData::default().with_index(index(*partition));
            topic.partition_data.push(data.with_records(Some(batches.clone())));
            let produce = ProduceRequest::default()
                .with_transactional_id(transactional_id.as_deref().map(text).map(TransactionalId))
                .with_acks(if *acks == Acks::All { ACKS_ALL } else { 1 })
                .with_timeout_ms(timeout_ms.cast_signed())
                .with_topic_data(vec![topic]);
            Some(KafkaRequest::Produce(version, produce))
        }
        Request::Fetch { partition, leader_epoch, offset, max_bytes, isolation, max_wait_ms } => {
            let first = if rack.is_some() { WITH_RACK } else { FETCH.0 };
            let (version, name) = version((first, FETCH.1), partition.topic_id, topics, core);
            let mut topic = FetchTopic::default();
            match name {
                Some(name) => topic.topic = name,
                None => topic.topic_id = uuid(partition.topic_id),
            }
            let max_bytes = i32::try_from(*max_bytes).unwrap_or(i32::MAX);
            let leader_epoch = leader_epoch.filter(|_| version >= WITH_LEADER_EPOCH);
            let wanted = FetchPartition::default()
                .with_partition(index(*partition))
                .with_current_leader_epoch(leader_epoch.map_or(-1, u32::cast_signed))
                .with_fetch_offset(offset.cast_signed())
                .with_partition_max_bytes(max_bytes);
            topic.partitions.push(wanted);
            let is_committed = *isolation == Isolation::ReadCommitted;
            let fetch = FetchRequest::default()
                .with_max_wait_ms(max_wait_ms.cast_signed())
                .with_rack_id(text(&rack.unwrap_or_default()))
                .with_min_bytes(1)
                .with_max_bytes(max_bytes)
                .with_isolation_level(if is_committed { READ_COMMITTED } else { 0 })
                .with_topics(vec![topic]);
            Some(KafkaRequest::Fetch(version, fetch))
        }
        _ => None,
    }
}

/// Draws a version, and returns the topic's name if that version needs it. Topics that are deleted
/// and created again always use ids, because the history distinguishes them by id.
fn version(
    (first, last): (u64, u64),
    id: TopicId,
    topics: &[TopicView],
    core: &mut Core,
) -> (i16, Option<TopicName>) {
    let topic = topics.iter().find(|topic| topic.id == id && !is_plain(&topic.name));
    let first = if topic.is_some() { first } else { WITH_TOPIC_IDS.cast_unsigned().into() };
    let version = i16::try_from(core.draw(first, last)).expect("a version");
    let named = topic.filter(|_| version < WITH_TOPIC_IDS);
    (version, named.map(|topic| TopicName(text(&topic.name))))
}

pub(super) fn uuid<U: TryFrom<Vec<u8>>>(id: TopicId) -> U {
    U::try_from(id.0.to_vec()).ok().expect("sixteen bytes")
}

/// Decodes a produce response, and returns the offset of the first record.
pub(in crate::sim) fn produced(version: i16, bytes: Bytes) -> Result<Offset, Failure> {
    let reply: ProduceResponse = response(version, bytes);
    let partition = &reply.responses[0].partition_responses[0];
    if partition.error_code == ResponseError::NotLeaderOrFollower.code() {
        // Kafka's error code does not say whether the batch was appended first.
        return Err(Failure::new(ErrorCode::NotLeaderAfterAppend, "it may be in the log"));
    }
    check(partition.error_code)?;
    Ok(partition.base_offset.cast_unsigned())
}

pub(in crate::sim) fn fetched(
    version: i16,
    request: &FetchRequest,
    bytes: Bytes,
) -> Result<Fetched, Failure> {
    let reply: FetchResponse = response(version, bytes);
    check(reply.error_code)?;
    let partition = &reply.responses[0].partitions[0];
    check(partition.error_code)?;
    let bytes = partition.records.clone().unwrap_or_default();
    let stable = (request.isolation_level == READ_COMMITTED).then(|| {
        let listed = partition.aborted_transactions.iter().flatten();
        let listed = listed.map(|one| (*one.producer_id, one.first_offset.cast_unsigned()));
        let aborted = skipped_by_kafka_consumer(listed, &bytes);
        StablePart { last_stable_offset: partition.last_stable_offset.cast_unsigned(), aborted }
    });
    let offset = request.topics[0].partitions[0].fetch_offset.cast_unsigned();
    let fetched = Fetched::new(offset, bytes, partition.high_watermark.cast_unsigned(), stable);
    Ok(Fetched { preferred: (*partition.preferred_read_replica).try_into().ok(), ..fetched })
}
