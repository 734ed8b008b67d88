//! `Fetch`, with or without a session. Records are sent as unchanged slices of the logs.

mod request;
mod session;
mod session_slot;

use std::collections::BTreeMap;

use bytes::Bytes;
use tidemark_connection::{Pending, Reply, Started};
use tidemark_controller::Image;
use tidemark_partitions::reads::{Barriers, FetchSet};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, TopicPartition,
    kafka::{
        Request, ResponseError,
        fetch::{FetchHeader, FetchedPartition, FetchedTopic, encode_fetch_response},
        messages::{ApiKey, FetchRequest, FetchResponse, fetch_response::EpochEndOffset},
    },
    messages::{self, FetchPartition, Isolation},
};
use tidemark_runtime::{
    memory::{CONNECTION_RESERVE_BYTES, Lease},
    metrics::Protocol,
};
use tidemark_service::{
    fetch::{Fetch, Fetched, ReadFrom},
    throttle::FetchThrottle,
};
use tidemark_storage::disk::FileSlice;

pub(super) use self::session_slot::SessionSlot;
use self::{
    request::{TopicKey, WITH_TOPIC_IDS},
    session::Session,
    session_slot::NO_SESSION,
};
use crate::{
    ClientKind, Context, KafkaHandler, code_by_id, divergence,
    leaders::Leaders,
    message_sets,
    metadata::number,
    milliseconds,
    reply::{Replier, refused},
    signed,
};

/// Last fetched epochs, each with the index of its partition.
type LastEpochs = Vec<(usize, LeaderEpoch)>;
/// Diverging epochs, by the index of their partition.
type Diverging = BTreeMap<usize, EpochEndOffset>;

/// Where the partitions of a request come from.
enum Scope {
    /// The topics of a sessionless request, each with its number of partitions.
    Listed(Vec<(TopicKey, usize)>),
    Session(Box<Session>, SessionSlot),
}

pub(super) fn begin(handler: &KafkaHandler, request: Request) -> Started {
    let replier = Replier::new(&handler.broker, &request);
    let mut header = FetchHeader::new(request.version, request.correlation);
    let (held_bytes, context) = (request.wire_bytes, handler.context(&request));
    let request: FetchRequest = match request.decode() {
        Ok(request) => request,
        Err(error) => return handler.closing(error.to_string()),
    };
    let (broker, version) = (&context.broker, context.version);
    let (mut scope, partitions, last_epochs) = match Scope::of(handler, version, &request) {
        Ok(found) => found,
        Err(error) => {
            let reply = replier.reply(&FetchResponse::default().with_error_code(error.code()));
            return Started::Reply { held_bytes, pending: Pending::Ready(reply) };
        }
    };
    header.session_id = scope.session_id();
    let (is_debugging, rack) = (request::is_debugging(&request), request.rack_id.to_string());
    let redirects = handler.redirects.clone();
    let mut wanted = request::wanted(version, &request, partitions);
    if header.session_id == NO_SESSION && wanted.partitions.is_empty() {
        // There is nothing to wait for. Java's consumer closes its session with such a request.
        wanted.max_wait_ms = 0;
    }
    let mut throttle = FetchThrottle::new(broker, context.quota_id());
    wanted.max_bytes = throttle.limit(wanted.max_bytes);
    let magic = message_sets::magic_of_fetch(version);
    let barriers = if handler.client == ClientKind::Mirror {
        Barriers::Stored
    } else {
        Barriers::of_kafka_fetch(version, request.session_epoch >= 0)
    };
    let pending = async move {
        let broker = &context.broker;
        let diverging = divergence::find(broker, &mut wanted, last_epochs).await;
        let (mut fetched, lease) = if let Some(magic) = magic {
            Box::pin(message_sets::fetch(broker, &wanted, magic, &mut throttle)).await
        } else {
            let mut listed = FetchSet::default();
            let set = scope.set(&wanted, &mut listed);
            let from = if is_debugging {
                ReadFrom::AnyReplica
            } else {
                ReadFrom::of_rack(&rack, Some(&redirects))
            };
            let fetch =
                Fetch { broker, request: &wanted, from, protocol: Protocol::Kafka, barriers };
            (fetch.run(set, &mut throttle).await, None)
        };
        for place in diverging.keys() {
            fetched.payload[*place] = FileSlice::default();
            fetched.redirects.remove(place);
        }
        let read_bytes = fetched.payload.iter().map(|slice| slice.len()).sum();
        let pause = throttle.wait(broker, read_bytes).await;
        header.throttle_time_ms = milliseconds(pause);
        let reply = encode(&context, header, scope, &wanted, &fetched, diverging).map(|slices| {
            // Records are in the page cache, unless they were converted.
            let covered_bytes =
                if magic.is_some() { lease.as_ref().map_or(0, Lease::bytes) } else { read_bytes };
            let heap_bytes =
                slices.iter().map(Bytes::len).sum::<usize>().saturating_sub(covered_bytes);
            Reply::new(Bytes::new(), with_files(slices, &fetched.payload))
                .holding(heap_bytes, lease)
        });
        replier.finish(reply).with_pause(pause)
    };
    // Records are mapped. Converted ones have a lease for what exceeds the reserve.
    let held_bytes = held_bytes + magic.map_or(0, |_| CONNECTION_RESERVE_BYTES);
    Started::Reply { held_bytes, pending: Pending::Waiting(Box::pin(pending)) }
}

