//! The gRPC encoding: the services of `spec/tidemark.proto`.

pub(crate) mod codec;
mod standard;

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use axum::{
    body::Body,
    http::{Request, Response},
};
use bytes::Bytes;
use futures_util::{
    FutureExt as _, Stream, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream::BoxStream,
};
use prost::Message;
use tidemark_formats::{json::InputRecord, schemas::Decoded};
use tidemark_protocol::{ErrorCode, batch::RecordHeader, limits::REQUEST_PARTITIONS_MAX};
use tonic::{Status, Streaming, codegen::Service, server::Grpc};

use self::codec::{Bounded, Protobuf};
#[cfg(test)]
pub(crate) use self::standard::descriptors;
pub(crate) use self::standard::{PROTO, Standard};
use crate::{
    ApiError, Call,
    cursor::PartitionKey,
    messages::{
        self, CommitRequest, ConsumeRequest, Empty, FetchRequest, Header, Job, JobList, Partitions,
        ProduceRequest, ReceiveRequest, Record, RecordList, SubscribeRequest, TopicPartition,
    },
    produce::{Write, produce_stream},
    queue::{Locked, Received},
    read::{Acks, Delivered, Event, Pace},
};

const PACE: Pace =
    Pace { event_records: 1_000, prefetch_bytes: 1 << 20, partitions_max: REQUEST_PARTITIONS_MAX };

/// A type of its own, because the compiler cannot prove a future `Send` that holds the alias.
pub(crate) struct Responses<T>(BoxStream<'static, Result<T, Status>>);

impl<T> Stream for Responses<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

pub(crate) async fn serve(call: Call, request: Request<Body>) -> Response<Body> {
    let path = request.uri().path().to_owned();
    let Some(method) = path.strip_prefix("/tidemark.v1.") else {
        return standard::serve(call, request).await;
    };
    let response = match method {
        "Records/Produce" => unary(call, request, produce),
        "Records/ProduceStream" => duplex(call, request, produce_all),
        "Records/Fetch" => unary(call, request, fetch),
        "Records/Subscribe" => duplex(call, request, subscribe),
        "Records/Consume" => duplex(call, request, consume),
        "Records/Commit" => unary(call, request, commit),
        "Queues/Receive" => unary(call, request, receive),
        "Queues/Acknowledge" => unary(call, request, Call::acknowledge),
        "Topics/List" => unary(call, request, Call::list_topics),
        "Topics/Describe" => unary(call, request, Call::describe_topic),
        "Topics/Create" => unary(call, request, Call::create_topic),
        "Topics/Alter" => unary(call, request, Call::alter_topic),
        "Topics/Delete" => unary(call, request, Call::delete_topic),
        "Groups/List" => unary(call, request, Call::list_groups),
        "Groups/Describe" => unary(call, request, Call::describe_group),
        "Groups/Seek" => unary(call, request, Call::seek_group),
        "Groups/Delete" => unary(call, request, Call::delete_group),
        _ => return unknown_method(&path),
    };
    response.await
}

fn unknown_method(path: &str) -> Response<Body> {
    ApiError::new(ErrorCode::UnsupportedApi, format!("there is no method {path}")).into_grpc()
}

/// A function that serves one call, as the service that tonic expects.
struct Once<I, O>(Option<Serve<I, O>>);

type Serve<I, O> = Box<dyn FnOnce(I) -> BoxFuture<'static, Result<O, ApiError>> + Send>;

impl<I, O: 'static> Service<tonic::Request<I>> for Once<I, O> {
    type Response = tonic::Response<O>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<tonic::Response<O>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: tonic::Request<I>) -> Self::Future {
        let serve = self.0.take().expect("tonic calls a service once");
        serve(request.into_inner()).map(|outcome| Ok(tonic::Response::new(outcome?))).boxed()
    }
}

fn server<I: Bounded, O: Message + 'static>() -> Grpc<Protobuf<I, O>> {
    Grpc::new(Protobuf::default()).max_decoding_message_size(I::BYTES_MAX)
}

fn unary<I: Bounded, O: Message + 'static, F>(
    call: Call,
    request: Request<Body>,
    serve: fn(Call, I) -> F,
) -> BoxFuture<'static, Response<Body>>
where
    F: Future<Output = Result<O, ApiError>> + Send + 'static,
{
    let service = Once(Some(Box::new(move |message| {
        let memory = call.caller.take_upload();
        serve(call, message).inspect(move |_| drop(memory)).boxed()
    })));
    async move { server().unary(service, request).await.map(Body::new) }.boxed()
}

/// On the wire, a call with one request and a stream of responses is a special case of this.
fn duplex<I: Bounded, O: Message + 'static, F>(
    call: Call,
    request: Request<Body>,
    serve: fn(Call, BoxStream<'static, Result<I, ApiError>>) -> F,
) -> BoxFuture<'static, Response<Body>>
where
    F: Future<Output = Result<Responses<O>, ApiError>> + Send + 'static,
{
    let service = Once(Some(Box::new(move |messages: Streaming<I>| {
        serve(call, messages.map_err(|status| ApiError::of_body(&status)).boxed()).boxed()
    })));
    async move { server().streaming(service, request).await.map(Body::new) }.boxed()
}

fn responses<T>(stream: impl Stream<Item = Result<T, ApiError>> + Send + 'static) -> Responses<T> {
    Responses(stream.map_err(Status::from).boxed())
}

