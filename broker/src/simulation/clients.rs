//! Passes the requests of simulated clients to `service`, as both protocols do. The service asks
//! for the client's rights.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use tidemark_coordinator::groups::{GroupRequest, GroupResponse};
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    batch::batches,
    messages::{
        Durability, FetchPartition, FetchRequest, FetchedPartition, InitProducerIdRequest,
        Isolation, ListOffsetsPartition, ListOffsetsRequest, ListedOffset, MetadataRequest,
        OffsetQuery, Operation, TopicMetadata,
    },
};

use super::{
    Fetched, Message, Request, Response, TopicView,
    connections::{Incoming, Outgoing},
};
use crate::{
    access::Caller,
    broker::Broker,
    metrics::Protocol,
    service::{
        Guarded, Remembered,
        fetch::fetch,
        groups,
        init_producer_id::init_producer_id,
        list_offsets::list_offsets,
        metadata::metadata,
        produce::{self, Produce, Share},
        transactions::{self, offsets::commit_transactional_offsets},
    },
};

/// How long a coordinator or the controller may take. Clients give up before.
const TIMEOUT_MS: u32 = 3_000;

type Outcome = Result<Response, Failure>;

/// Begins the requests of one connection in order. Each is answered as soon as it is done.
pub(super) async fn serve(broker: Arc<Broker>, caller: Caller, halves: (Incoming, Outgoing)) {
    let (mut incoming, out) = (halves.0, Arc::new(halves.1));
    let broker = Guarded::new(&broker, &caller, &Remembered::default());
    let shutdown = broker.tasks.shutdown();
    while let Some(Some(Message::Request(correlation, request))) =
        shutdown.or_stop(incoming.recv()).await
    {
        let (outcome, out) = (begin(broker.clone(), *request).await, Arc::clone(&out));
        broker.tasks.spawn("request", async move {
            out.send(Message::Answer(correlation, Box::new(outcome.await)));
        });
    }
}

async fn begin(broker: Guarded, request: Request) -> BoxFuture<'static, Outcome> {
    match request {
        Request::Produce {
            partition,
            leader_epoch,
            acks,
            timeout_ms,
            batches,
            transactional_id,
        } => {
            let produce = Produce {
                acks,
                durability: Durability::Topic,
                timeout_ms,
                protocol: Protocol::Native,
                transactional_id: transactional_id.map(Into::into),
                keeps_epoch: false,
                shares: vec![Share { partition, leader_epoch, batches }],
            };
            let outcomes = produce::begin(&broker, produce).await;
            outcomes.map(|mut outcomes| outcomes.remove(0).result.map(Response::Produce)).boxed()
        }
        Request::Group(group, request) => {
            let deletes = matches!(*request, GroupRequest::DeleteOffsets(_));
            let operation = if deletes { Operation::Delete } else { Operation::Read };
            let answer = groups::begin(&broker, (operation, &group), *request).await;
            answer.map(|answer| answer.map(Response::Group)).boxed()
        }
        request => answer(broker, request).boxed(),
    }
}

/// Answers a request whose order does not matter.
async fn answer(broker: Guarded, request: Request) -> Outcome {
    match request {
        Request::Command(command) => {
            let not_here = || Failure::new(ErrorCode::NotController, "this node has no controller");
            let committed = broker.control.local().ok_or_else(not_here)?.command(command).await?;
            Ok(Response::Command(committed.answer))
        }
        Request::Metadata => {
            let known = metadata(&broker, &MetadataRequest { topics: None, topic_ids: Vec::new() });
            let topics = known.topics.into_iter().map(view).collect();
            Ok(Response::Metadata(known.metadata_index, topics))
        }
        Request::Fetch { partition, leader_epoch, offset, max_bytes, isolation } => {
            let max_bytes = u32::try_from(max_bytes).unwrap_or(u32::MAX);
            read(&broker, FetchPartition { partition, leader_epoch, offset, max_bytes }, isolation)
                .await
        }
        Request::LatestOffset(partition) => latest_offset(&broker, partition).await,
        Request::InitProducer => {
            let request = InitProducerIdRequest { timeout_ms: TIMEOUT_MS, transaction: None };
            Ok(Response::Producer(init_producer_id(broker, request).await?.producer))
        }
        Request::OffsetsInTransaction(request) => {
            let outcomes = commit_transactional_offsets(broker, request).await?.partitions;
            let codes = outcomes.into_iter().map(|outcome| outcome.map_err(|failure| failure.code));
            Ok(Response::Group(GroupResponse::CommitTransactionalOffsets(codes.collect())))
        }
        Request::Transaction(id, request) => {
            let answer = transactions::ask(&broker, (Operation::Write, &id), TIMEOUT_MS, request);
            answer.await.map(Response::Transaction)
        }
        Request::Produce { .. } | Request::Group(..) => unreachable!("they begin in order"),
    }
}

async fn read(broker: &Guarded, wanted: FetchPartition, isolation: Isolation) -> Outcome {
    let FetchPartition { offset, max_bytes, .. } = wanted;
    let partitions = vec![wanted];
    let request = FetchRequest { max_wait_ms: 0, min_bytes: 0, max_bytes, partitions, isolation };
    let mut fetched = fetch(broker, &request, Protocol::Native).await;
    let FetchedPartition { high_watermark, log_start_offset, leader_epoch, stable, .. } =
        fetched.response.partitions.remove(0)?;
    let bytes = Bytes::from(fetched.payload.remove(0));
    let last = batches(bytes.clone()).map_while(Result::ok).last();
    let next_offset = last.map_or(offset, |batch| batch.header.next_offset());
    let fetched =
        Fetched { bytes, high_watermark, log_start_offset, leader_epoch, next_offset, stable };
    Ok(Response::Fetch(fetched))
}

async fn latest_offset(broker: &Guarded, partition: TopicPartition) -> Outcome {
    let query = OffsetQuery::Latest;
    let partitions =
        vec![ListOffsetsPartition { partition, leader_epoch: None, query, timestamp_ms: 0 }];
    let request = ListOffsetsRequest { partitions, isolation: Isolation::ReadUncommitted };
    let ListedOffset { offset, leader_epoch, .. } =
        list_offsets(broker, request).await.partitions.remove(0)?;
    Ok(Response::LatestOffset { offset, leader_epoch })
}

fn view(topic: TopicMetadata) -> TopicView {
    let partitions = topic.partitions.iter().map(|it| (it.leader, it.leader_epoch)).collect();
    TopicView { name: topic.name, id: topic.id, partitions }
}
