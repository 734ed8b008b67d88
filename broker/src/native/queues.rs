//! The requests of share groups.

use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    message::AddedApi,
    messages::{MeasureQueuesRequest, QueueFetchRequest},
};

use super::{
    NativeHandler, invalid_header,
    mirror::answer,
    reply::{encode_added_with, encode_failure},
};
use crate::{
    connection::{Pending, ProtocolHandler as _, Started},
    queues::{measure, store},
    service::{
        queues::{acknowledge, administer, fetch, membership, records, redrive, settings},
        throttle::FetchThrottle,
    },
};

/// `None` if the API is not one of share groups.
pub(super) fn begin(handler: &NativeHandler, api: AddedApi, frame: &Frame) -> Option<Started> {
    let begin: fn(&NativeHandler, &Frame) -> Started = match api {
        AddedApi::QueueHeartbeat => |it, frame| answer(it, frame, membership::queue_heartbeat),
        AddedApi::QueueFetch => begin_fetch,
        AddedApi::QueueAcknowledge => |it, frame| answer(it, frame, acknowledge::acknowledge),
        AddedApi::QueueSettings => |it, frame| answer(it, frame, settings::queue_settings),
        AddedApi::DescribeQueue => |it, frame| answer(it, frame, administer::describe_queue),
        AddedApi::ListQueueRecords => |it, frame| answer(it, frame, records::list_records),
        AddedApi::ChangeQueueRecords => |it, frame| answer(it, frame, records::change_records),
        AddedApi::CommitRedrive => |it, frame| answer(it, frame, administer::commit_redrive),
        AddedApi::MarkRedriven => |it, frame| answer(it, frame, redrive::mark_redriven),
        AddedApi::OpenQueue => |it, frame| {
            answer(it, frame, async |broker, request| {
                store::open(&broker.coordinators, request).await
            })
        },
        AddedApi::WriteQueues => |it, frame| {
            answer(it, frame, async |broker, request| {
                store::write(&broker.coordinators, request).await
            })
        },
        AddedApi::MeasureQueues => |it, frame| {
            answer(it, frame, async |broker, request: MeasureQueuesRequest| {
                Ok(measure::here(&broker.queues, request))
            })
        },
        _ => return None,
    };
    let Err(failure) = admit(handler, api) else { return Some(begin(handler, frame)) };
    handler.broker.metrics.requests().added(api, Some(failure.code));
    let reply = encode_failure(frame.api, frame.correlation, &failure);
    Some(Started::Reply { held_bytes: 0, pending: Pending::Ready(reply) })
}

fn admit(handler: &NativeHandler, api: AddedApi) -> Result<(), Failure> {
    let is_for_nodes =
        matches!(api, AddedApi::OpenQueue | AddedApi::WriteQueues | AddedApi::MeasureQueues);
    if is_for_nodes && !handler.is_node() {
        let message = format!("only nodes may send {}", api.name());
        return Err(Failure::new(ErrorCode::NotAuthorized, message));
    }
    handler.broker.require_rules(&handler.broker.caller().identity)?;
    handler.broker.require_metadata()
}

fn begin_fetch(handler: &NativeHandler, frame: &Frame) -> Started {
    let (broker, correlation) = (handler.broker.clone(), frame.correlation);
    let request = frame.message::<QueueFetchRequest>().map_err(|error| invalid_header(&error));
    let pending = async move {
        let mut throttle = FetchThrottle::new(&broker, "");
        let fetched = async { fetch::fetch(&broker, &request?, &mut throttle).await }.await;
        let (outcome, payload) = match fetched {
            Ok((response, payload)) => (Ok(response), payload),
            Err(failure) => (Err(failure), Vec::new()),
        };
        let pause = throttle.wait(&broker, payload.iter().map(|slice| slice.len()).sum()).await;
        encode_added_with::<QueueFetchRequest>(&broker, correlation, &outcome, payload)
            .with_pause(pause)
    };
    // The payload is mapped, or has a lease of its own.
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Waiting(Box::pin(pending)) }
}
