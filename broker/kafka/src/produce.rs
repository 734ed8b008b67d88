//! Kafka's Produce API: passes each partition's batches to the service. Only message sets from
//! older clients are converted here.

use smallvec::SmallVec;
use tidemark_connection::{Pending, Reply, Started};
use tidemark_controller::Image;
use tidemark_partitions::refusals::TopicHash;
use tidemark_protocol::{
    ErrorCode, TopicPartition,
    kafka::{
        Request, ResponseError,
        messages::ApiKey,
        produce::{Entry, ProduceAnswer, ProducedPartition, ProducedTopic, Terms, TopicKey},
    },
    messages::{Acks, Durability},
};
use tidemark_runtime::metrics::Protocol;
use tidemark_service::{
    Guarded,
    broker::Broker,
    produce::{self, Outcome, PartitionData, PerPartition, Produce},
    throttle::ProduceCharge,
};

use crate::{
    Context, KafkaHandler, code_by_id,
    leaders::Leaders,
    message_sets, milliseconds, mistakes,
    reply::{Replier, refused},
    signed, timeout_ms, topic_id,
};

/// No offset or timestamp.
const NONE: i64 = -1;
/// The first version that identifies topics by id.
const WITH_TOPIC_IDS: i16 = 13;
/// The first version in which every transaction has its own epoch (KIP-890).
const WITH_EPOCH_PER_TRANSACTION: i16 = 12;
/// The first version for which an unknown producer must begin at sequence 0 or retry. `KafkaJS` uses
/// version 7, and its retries can lose records that have no key.
const WITH_ORDERED_RETRIES: i16 = 8;

pub(super) async fn begin(handler: &mut KafkaHandler, request: Request) -> Started {
    handler.has_produced = true;
    let replier = Replier::new(&handler.broker, &request);
    let (header, held_bytes) = ((request.version, request.correlation), request.wire_bytes);
    let (context, image) = (handler.context(&request), handler.broker.image());
    let reservation = handler.reservation.take();
    let (terms, topics, mut partition_data) = read(&handler.broker, &image, &request);
    let Some(acks) = acks(terms.acks) else {
        let code = ResponseError::InvalidRequiredAcks.code();
        mistakes::log(&context, ApiKey::Produce, code, &"acks must be -1, 0 or 1");
        let refusals =
            partition_data.iter().map(|it| ProducedPartition::failed(index(it.partition), code));
        let answer = ProduceAnswer::new(header, &topics, refusals).finish(0, &[]);
        return Started::Reply { held_bytes, pending: Pending::Ready(replier.whole(answer)) };
    };
    let charge =
        ProduceCharge::new(&handler.broker, &image, context.quota_id(), held_bytes, reservation);
    let mut malformed = Vec::new();
    if request.version < message_sets::PRODUCE_WITH_BATCHES {
        malformed =
            Box::pin(message_sets::convert_produced(&handler.broker, &mut partition_data)).await;
    }
    let produce = Produce {
        acks,
        durability: Durability::Topic,
        timeout_ms: timeout_ms(terms.timeout_ms),
        protocol: Protocol::Kafka,
        transactional_id: terms.transactional_id.map(Into::into),
        keeps_epoch: request.version < WITH_EPOCH_PER_TRANSACTION,
        orders_retries: request.version >= WITH_ORDERED_RETRIES,
        received_at: replier.received_at,
        partition_data,
    };
    let mut producing =
        produce::begin(&handler.broker, image, produce, &mut handler.produce_session).await;
    let pending = async move {
        let mut outcomes = producing.outcomes().await;
        let pause = charge.settle(&context.broker, &outcomes);
        for (place, failure) in malformed {
            outcomes[place].result = Err(failure);
        }
        // The request stays in flight until it is appended, which applies backpressure to producers
        // that expect no response.
        if acks == Acks::None {
            return unacknowledged(&context, &outcomes).with_pause(pause);
        }
        let mut leaders = Leaders::new(&context.broker);
        let partitions = outcomes.drain(..).map(|one| answer(&context, one, &mut leaders));
        let answer = ProduceAnswer::new(header, &topics, partitions);
        replier.whole(answer.finish(milliseconds(pause), &leaders.endpoints())).with_pause(pause)
    };
    Started::Reply { held_bytes, pending: Pending::Waiting(Box::pin(pending)) }
}

/// Parses the request. The returned topics are kept for the response, so they must not reference
/// the request's buffer: while the request waits for its fsync, the connection would need a new
/// buffer for every read.
fn read<'r>(
    broker: &Guarded,
    image: &Image,
    request: &'r Request,
) -> (Terms<'r>, SmallVec<ProducedTopic, 1>, PerPartition<PartitionData>) {
    let (mut topics, mut partition_data, mut current) =
        (SmallVec::new(), PerPartition::new(), None);
    let terms = request.read_produce(|entry| match entry {
        Entry::Topic(next) => {
            current = Some(match &next.key {
                TopicKey::Name(name) => (topic_id(broker, image, name), TopicHash::of(name)),
                TopicKey::Id(id) => (*id, TopicHash::of(id)),
            });
            topics.push(next);
        }
        Entry::Partition { index, records: batches } => {
            let (topic_id, topic) = current.expect("a topic comes before its partitions");
            // A negative index maps to a nonexistent partition, and round-trips to the response.
            let partition = TopicPartition { topic_id, partition: index.cast_unsigned() };
            partition_data.push(PartitionData { partition, topic, leader_epoch: None, batches });
        }
    });
    (terms, topics, partition_data)
}

fn index(partition: TopicPartition) -> i32 {
    partition.partition.cast_signed()
}

fn answer(context: &Context, outcome: Outcome, leaders: &mut Leaders<'_>) -> ProducedPartition {
    let (broker, id) = (&context.broker, outcome.partition);
    let start = log_start(broker, &outcome);
    let failure = match outcome.result {
        Err(failure) => failure,
        Ok(receipt) => {
            return ProducedPartition {
                base_offset: signed(receipt.base_offset),
                append_time_ms: outcome.append_time_ms.unwrap_or(NONE),
                log_start_offset: signed(receipt.log_start_offset),
                ..ProducedPartition::failed(index(id), 0)
            };
        }
    };
    let mut code = refused(context, ApiKey::Produce, &failure);
    if context.version >= WITH_TOPIC_IDS {
        code = code_by_id(&broker.image(), id.topic_id, code);
    }
    let has_moved = code == ResponseError::NotLeaderOrFollower.code();
    let record = |(place, why)| (i32::try_from(place).unwrap_or(i32::MAX), why);
    ProducedPartition {
        log_start_offset: start.map_or(NONE, signed),
        refused_records: outcome.refused_records.into_iter().map(record).collect(),
        message: Some(failure.message),
        leader: has_moved.then(|| leaders.of(id)).flatten(),
        ..ProducedPartition::failed(index(id), code)
    }
}

/// The log start offset, which is reported with rejected records and with sequence or producer
/// epoch errors.
fn log_start(broker: &Broker, outcome: &Outcome) -> Option<u64> {
    let code = outcome.result.as_ref().err()?.code;
    let is_of_producer =
        matches!(code, ErrorCode::OutOfOrderSequence | ErrorCode::InvalidProducerEpoch);
    if outcome.refused_records.is_empty() && !is_of_producer {
        return None;
    }
    Some(broker.partitions.get(outcome.partition)?.log_start_offset())
}

/// With `acks=0` there is no response to carry an error. Like Kafka, the broker closes the
/// connection instead, so that the producer refreshes its metadata.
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
