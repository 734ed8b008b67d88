//! Fetch: sends slices of the logs unchanged.
//!
//! There are no fetch sessions (KIP-227). A client that asks for one is told so, and names all its
//! partitions in every request.

use bytes::Bytes;
use tidemark_controller::Image;
use tidemark_protocol::{
    ErrorCode, Failure, TopicId, TopicPartition,
    kafka::{
        Request, ResponseError, StrBytes,
        fetch::{FetchedPartition, FetchedTopic, encode_diverging_fetch},
        messages::{ApiKey, FetchRequest, FetchResponse},
    },
    messages::{self, FetchPartition, Isolation},
};
use tidemark_storage::disk::FileSlice;

use super::{
    Context, KafkaHandler, code_by_id, divergence, isolation,
    leaders::Leaders,
    message_sets, milliseconds, partition,
    reply::{Replier, refused},
    signed, topic_id, unsigned,
};
use crate::{
    connection::{Begun, Pending, Reply},
    memory::{CONNECTION_RESERVE_BYTES, Lease},
    metrics::Protocol,
    partitions::reads::FetchSet,
    service::{
        Guarded,
        fetch::{Fetch, ReadFrom},
        throttle::FetchThrottle,
    },
};

/// The first version that names topics by id.
const WITH_TOPIC_IDS: i16 = 13;
/// The first version that bounds the whole answer.
const WITH_MAX_BYTES: i16 = 3;
/// The replica id with which `kafka-replica-verification` reads followers.
const DEBUGGING_CONSUMER: i32 = -2;

pub(super) fn begin(handler: &KafkaHandler, request: Request) -> Begun {
    let replier = Replier::new(&handler.broker, &request);
    let header @ (version, _) = (request.version, request.correlation);
    let (held_bytes, context) = (request.wire_bytes, handler.context(&request));
    let request: FetchRequest = match request.decode() {
        Ok(request) => request,
        Err(error) => return handler.closing(error.to_string()),
    };
    if request.session_id != 0 && request.session_epoch > 0 {
        // It is another broker's that had this address. Told so, the client names all partitions.
        let code = ResponseError::FetchSessionIdNotFound.code();
        let reply = replier.reply(&FetchResponse::default().with_error_code(code));
        return Begun::Reply { held_bytes, pending: Pending::Ready(reply) };
    }
    let source = source(&request);
    let last_epochs = divergence::last_fetched_epochs(&request);
    let (topics, mut wanted) = read(&context.broker, version, request);
    let mut throttle = FetchThrottle::new(&context.broker, context.quota_id());
    wanted.max_bytes = throttle.limit(wanted.max_bytes);
    let magic = message_sets::magic_of_fetch(version);
    let pending = async move {
        let broker = &context.broker;
        let diverging = divergence::find(broker, &mut wanted, last_epochs).await;
        let (mut fetched, lease) = match magic {
            None => {
                let fetch =
                    Fetch { broker, request: &wanted, from: source, protocol: Protocol::Kafka };
                (fetch.run(&mut FetchSet::of(&wanted.partitions), &mut throttle).await, None)
            }
            Some(magic) => {
                Box::pin(message_sets::fetch(broker, &wanted, magic, &mut throttle)).await
            }
        };
        for place in diverging.keys() {
            fetched.payload[*place] = FileSlice::default();
        }
        let read_bytes = fetched.payload.iter().map(|slice| slice.len()).sum();
        let pause = throttle.wait(broker, read_bytes).await;
        let is_committed = wanted.isolation == Isolation::ReadCommitted;
        let payload = fetched.payload;
        let answers = fetched.response.partitions.into_iter().zip(&payload);
        let (image, mut leaders) = (broker.image(), Leaders::new(broker));
        let mut answers =
            wanted.partitions.iter().zip(answers).map(|(asked, (outcome, records))| {
                let index = i32::try_from(asked.partition.partition).unwrap_or(-1);
                match outcome {
                    Ok(found) => served(index, &found, records, is_committed),
                    Err(failure) => {
                        failed((&context, &image), asked.partition, &failure, &mut leaders)
                    }
                }
            });
        let topics: Vec<_> = topics
            .into_iter()
            .map(|(name, id, partitions)| FetchedTopic {
                name,
                id,
                partitions: answers.by_ref().take(partitions).collect(),
            })
            .collect();
        let endpoints = leaders.endpoints();
        let encoded =
            encode_diverging_fetch(header, milliseconds(pause), &topics, &endpoints, &diverging);
        let reply = encoded.map(|slices| {
            // Records are in the page cache, unless they were converted.
            let covered_bytes =
                if magic.is_some() { lease.as_ref().map_or(0, Lease::bytes) } else { read_bytes };
            let heap_bytes =
                slices.iter().map(Bytes::len).sum::<usize>().saturating_sub(covered_bytes);
            Reply::new(Bytes::new(), with_files(slices, &payload)).holding(heap_bytes, lease)
        });
        replier.finish(reply).with_pause(pause)
    };
    // Records are mapped. Converted ones have a lease for what exceeds the reserve.
    let held_bytes = held_bytes + magic.map_or(0, |_| CONNECTION_RESERVE_BYTES);
    Begun::Reply { held_bytes, pending: Pending::Waiting(Box::pin(pending)) }
}