async fn produce(
    call: Call,
    request: ProduceRequest,
) -> Result<messages::ProduceResponse, ApiError> {
    call.produce(request.into()).await
}

async fn produce_all(
    call: Call,
    requests: BoxStream<'static, Result<ProduceRequest, ApiError>>,
) -> Result<Responses<messages::ProduceResponse>, ApiError> {
    produce_stream(call, requests.map_ok(Write::from).boxed()).await.map(responses)
}

async fn fetch(call: Call, request: FetchRequest) -> Result<RecordList, ApiError> {
    let (records, cursor) = call.fetch(request).await?;
    Ok(RecordList { records: records.into_iter().map(Record::from).collect(), cursor })
}

async fn commit(call: Call, request: CommitRequest) -> Result<Empty, ApiError> {
    call.commit(&request.cursor).await.map(|()| Empty {})
}

async fn receive(call: Call, request: ReceiveRequest) -> Result<JobList, ApiError> {
    let job = |Locked { record, receipt, delivery_count, lock_ms }| Job {
        record: Some(record.into()),
        receipt,
        delivery_count,
        lock_ms,
    };
    let Received { locked, deleted } = call.receive(request).await?;
    Ok(JobList { jobs: locked.into_iter().map(job).collect(), deleted })
}

async fn subscribe(
    call: Call,
    mut requests: BoxStream<'static, Result<SubscribeRequest, ApiError>>,
) -> Result<Responses<messages::Event>, ApiError> {
    let request =
        requests.try_next().await?.ok_or_else(|| ApiError::invalid("the request is missing"))?;
    events(&call, request, None).await
}

async fn consume(
    call: Call,
    mut requests: BoxStream<'static, Result<ConsumeRequest, ApiError>>,
) -> Result<Responses<messages::Event>, ApiError> {
    let out_of_order = || ApiError::invalid("send `start` first, and then only `ack`");
    let start =
        requests.try_next().await?.and_then(|first| first.start).ok_or_else(out_of_order)?;
    let caller = std::sync::Arc::clone(&call.caller);
    let acks = requests.map(move |request| {
        drop(caller.take_upload());
        request?.ack.ok_or_else(out_of_order)
    });
    events(&call, start, Some(acks.boxed())).await
}

async fn events(
    call: &Call,
    request: SubscribeRequest,
    acks: Option<Acks>,
) -> Result<Responses<messages::Event>, ApiError> {
    let _memory = call.caller.take_upload();
    let events = call.subscribe(request, acks, PACE).await?.map_ok(|(event, cursor)| {
        let mut message = messages::Event::default();
        match event {
            Event::Records(records) => {
                let records = records.into_iter().map(Record::from).collect();
                message.records = Some(RecordList { records, cursor });
            }
            Event::Assigned(keys) => message.assigned = Some(Partitions::of(&keys, &cursor)),
            Event::Revoking(keys) => message.revoking = Some(Partitions::of(&keys, &cursor)),
            Event::KeepAlive => {
                message.keep_alive = Some(RecordList { records: Vec::new(), cursor });
            }
        }
        message
    });
    Ok(responses(events))
}

impl Partitions {
    pub(crate) fn of(keys: &[PartitionKey], cursor: &str) -> Self {
        let named = |(topic, partition): &PartitionKey| TopicPartition {
            topic: topic.to_string(),
            partition: *partition,
        };
        Self { partitions: keys.iter().map(named).collect(), cursor: cursor.to_owned() }
    }
}

impl From<ProduceRequest> for Write {
    fn from(
        ProduceRequest { topic, records, idempotency_key, schema, key_schema }: ProduceRequest,
    ) -> Self {
        let record = |Record { key, value, headers, partition, timestamp_ms, .. }| {
            let headers =
                headers.into_iter().map(|Header { key, value }| RecordHeader { key, value });
            let timestamp_ms = timestamp_ms.filter(|timestamp_ms: &i64| *timestamp_ms >= 0);
            InputRecord { key, value, headers: headers.collect(), timestamp_ms, partition }
        };
        let (records, idempotency_key) =
            (records.into_iter().map(record).collect(), idempotency_key.into());
        Self {
            topic,
            records,
            idempotency_key,
            schema,
            key_schema,
            has_bare_keys: true,
            standard: None,
        }
    }
}

impl From<Delivered> for Record {
    fn from(Delivered { topic, partition, record, decoded: [key, value] }: Delivered) -> Self {
        let part = |bytes: Option<Bytes>, decoded| match decoded {
            Decoded::Json { schema_id, json } | Decoded::Ambiguous { schema_id, json, .. } => {
                (Some(json.into()), Some(schema_id))
            }
            Decoded::Plain | Decoded::Failed(_) => (bytes, None),
        };
        let warning = value.warning().or(key.warning()).unwrap_or_default().to_owned();
        let ((key, key_schema_id), (value, value_schema_id)) =
            (part(record.key, key), part(record.value, value));
        Self {
            headers: record
                .headers
                .into_iter()
                .map(|RecordHeader { key, value }| Header { key, value })
                .collect(),
            partition: Some(partition),
            timestamp_ms: Some(record.timestamp_ms),
            offset: record.offset,
            topic: topic.to_string(),
            key,
            value,
            key_schema_id,
            value_schema_id,
            warning,
        }
    }
}
