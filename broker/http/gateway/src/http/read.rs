//! The routes that read: one JSON response, or server-sent events.

use std::{convert::Infallible, io::Write as _};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Response, StatusCode, header, request::Parts},
};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use serde::Serialize;
use tidemark_formats::json::OutputRecord;
use tidemark_protocol::{ErrorCode, quantity::parse_duration_ms};

use super::{Outcome, ok, response};
use crate::{
    ApiError, Call, Target,
    messages::{DeletedJobs, FetchRequest, Partitions, ReceiveRequest, SubscribeRequest},
    queue::{Locked, Received},
    read::{Delivered, Event, Pace},
};

/// Every record has its own id, so that a stream resumes exactly. The id comes back in a header, which
/// proxies limit to 8 KiB.
const PACE: Pace = Pace { event_records: 1, prefetch_bytes: 128 << 10, partitions_max: 500 };
/// Events that are ready at once go into one chunk.
const CHUNK_EVENTS_MAX: usize = 16;
/// Tells a browser to reconnect after a second.
const RETRY: &[u8] = b"retry: 1000\n\n";

#[derive(Serialize)]
struct Shown<'a> {
    #[serde(flatten)]
    record: OutputRecord<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'a str>,
}

#[derive(Serialize)]
struct RecordList<'a> {
    records: Vec<Shown<'a>>,
    cursor: &'a str,
}

#[derive(Serialize)]
struct JobList<'a> {
    jobs: Vec<Job<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    deleted: Vec<DeletedJobs>,
}

#[derive(Serialize)]
struct Job<'a> {
    record: Shown<'a>,
    receipt: &'a str,
    delivery_count: u32,
    lock_ms: u32,
}

pub(super) async fn jobs(call: &Call, request: ReceiveRequest) -> Outcome {
    let Received { locked, deleted } = Box::pin(call.receive(request)).await?;
    let jobs = locked.iter().map(|&Locked { ref record, ref receipt, delivery_count, lock_ms }| {
        Job { record: output(record), receipt, delivery_count, lock_ms }
    });
    Ok(ok(&JobList { jobs: jobs.collect(), deleted }))
}

pub(super) async fn records(
    call: &Call,
    topic: String,
    mut target: Target,
    parts: &Parts,
) -> Outcome {
    let text = |name| parts.headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let (partitions, from, group) =
        (target.numbers("partitions")?, target.text("from"), target.text("group"));
    let (decode, read_uncommitted) = (target.flag("decode")?, target.flag("read_uncommitted")?);
    let cursor = target.text("cursor");
    if !text("accept").contains("text/event-stream") {
        let max_records = target.number("max_records")?.unwrap_or(0);
        let (max_bytes, wait_ms) =
            (target.number("max_bytes")?.unwrap_or(0), wait_ms(&target.text("wait"))?);
        target.refuse(&["instance"], "streams; send `Accept: text/event-stream`")?;
        target.finish()?;
        let request = FetchRequest {
            topic,
            partitions,
            from,
            cursor,
            group,
            max_records,
            max_bytes,
            wait_ms,
            decode,
            read_uncommitted,
        };
        let (records, cursor) = Box::pin(call.fetch(request)).await?;
        return Ok(ok(&RecordList {
            records: records.iter().map(output).collect(),
            cursor: &cursor,
        }));
    }
    // Any page can send a GET without an `Origin`. It cannot read the response, but would take partitions.
    let is_unattributed = text("origin").is_empty() && text("sec-fetch-site").is_empty();
    if !group.is_empty() && is_unattributed && text("user-agent").starts_with("Mozilla/") {
        let message =
            "a browser can join a group only from a page whose origin is in `api_origins`";
        return Err(ApiError::new(ErrorCode::NotAuthorized, message));
    }
    let (instance, last_id) = (target.text("instance"), text("last-event-id"));
    target.refuse(&["max_records", "max_bytes", "wait"], "polls, not to streams")?;
    target.finish()?;
    let cursor = if last_id.is_empty() { cursor } else { last_id.to_owned() };
    let request = SubscribeRequest {
        topics: vec![topic],
        partitions,
        from,
        cursor,
        group,
        instance,
        decode,
        read_uncommitted,
        max_unacknowledged: 0,
    };
    match Box::pin(call.subscribe(request, None, PACE)).await {
        Ok(events) => Ok(event_stream(events)),
        Err(error) if resumes_stream(&parts.headers) => Ok(error.into_resumed_stream()),
        Err(error) => Err(error),
    }
}

