//! Produce: passes the batches of each partition on unchanged.

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, Failure, TopicId,
    kafka::{
        Request, ResponseError, StrBytes,
        messages::{
            ApiKey, ProduceRequest, ProduceResponse,
            produce_request::TopicProduceData,
            produce_response::{
                BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint,
                PartitionProduceResponse, TopicProduceResponse,
            },
        },
    },
    messages::{Acks, BrokerMetadata, Durability},
};

use super::{
    Context, KafkaDoor, code_by_id, detached,
    leaders::Leaders,
    message_sets,
    metadata::number,
    milliseconds, mistakes, partition,
    reply::{Replier, refused},
    signed, topic_id, unsigned,
};
use crate::{
    broker::Broker,
    connection::{Begun, Pending, Reply},
    metrics::{Protocol, connections::Traffic},
    service::{
        Guarded,
        produce::{self, Outcome, Produce, Share, charged_bytes},
    },
};

/// No offset or timestamp.
const NONE: i64 = -1;
/// First versions that have these fields.
const WITH_LOG_START: i16 = 5;
const WITH_MESSAGES: i16 = 8;
const WITH_LEADERS: i16 = 10;
const WITH_TOPIC_IDS: i16 = 13;
/// The version from which on every transaction has an epoch of its own (KIP-890).
const WITH_EPOCH_PER_TRANSACTION: i16 = 12;

pub(super) async fn begin(door: &KafkaDoor, request: Request) -> Begun {
    let replier = Replier::new(&door.broker, &request);
    let (version, held_bytes) = (request.version, request.wire_bytes);
    let context = door.context(&request);
    let request: ProduceRequest = match request.decode() {
        Ok(request) => request,
        Err(error) => return door.closing(error.to_string()),
    };
    let (asked, shares) = read(&context.broker, version, request.topic_data);
    let Some(acks) = acks(request.acks) else {
        let (code, reason) = (ResponseError::InvalidRequiredAcks.code(), "acks is -1, 0 or 1");
        mistakes::log(&context, ApiKey::Produce, code, &reason);
        let response = refuse(asked, ResponseError::InvalidRequiredAcks);
        return Begun::Reply { held_bytes, pending: Pending::Ready(replier.reply(&response)) };
    };
    let produce = Produce {
        acks,
        durability: Durability::Topic,
        timeout_ms: unsigned(request.timeout_ms),
        protocol: Protocol::Kafka,
        transactional_id: request.transactional_id.map(|id| id.as_str().into()),
        keeps_epoch: version < WITH_EPOCH_PER_TRANSACTION,
        shares,
    };
    let outcomes = produce::begin(&context.broker, produce).await;
    let pending = async move {
        let mut outcomes = outcomes.await;
        let bytes = charged_bytes(&outcomes, held_bytes);
        let pause = context.broker.charge(context.client(), Traffic::Produced, bytes);
        for (place, failure) in &asked.malformed {
            outcomes[*place].result = Err(failure.clone());
        }
        // The request counts as in flight until it was appended, so that a flood of them is held
        // back.
        if acks == Acks::None {
            return unacknowledged(&context, &outcomes).with_pause(pause);
        }
        let mut leaders = Leaders::new(&context.broker);
        let response = respond(&context, version, asked, outcomes, &mut leaders);
        let endpoints = leaders.endpoints().into_iter().map(endpoint).collect();
        let response = response.with_throttle_time_ms(milliseconds(pause));
        replier.reply(&response.with_node_endpoints(endpoints)).with_pause(pause)
    };
    Begun::Reply { held_bytes, pending: Pending::Waiting(Box::pin(pending)) }
}

/// What a request names, in its order.
struct Asked {
    /// The response, with names and numbers and no outcomes yet.
    topics: Vec<TopicProduceResponse>,
    /// Places of partitions whose message set is none, and why.
    malformed: Vec<(usize, Failure)>,
}

impl Asked {
    fn partitions(&mut self) -> impl Iterator<Item = &mut PartitionProduceResponse> {
        self.topics.iter_mut().flat_map(|topic| &mut topic.partition_responses)
    }
}

fn read(broker: &Guarded, version: i16, topics: Vec<TopicProduceData>) -> (Asked, Vec<Share>) {
    let image = broker.image();
    let mut shares = Vec::with_capacity(topics.iter().map(|it| it.partition_data.len()).sum());
    let mut asked = Asked { topics: Vec::with_capacity(topics.len()), malformed: Vec::new() };
    for topic in topics {
        let id = if version >= WITH_TOPIC_IDS {
            TopicId(topic.topic_id.into_bytes())
        } else {
            topic_id(broker, &image, &topic.name)
        };
        let mut answers = Vec::with_capacity(topic.partition_data.len());
        for data in topic.partition_data {
            answers.push(PartitionProduceResponse::default().with_index(data.index));
            let records = message_sets::produced(version, data.records.unwrap_or_default());
            let batches = records.unwrap_or_else(|failure| {
                asked.malformed.push((shares.len(), failure));
                // Refused like every partition without a batch.
                Bytes::new()
            });
            shares.push(Share {
                partition: partition(id, data.index),
                leader_epoch: None,
                batches,
            });
        }
        let answer = TopicProduceResponse::default().with_name(detached(&topic.name).into());
        asked.topics.push(answer.with_topic_id(topic.topic_id).with_partition_responses(answers));
    }
    (asked, shares)
}

