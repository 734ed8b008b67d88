//! Converts the fields of a Kafka `Fetch` request into those of the service.

use tidemark_controller::Image;
use tidemark_protocol::{
    TopicId,
    kafka::{
        StrBytes,
        messages::{FetchRequest, fetch_request},
    },
    messages::{self, FetchPartition},
};
use tidemark_service::Guarded;

use crate::{isolation, partition, topic_id, unsigned};

/// The first version that identifies topics by id.
pub(super) const WITH_TOPIC_IDS: i16 = 13;
/// The first version that limits the size of the whole response.
const WITH_MAX_BYTES: i16 = 3;
/// The replica id with which `kafka-replica-verification` reads from followers.
const DEBUGGING_CONSUMER: i32 = -2;

/// A topic as the client identifies it. The request's version has only one of the two fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct TopicKey {
    pub(super) name: StrBytes,
    pub(super) id: TopicId,
}

impl TopicKey {
    /// Copies the name: a slice of the request would keep its whole read buffer alive.
    pub(super) fn new(name: &str, id: [u8; 16]) -> Self {
        Self { name: StrBytes::from_string(name.to_owned()), id: TopicId(id) }
    }

    pub(super) fn resolve(&self, broker: &Guarded, image: &Image, by_id: bool) -> TopicId {
        if by_id { self.id } else { topic_id(broker, image, &self.name) }
    }
}

/// Whether the request is from a tool that compares replicas.
pub(super) fn is_debugging(request: &FetchRequest) -> bool {
    // The field moved in version 15.
    let ids = [*request.replica_id, *request.replica_state.replica_id];
    ids.contains(&DEBUGGING_CONSUMER)
}

pub(super) fn wanted_partition(
    topic: TopicId,
    listed: &fetch_request::FetchPartition,
) -> FetchPartition {
    FetchPartition {
        partition: partition(topic, listed.partition),
        leader_epoch: u32::try_from(listed.current_leader_epoch).ok(),
        // A negative offset becomes one that is beyond the end of any log.
        offset: u64::try_from(listed.fetch_offset).unwrap_or(u64::MAX),
        max_bytes: unsigned(listed.partition_max_bytes),
    }
}

/// The topics of a sessionless request, each with its number of partitions, and those partitions.
pub(super) fn listed(
    broker: &Guarded,
    version: i16,
    request: &FetchRequest,
) -> (Vec<(TopicKey, usize)>, Vec<FetchPartition>) {
    let image = broker.image();
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut partitions = Vec::new();
    for listed in &request.topics {
        let topic = TopicKey::new(&listed.topic, listed.topic_id.into_bytes());
        let id = topic.resolve(broker, &image, version >= WITH_TOPIC_IDS);
        partitions.extend(listed.partitions.iter().map(|one| wanted_partition(id, one)));
        topics.push((topic, listed.partitions.len()));
    }
    (topics, partitions)
}

/// The request for the service, with the limits of `request`.
pub(super) fn wanted(
    version: i16,
    request: &FetchRequest,
    partitions: Vec<FetchPartition>,
) -> messages::FetchRequest {
    messages::FetchRequest {
        max_wait_ms: unsigned(request.max_wait_ms),
        min_bytes: unsigned(request.min_bytes),
        max_bytes: if version >= WITH_MAX_BYTES { unsigned(request.max_bytes) } else { u32::MAX },
        partitions,
        isolation: isolation(request.isolation_level),
        rack: None,
    }
}
