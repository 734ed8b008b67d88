//! Reads Kafka's produce and fetch requests, and the responses to them, off the wire.

use bytes::{Buf as _, Bytes};
use kafka_protocol::protocol::Request as _;
use tidemark_controller::Image;
use tidemark_protocol::{
    Failure, TopicId, TopicPartition,
    batch::BatchHeader,
    kafka::{
        Decodable, HeaderVersion,
        messages::{FetchRequest, ProduceRequest, RequestHeader},
    },
    messages::Isolation,
};

use super::{Kind, Reported, Request};
use crate::{
    oracle::{rights::Granted, waiting::Waiting},
    sim::{
        client::kafka::records::{self, ACKS_ALL, READ_COMMITTED, WITH_TOPIC_IDS},
        message::Message,
    },
};

/// The parts of a request that are needed to decode its response.
#[derive(Debug)]
pub(super) enum Original {
    Produce { version: i16, records: u32 },
    Fetch { version: i16, request: Box<FetchRequest> },
}

impl Original {
    pub(super) fn reported(&self, response: Bytes) -> Result<Reported, Failure> {
        let offset = match self {
            Self::Produce { version, records } => {
                Some(records::produced(*version, response)? + u64::from(*records))
            }
            Self::Fetch { version, request } => {
                let stable = records::fetched(*version, request, response)?.stable;
                stable.map(|stable| stable.last_stable_offset)
            }
        };
        // The response does not name the leader epoch.
        Ok(Reported { offset, granted: Granted::InEpoch(0) })
    }
}

/// Decodes the request in a message, with its correlation id. Returns `None` if it is neither a
/// produce nor a fetch request, or names a topic that the broker does not know.
pub(super) fn request(message: &Message, image: &Image) -> Option<(u64, Request)> {
    let (api, version, bytes) = unframe(message)?;
    let partition = |name: &str, id: [u8; 16], index: i32| {
        let topic_id = if version < WITH_TOPIC_IDS { image.topic(name)?.id } else { TopicId(id) };
        Some(TopicPartition { topic_id, partition: index.cast_unsigned() })
    };
    if api == ProduceRequest::KEY {
        let (correlation, request): (_, ProduceRequest) = decode(version, bytes);
        let topic = &request.topic_data[0];
        let data = &topic.partition_data[0];
        let partition = partition(&topic.name, topic.topic_id.into_bytes(), data.index)?;
        let records = BatchHeader::parse(data.records.as_ref()?).ok()?.record_count;
        let kind = Kind::Produce { is_for_all: request.acks == ACKS_ALL };
        let kafka = Some(Original::Produce { version, records });
        return Some((correlation, Request { partition, kind, kafka }));
    }
    if api != FetchRequest::KEY {
        return None;
    }
    let (correlation, request): (_, FetchRequest) = decode(version, bytes);
    let topic = &request.topics[0];
    let wanted = &topic.partitions[0];
    let partition = partition(&topic.topic, topic.topic_id.into_bytes(), wanted.partition)?;
    let is_committed = request.isolation_level == READ_COMMITTED;
    let waiting = Waiting {
        leader_epoch: u32::try_from(wanted.current_leader_epoch).ok(),
        offset: wanted.fetch_offset.cast_unsigned(),
        isolation: if is_committed { Isolation::ReadCommitted } else { Isolation::ReadUncommitted },
        has_rack: !request.rack_id.is_empty(),
    };
    let kind = Kind::Fetch((request.max_wait_ms > 0).then_some(waiting));
    let kafka = Some(Original::Fetch { version, request: Box::new(request) });
    Some((correlation, Request { partition, kind, kafka }))
}

/// The request in a message and its version, if it is a fetch that begins or continues a session.
pub(super) fn session_request(message: &Message) -> Option<(i16, FetchRequest)> {
    let (_, version, bytes) = unframe(message).filter(|(api, ..)| *api == FetchRequest::KEY)?;
    let (_, request): (_, FetchRequest) = decode(version, bytes);
    (request.session_epoch >= 0).then_some((version, request))
}

/// The API key, the version and the whole request.
fn unframe(message: &Message) -> Option<(i16, i16, Bytes)> {
    let mut bytes = message.clone();
    if bytes.try_get_u32().ok()? as usize != bytes.len() {
        return None;
    }
    let mut start = bytes.clone();
    Some((start.try_get_i16().ok()?, start.try_get_i16().ok()?, bytes))
}

fn decode<R: Decodable + HeaderVersion>(version: i16, mut bytes: Bytes) -> (u64, R) {
    let header = RequestHeader::decode(&mut bytes, R::header_version(version));
    let correlation = header.expect("a client has encoded it").correlation_id;
    let request = R::decode(&mut bytes, version).expect("a client has encoded it");
    (correlation.cast_unsigned().into(), request)
}