/// All partitions have this error.
fn refuse(mut asked: Asked, error: ResponseError) -> ProduceResponse {
    for answer in asked.partitions() {
        (answer.error_code, answer.base_offset) = (error.code(), NONE);
    }
    ProduceResponse::default().with_responses(asked.topics)
}

fn respond(
    context: &Context,
    version: i16,
    mut asked: Asked,
    outcomes: Vec<Outcome>,
    leaders: &mut Leaders<'_>,
) -> ProduceResponse {
    let broker = &context.broker;
    for (place, outcome) in asked.partitions().zip(outcomes) {
        let Err(failure) = &outcome.result else {
            *place = answer(version, place.index, 0, outcome);
            continue;
        };
        let mut code = refused(context, ApiKey::Produce, failure);
        if version >= WITH_TOPIC_IDS {
            code = code_by_id(&broker.image(), outcome.partition.topic_id, code);
        }
        let has_moved =
            version >= WITH_LEADERS && code == ResponseError::NotLeaderOrFollower.code();
        let leader = has_moved.then(|| leaders.of(outcome.partition)).flatten();
        let start = log_start(broker, &outcome).filter(|_| version >= WITH_LOG_START);
        *place = answer(version, place.index, code, outcome);
        place.log_start_offset = start.map_or(NONE, signed);
        if let Some((id, epoch)) = leader {
            let leader = LeaderIdAndEpoch::default().with_leader_id(id.into());
            place.current_leader = leader.with_leader_epoch(epoch);
        }
    }
    ProduceResponse::default().with_responses(asked.topics)
}

/// Where the log begins, beside what the log itself has refused.
fn log_start(broker: &Broker, outcome: &Outcome) -> Option<u64> {
    let code = outcome.result.as_ref().err()?.code;
    let is_of_producer =
        matches!(code, ErrorCode::OutOfOrderSequence | ErrorCode::InvalidProducerEpoch);
    if outcome.refused_records.is_empty() && !is_of_producer {
        return None;
    }
    Some(broker.partitions.get(outcome.partition)?.reader.log_start_offset())
}

fn endpoint(broker: BrokerMetadata) -> NodeEndpoint {
    NodeEndpoint::default()
        .with_node_id(number(Some(broker.id)).into())
        .with_host(StrBytes::from_string(broker.host))
        .with_port(broker.port.into())
        .with_rack(broker.rack.map(StrBytes::from_string))
}

/// A producer that wants no answer cannot be told about an error. Like Kafka, the broker closes the
/// connection instead, so that the producer asks for the partitions' leaders again.
fn unacknowledged(context: &Context, outcomes: &[Outcome]) -> Reply {
    let mut failures = outcomes.iter().filter_map(|outcome| outcome.result.as_ref().err());
    let Some(first) = failures.next() else { return Reply::nothing() };
    for failure in std::iter::once(first).chain(failures) {
        refused(context, ApiKey::Produce, failure);
    }
    Reply::closing(format!("a produce request with acks=0 failed: {first}"))
}

fn acks(asked: i16) -> Option<Acks> {
    match asked {
        -1 => Some(Acks::All),
        0 => Some(Acks::None),
        1 => Some(Acks::Leader),
        _ => None,
    }
}

fn answer(version: i16, index: i32, code: i16, outcome: Outcome) -> PartitionProduceResponse {
    let response = PartitionProduceResponse::default()
        .with_index(index)
        .with_error_code(code)
        .with_log_append_time_ms(outcome.append_time_ms.unwrap_or(NONE));
    match outcome.result {
        Ok(receipt) => {
            let response = response.with_base_offset(signed(receipt.base_offset));
            let log_start =
                if version >= WITH_LOG_START { signed(receipt.log_start_offset) } else { NONE };
            response.with_log_start_offset(log_start)
        }
        Err(failure) => {
            let response = response.with_base_offset(NONE).with_log_append_time_ms(NONE);
            if version < WITH_MESSAGES {
                return response;
            }
            let records = outcome.refused_records.into_iter().map(|(place, why)| {
                BatchIndexAndErrorMessage::default()
                    .with_batch_index(i32::try_from(place).unwrap_or(i32::MAX))
                    .with_batch_index_error_message(Some(StrBytes::from_string(why)))
            });
            response
                .with_record_errors(records.collect())
                .with_error_message(Some(StrBytes::from_string(failure.message)))
        }
    }
}
