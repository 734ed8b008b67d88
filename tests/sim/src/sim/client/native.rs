//! Encodes requests and decodes responses as frames of the native protocol.

use bytes::Bytes;
use tidemark_controller::Submission;
use tidemark_protocol::{
    Failure, Offset,
    api::{self, Api},
    frame::{Frame, FrameKind, encode_head},
    messages::{
        CommitOffsetsRequest, CommitTransactionalOffsetsRequest, ControllerCommandRequest,
        DeleteOffsetsRequest, Durability, EndTransactionRequest, FetchOffsetsRequest,
        FetchPartition, FetchRequest, FetchedOffset, FetchedPartition, GroupHeartbeatRequest,
        InitProducerIdRequest, Isolation, ListOffsetsPartition, ListOffsetsRequest, ListedOffset,
        MetadataRequest, OffsetQuery, ProducePartition, ProduceReceipt, ProduceRequest,
        RegistryRequest, TopicMetadata,
    },
};

use super::{
    BROKER_TIMEOUT_MS,
    request::{Correlation, Fetched, GroupOffset, Request, Response, TopicView},
};

/// Shorter than the client waits, so that it sees how the registry reports an outage.
const REGISTRY_TIMEOUT_MS: u32 = 1_000;

pub(super) fn encode(correlation: Correlation, request: &Request, rack: Option<String>) -> Bytes {
    let timeout_ms = BROKER_TIMEOUT_MS;
    match request.clone() {
        Request::Command(command) => {
            let command = Submission::Command(command).encode();
            frame(correlation, &ControllerCommandRequest { command, timeout_ms }, &[])
        }
        Request::Metadata => frame(correlation, &MetadataRequest::default(), &[]),
        Request::Produce {
            partition,
            leader_epoch,
            acks,
            timeout_ms,
            batches,
            transactional_id,
        } => {
            let batch_bytes = u32::try_from(batches.len()).expect("batches are small");
            let partitions = vec![ProducePartition { partition, leader_epoch, batch_bytes }];
            let durability = Durability::Topic;
            let produce =
                ProduceRequest { acks, durability, timeout_ms, partitions, transactional_id };
            frame(correlation, &produce, &batches)
        }
        Request::Fetch { partition, leader_epoch, offset, max_bytes, isolation, max_wait_ms } => {
            let max_bytes = u32::try_from(max_bytes).unwrap_or(u32::MAX);
            let partitions = vec![FetchPartition { partition, leader_epoch, offset, max_bytes }];
            let fetch =
                FetchRequest { max_wait_ms, min_bytes: 1, max_bytes, partitions, isolation, rack };
            frame(correlation, &fetch, &[])
        }
        Request::LatestOffset(partition) => {
            let (query, isolation) = (OffsetQuery::Latest, Isolation::ReadUncommitted);
            let wanted =
                ListOffsetsPartition { partition, leader_epoch: None, query, timestamp_ms: 0 };
            frame(correlation, &ListOffsetsRequest { partitions: vec![wanted], isolation }, &[])
        }
        Request::InitProducer(transaction) => {
            frame(correlation, &InitProducerIdRequest { timeout_ms, transaction }, &[])
        }
        Request::EndTransaction(end) => frame(correlation, &end, &[]),
        Request::OffsetsInTransaction(commit) => frame(correlation, &commit, &[]),
        Request::Heartbeat(heartbeat) => frame(correlation, &heartbeat, &[]),
        Request::CommitOffsets(commit) => frame(correlation, &commit, &[]),
        Request::FetchOffsets(fetch) => frame(correlation, &fetch, &[]),
        Request::DeleteOffsets(delete) => frame(correlation, &delete, &[]),
        Request::Registry(call) => {
            let request = RegistryRequest::new(call, REGISTRY_TIMEOUT_MS);
            frame_of((Api::Registry.number(), correlation), &request, &[])
        }
        Request::Kafka(_) => unreachable!("it has a connection of its own"),
    }
}

