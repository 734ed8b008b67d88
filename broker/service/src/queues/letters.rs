//! Produces dead letters as a client would, so that the checks of their topic apply.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use bytes::Bytes;
use smallvec::SmallVec;
use tidemark_node::queues::letters;
use tidemark_partitions::refusals::TopicHash;
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    messages::{Acks, Durability, ProducePartition, ProduceRequest},
};
use tidemark_runtime::metrics::Protocol;
use tidemark_security::access::{Caller, Identity};

use crate::{
    Guarded,
    broker::Broker,
    produce::{self, PartitionData, Produce},
    timeout,
};

const TIMEOUT_MS: u32 = 5_000;

/// Produces dead letters. The user who set a group's dead-letter topic was authorized to write to
/// it.
pub fn producer(broker: Arc<Broker>) -> letters::Produce {
    let local_address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let identity = Identity::Node(broker.id);
    let broker =
        Guarded::new(broker, Caller { local_address, peer_ip: local_address.ip(), identity });
    Arc::new(move |partition, batch| Box::pin(produce(broker.clone(), partition, batch)))
}

async fn produce(
    broker: Guarded,
    partition: TopicPartition,
    batches: Bytes,
) -> Result<(), Failure> {
    let (image, acks, durability) = (broker.image(), Acks::All, Durability::Disk);
    let leader = image.partition(partition).and_then(|partition| partition.leader);
    let leader = leader
        .ok_or_else(|| Failure::new(ErrorCode::NotLeader, "their partition has no leader"))?;
    let outcome = if leader == broker.id {
        let topic = TopicHash::of(&partition.topic_id);
        let request = Produce {
            acks,
            durability,
            timeout_ms: TIMEOUT_MS,
            protocol: Protocol::Native,
            transactional_id: None,
            keeps_epoch: false,
            orders_retries: false,
            received_at: broker.clock.now(),
            partition_data: SmallVec::from([PartitionData {
                partition,
                topic,
                leader_epoch: None,
                batches,
            }]),
        };
        let mut session = produce::ProduceSession::new(Protocol::Native);
        let mut producing = produce::begin(&broker, image, request, &mut session).await;
        producing.outcomes().await.pop().map(|outcome| outcome.result.map(drop))
    } else {
        let batch_bytes = u32::try_from(batches.len()).expect("a batch is far below 4 GiB");
        let partitions = vec![ProducePartition { partition, leader_epoch: None, batch_bytes }];
        let request = ProduceRequest {
            acks,
            durability,
            timeout_ms: TIMEOUT_MS,
            partitions,
            transactional_id: None,
        };
        let asking =
            broker.control.peers().ask_with(leader, &request, batches, timeout(2 * TIMEOUT_MS));
        asking.await?.partitions.pop().map(|outcome| outcome.map(drop))
    };
    outcome
        .unwrap_or_else(|| Err(Failure::new(ErrorCode::Internal, "the leader's response is empty")))
}