/// Whether a request continues a stream of events, as a browser's does after a broken connection.
pub fn resumes_stream(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
    text("accept").contains("text/event-stream") && !text("last-event-id").is_empty()
}

impl ApiError {
    /// The response to a request that [resumes a stream](resumes_stream). A browser does not reconnect
    /// after any status but 200, so a retriable error is sent as the stream's only event.
    pub fn into_resumed_stream(self) -> Response<Body> {
        if self.is_retriable() {
            event_stream(stream::iter([Err(self)]).boxed())
        } else {
            self.into_http()
        }
    }
}

fn event_stream(events: BoxStream<'static, Result<(Event, String), ApiError>>) -> Response<Body> {
    let chunks = events
        .map(|event| encode(event.as_ref()))
        .ready_chunks(CHUNK_EVENTS_MAX)
        .map(|it| it.concat());
    let chunks = stream::iter([RETRY.to_vec()]).chain(chunks).map(Ok::<_, Infallible>);
    let mut response = response(StatusCode::OK, "text/event-stream", Body::from_stream(chunks));
    // nginx would buffer the stream.
    response.headers_mut().insert(
        header::HeaderName::from_static("x-accel-buffering"),
        HeaderValue::from_static("no"),
    );
    response
}

fn wait_ms(text: &str) -> Result<u32, ApiError> {
    let ms = if text.is_empty() { Ok(0) } else { parse_duration_ms(text) };
    let ms = ms.map_err(|cure| ApiError::invalid(format!("`wait` must be a duration; {cure}")))?;
    Ok(ms.try_into().unwrap_or(u32::MAX))
}

fn output(Delivered { topic, partition, record, decoded: [key, value] }: &Delivered) -> Shown<'_> {
    let record = OutputRecord {
        topic,
        partition: *partition,
        offset: record.offset,
        timestamp_ms: record.timestamp_ms,
        key: key.content(record.key.as_deref()),
        value: value.content(record.value.as_deref()),
        headers: &record.headers,
    };
    Shown { record, warning: value.warning().or(key.warning()) }
}

fn encode(event: Result<&(Event, String), &ApiError>) -> Vec<u8> {
    match event {
        Ok((Event::Records(records), cursor)) => {
            records.iter().flat_map(|record| message("", cursor, &output(record))).collect()
        }
        Ok((Event::Assigned(partitions), cursor)) => {
            message("assigned", cursor, &Partitions::of(partitions, cursor))
        }
        Ok((Event::Revoking(partitions), cursor)) => {
            message("revoking", cursor, &Partitions::of(partitions, cursor))
        }
        Ok((Event::KeepAlive, cursor)) => {
            message("keep_alive", cursor, &RecordList { records: Vec::new(), cursor })
        }
        // The name `error` is that of the browser's own event.
        Err(error) => message("failure", "", &error.body()),
    }
}

/// The JSON has no line breaks, so no record can end its event early.
fn message(name: &str, id: &str, data: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::new();
    for (field, value) in
        [("event", name), ("id", id)].iter().filter(|(_, value)| !value.is_empty())
    {
        writeln!(out, "{field}: {value}").expect("writing into memory cannot fail");
    }
    out.extend_from_slice(b"data: ");
    serde_json::to_writer(&mut out, data).expect("plain data encodes into a vector");
    out.extend_from_slice(b"\n\n");
    out
}