fn source(request: &FetchRequest) -> ReadFrom {
    // The field has moved in version 15.
    let ids = [*request.replica_id, *request.replica_state.replica_id];
    if ids.contains(&DEBUGGING_CONSUMER) { ReadFrom::AnyReplica } else { ReadFrom::Leader }
}

/// The slices of a response, in which records have their files again, so that they can be sent from
/// there.
fn with_files(encoded: Vec<Bytes>, payload: &[FileSlice]) -> Vec<FileSlice> {
    let mut left = payload.iter().filter(|records| !records.is_empty()).peekable();
    let slices = encoded.into_iter().map(|slice| {
        let is_it = |records: &&FileSlice| std::ptr::eq(records.bytes().as_ref(), slice.as_ref());
        left.next_if(is_it).cloned().unwrap_or_else(|| slice.into())
    });
    slices.collect()
}

/// A partition that was not read.
fn failed(
    (context, image): (&Context, &Image),
    partition: TopicPartition,
    failure: &Failure,
    leaders: &mut Leaders<'_>,
) -> FetchedPartition {
    let mut code = refused(context, ApiKey::Fetch, failure);
    if context.version >= WITH_TOPIC_IDS {
        code = code_by_id(image, partition.topic_id, code);
    }
    let has_moved = matches!(failure.code, ErrorCode::NotLeader | ErrorCode::FencedLeaderEpoch);
    let leader = has_moved.then(|| leaders.of(partition)).flatten();
    let index = i32::try_from(partition.partition).unwrap_or(-1);
    FetchedPartition { leader, ..FetchedPartition::failed(index, code) }
}

/// A partition that was read.
fn served(
    index: i32,
    found: &messages::FetchedPartition,
    records: &FileSlice,
    is_committed: bool,
) -> FetchedPartition {
    let stable = found.stable.as_ref();
    let stable_offset = stable.map_or(found.high_watermark, |part| part.last_stable_offset);
    let aborted = stable.filter(|_| is_committed).map(|part| {
        let first = |one: &messages::AbortedRecords| (one.producer_id, signed(one.first_offset));
        part.aborted.iter().map(first).collect()
    });
    FetchedPartition {
        index,
        error: 0,
        high_watermark: signed(found.high_watermark),
        last_stable_offset: signed(stable_offset),
        log_start_offset: signed(found.log_start_offset),
        aborted,
        records: records.bytes().clone(),
        leader: None,
    }
}

/// The topics in the order of the request, each with its number of partitions, and the request for
/// the service.
fn read(
    broker: &Guarded,
    version: i16,
    request: FetchRequest,
) -> (Vec<(StrBytes, TopicId, usize)>, messages::FetchRequest) {
    let image = broker.image();
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut partitions = Vec::new();
    for topic in request.topics {
        let id = if version >= WITH_TOPIC_IDS {
            TopicId(topic.topic_id.into_bytes())
        } else {
            topic_id(broker, &image, &topic.topic)
        };
        // A slice of the request would keep its whole read buffer for as long as the fetch waits.
        let name = StrBytes::from_string(topic.topic.as_str().to_owned());
        topics.push((name, id, topic.partitions.len()));
        partitions.extend(topic.partitions.iter().map(|asked| FetchPartition {
            partition: partition(id, asked.partition),
            leader_epoch: u32::try_from(asked.current_leader_epoch).ok(),
            // A negative offset becomes one that is beyond the end of any log.
            offset: u64::try_from(asked.fetch_offset).unwrap_or(u64::MAX),
            max_bytes: unsigned(asked.partition_max_bytes),
        }));
    }
    let max_bytes = if version >= WITH_MAX_BYTES { unsigned(request.max_bytes) } else { u32::MAX };
    let request = messages::FetchRequest {
        max_wait_ms: unsigned(request.max_wait_ms),
        min_bytes: unsigned(request.min_bytes),
        max_bytes,
        partitions,
        isolation: isolation(request.isolation_level),
    };
    (topics, request)
}