impl Scope {
    /// The scope of a request, the partitions to read first, and their last fetched epochs.
    fn of(
        handler: &KafkaHandler,
        version: i16,
        request: &FetchRequest,
    ) -> Result<(Self, Vec<FetchPartition>, LastEpochs), ResponseError> {
        let slot = &handler.fetch_session;
        Ok(if let Some(session) = slot.begin(&handler.broker, version, request)? {
            let (partitions, last_epochs) = (session.wanted(), session.last_fetched_epochs());
            (Self::Session(session, slot.clone()), partitions, last_epochs)
        } else {
            let (topics, partitions) = request::listed(&handler.broker, version, request);
            (Self::Listed(topics), partitions, divergence::last_fetched_epochs(request))
        })
    }

    fn session_id(&self) -> i32 {
        match self {
            Self::Listed(_) => NO_SESSION,
            Self::Session(session, _) => session.id,
        }
    }

    /// The set to read. A sessionless request gets a new one, which is stored in `listed`.
    fn set<'a>(
        &'a mut self,
        wanted: &messages::FetchRequest,
        listed: &'a mut FetchSet,
    ) -> &'a mut FetchSet {
        match self {
            Self::Listed(_) => {
                *listed = FetchSet::of(&wanted.partitions);
                listed
            }
            Self::Session(session, _) => &mut session.set,
        }
    }
}

/// Encodes the response, and returns the session to its connection.
fn encode(
    context: &Context,
    header: FetchHeader,
    scope: Scope,
    wanted: &messages::FetchRequest,
    fetched: &Fetched,
    mut diverging: Diverging,
) -> Result<Vec<Bytes>, String> {
    let broker = &context.broker;
    let (image, mut leaders) = (broker.image(), Leaders::new(broker));
    let is_committed = wanted.isolation == Isolation::ReadCommitted;
    let mut respond = |place: usize, id: TopicPartition| match &fetched.response.partitions[place] {
        Ok(found) => served(index(id), found, &fetched.payload[place], is_committed),
        Err(failure) => failed(context, &image, id, failure, &mut leaders),
    };
    let redirects = fetched.redirects.iter();
    let mut preferred = redirects.map(|(place, id)| (*place, number(Some(*id)))).collect();
    let topics = match scope {
        Scope::Listed(topics) => {
            let listed = wanted.partitions.iter().enumerate();
            let mut partitions = listed.map(|(place, one)| respond(place, one.partition));
            let topic = |(TopicKey { name, id }, count)| FetchedTopic {
                name,
                id,
                partitions: partitions.by_ref().take(count).collect(),
            };
            topics.into_iter().map(topic).collect()
        }
        Scope::Session(mut session, slot) => {
            let topics =
                changed_topics(&mut session, fetched, &mut diverging, &mut preferred, respond);
            slot.end(session, broker.clock.now());
            topics
        }
    };
    encode_fetch_response(header, &topics, &leaders.endpoints(), &diverging, &preferred)
}

/// The partitions of a session that the client has to hear about. Renumbers `diverging` and
/// `preferred` to match.
fn changed_topics(
    session: &mut Session,
    fetched: &Fetched,
    diverging: &mut Diverging,
    preferred: &mut BTreeMap<usize, i32>,
    mut respond: impl FnMut(usize, TopicPartition) -> FetchedPartition,
) -> Vec<FetchedTopic> {
    let mut by_place = std::mem::take(diverging);
    let mut preferred_by_place = std::mem::take(preferred);
    let mut topics: Vec<FetchedTopic> = Vec::new();
    let (mut included, mut count) = (vec![false; fetched.payload.len()], 0);
    for (place, is_included) in included.iter_mut().enumerate() {
        let end = by_place.remove(&place);
        *is_included = session.report(place, fetched) || end.is_some();
        if !*is_included {
            continue;
        }
        diverging.extend(end.map(|end| (count, end)));
        preferred.extend(preferred_by_place.remove(&place).map(|replica| (count, replica)));
        count += 1;
        let partition = respond(place, session.set.wanted(session.set.queue()[place]).partition);
        let TopicKey { name, id } = session.topic(place);
        match topics.last_mut().filter(|last| last.id == *id && last.name == *name) {
            Some(last) => last.partitions.push(partition),
            None => {
                topics.push(FetchedTopic {
                    name: name.clone(),
                    id: *id,
                    partitions: vec![partition],
                });
            }
        }
    }
    session.requeue(&included, fetched);
    topics
}

fn index(partition: TopicPartition) -> i32 {
    i32::try_from(partition.partition).unwrap_or(-1)
}

/// Reattaches the files to the records among the slices of a response, for `sendfile`.
pub(super) fn with_files(encoded: Vec<Bytes>, payload: &[FileSlice]) -> Vec<FileSlice> {
    let mut left = payload.iter().filter(|records| !records.is_empty()).peekable();
    let slices = encoded.into_iter().map(|slice| {
        let is_it = |records: &&FileSlice| std::ptr::eq(records.bytes().as_ref(), slice.as_ref());
        left.next_if(is_it).cloned().unwrap_or_else(|| slice.into())
    });
    slices.collect()
}

/// A partition that was not read.
fn failed(
    context: &Context,
    image: &Image,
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
    FetchedPartition { leader, ..FetchedPartition::failed(index(partition), code) }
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