pub(super) fn decode(request: &Request, frame: &Frame) -> Result<Response, Failure> {
    Ok(match request {
        Request::Command(_) => reply::<ControllerCommandRequest>(frame).map(|_| Response::Done)?,
        Request::Metadata => {
            let known = reply::<MetadataRequest>(frame)?;
            Response::Metadata(known.metadata_index, known.topics.into_iter().map(view).collect())
        }
        Request::Produce { .. } => {
            let ProduceReceipt { base_offset, leader_epoch, .. } =
                reply::<ProduceRequest>(frame)?.partitions.remove(0)?;
            Response::Produce { base_offset, leader_epoch }
        }
        Request::Fetch { offset, .. } => Response::Fetch(fetched(*offset, frame)?),
        Request::LatestOffset(_) => {
            let ListedOffset { offset, leader_epoch, .. } =
                reply::<ListOffsetsRequest>(frame)?.partitions.remove(0)?;
            Response::LatestOffset { offset, leader_epoch }
        }
        Request::InitProducer(_) => {
            Response::Producer(reply::<InitProducerIdRequest>(frame)?.producer)
        }
        Request::EndTransaction(_) => {
            Response::Ended(reply::<EndTransactionRequest>(frame)?.producer)
        }
        Request::OffsetsInTransaction(_) => {
            committed(reply::<CommitTransactionalOffsetsRequest>(frame)?.partitions)
        }
        Request::Heartbeat(_) => Response::Heartbeat(reply::<GroupHeartbeatRequest>(frame)?),
        Request::CommitOffsets(_) => committed(reply::<CommitOffsetsRequest>(frame)?.partitions),
        Request::FetchOffsets(_) => {
            let found = reply::<FetchOffsetsRequest>(frame)?.partitions;
            Response::Offsets(found.into_iter().map(group_offset).collect())
        }
        Request::DeleteOffsets(_) => {
            reply::<DeleteOffsetsRequest>(frame).map(|_| Response::Done)?
        }
        Request::Registry(_) => {
            let response: Result<_, Failure> = frame.message().expect("a broker has encoded it");
            Response::Registry(response?)
        }
        Request::Kafka(_) => unreachable!("it has a connection of its own"),
    })
}

fn frame<R: api::Request>(correlation: Correlation, request: &R, payload: &[u8]) -> Bytes {
    frame_of((R::API.number(), correlation), request, payload)
}

fn frame_of(
    (api, correlation): (u16, Correlation),
    request: &impl serde::Serialize,
    payload: &[u8],
) -> Bytes {
    let correlation = u32::try_from(correlation).expect("a run is short");
    let head = encode_head(FrameKind::Request, api, correlation, request, payload.len());
    [&head.expect("requests are small"), payload].concat().into()
}

fn reply<R: api::Request>(frame: &Frame) -> Result<R::Response, Failure> {
    assert_eq!((frame.kind, frame.api), (FrameKind::Response, R::API.number()));
    frame.message().expect("a broker's response can be decoded")
}

fn fetched(offset: Offset, frame: &Frame) -> Result<Fetched, Failure> {
    let FetchedPartition { high_watermark, stable, .. } =
        reply::<FetchRequest>(frame)?.partitions.remove(0)?;
    Ok(Fetched::new(offset, frame.payload.clone(), high_watermark, stable))
}

fn committed(outcomes: Vec<Result<(), Failure>>) -> Response {
    let codes = outcomes.into_iter().map(|outcome| outcome.map_err(|failure| failure.code));
    Response::Committed(codes.collect())
}

fn group_offset(FetchedOffset { partition, outcome }: FetchedOffset) -> GroupOffset {
    let offset = outcome.map(|committed| committed.map(|committed| committed.offset));
    (partition, offset.map_err(|failure| failure.code))
}

fn view(topic: TopicMetadata) -> TopicView {
    let partitions = topic.partitions.iter().map(|it| (it.leader, it.leader_epoch)).collect();
    TopicView { name: topic.name, id: topic.id, partitions }
}
