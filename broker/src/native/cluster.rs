//! Requests between the nodes of a cluster: quorum messages, commands, heartbeats, metadata.

use std::{sync::Arc, time::Instant};

use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    message::Api,
    messages::{
        DescribeNodeRequest, HeartbeatRequest, PagedFetchMetadataRequest, ProbeAddressRequest,
        QuorumMessageRequest,
    },
};

use super::{
    NativeHandler, invalid_header,
    reply::{Replier, encode_added},
};
use crate::{
    cluster::snapshot_chunks,
    connection::{Pending, ProtocolHandler as _, Started},
    service::cluster::{describe_node, internode},
};

/// A quorum message gets no reply. One that cannot be decoded is dropped, because its sender
/// repeats it.
pub(super) fn quorum_message(handler: &NativeHandler, frame: &Frame) -> Started {
    match frame.message::<QuorumMessageRequest>() {
        Ok(request) => {
            internode::quorum_message(
                &handler.broker,
                handler.peer_level,
                &request,
                frame.payload.clone(),
            );
        }
        Err(error) => tracing::warn!(%error, "cannot decode a quorum message"),
    }
    Started::Silent
}

pub(super) fn controller_command(
    handler: &NativeHandler,
    frame: &Frame,
    received_at: Instant,
) -> Started {
    handler.answer_node(frame, received_at, |broker, request| {
        internode::controller_command(broker, handler.peer_level, request)
    })
}

/// From now on the broker that sent this heartbeat is fenced when the connection closes.
pub(super) fn heartbeat(
    handler: &mut NativeHandler,
    frame: &Frame,
    received_at: Instant,
) -> Started {
    handler.has_heartbeats = true;
    let replier = Replier::new(&handler.broker, Api::Heartbeat, frame.correlation, received_at);
    let request: HeartbeatRequest = match frame.message() {
        Ok(request) => request,
        Err(error) => return replier.refuse(&invalid_header(&error)),
    };
    let (broker, connection, level) =
        (Arc::clone(&handler.broker), handler.connection, handler.peer_level);
    let pending = async move {
        let answer = internode::heartbeat(&broker, level, connection, request).await;
        replier.reply::<HeartbeatRequest>(&answer, Vec::new())
    };
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Waiting(Box::pin(pending)) }
}

/// Only for nodes: it makes this one connect to an address of the caller's choice.
pub(super) fn probe_address(handler: &NativeHandler, frame: &Frame) -> Started {
    let request = if handler.is_node() {
        frame.message::<ProbeAddressRequest>().map_err(|error| invalid_header(&error))
    } else {
        let message = "only nodes of this cluster may send probe_address";
        Err(Failure::new(ErrorCode::NotAuthorized, message))
    };
    let (broker, correlation) = (handler.broker.clone(), frame.correlation);
    let pending = async move {
        let outcome = async { Ok(internode::probe_address(&broker, &request?).await) }.await;
        encode_added::<ProbeAddressRequest>(&broker, correlation, &outcome)
    };
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Waiting(Box::pin(pending)) }
}

pub(super) fn describe_node(handler: &NativeHandler, frame: &Frame) -> Started {
    let (broker, request) = (&handler.broker, frame.message().map_err(|it| invalid_header(&it)));
    let outcome = request.and_then(|request| describe_node::describe_node(broker, &request));
    let reply = encode_added::<DescribeNodeRequest>(broker, frame.correlation, &outcome);
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Ready(reply) }
}

pub(super) fn fetch_metadata(
    handler: &mut NativeHandler,
    frame: &Frame,
    received_at: Instant,
) -> Started {
    let replier = Replier::new(&handler.broker, Api::FetchMetadata, frame.correlation, received_at);
    let (request, snapshot_position) = match frame.message::<PagedFetchMetadataRequest>() {
        Ok(request) => request.split(),
        Err(error) => return replier.refuse(&invalid_header(&error)),
    };
    let broker = Arc::clone(&handler.broker);
    let cancelled = handler.make_cancellable(frame.correlation);
    let pending = async move {
        let fetched = tokio::select! {
            biased;
            fetched = internode::fetch_metadata(&broker, &request) => fetched,
            Ok(()) = cancelled => {
                Err(Failure::new(ErrorCode::Cancelled, "the fetch was cancelled"))
            }
        };
        match fetched.map(|whole| snapshot_chunks::chunk(whole, snapshot_position)) {
            Ok((response, payload)) => {
                replier.reply::<PagedFetchMetadataRequest>(&Ok(response), vec![payload.into()])
            }
            Err(failure) => replier.reply::<PagedFetchMetadataRequest>(&Err(failure), Vec::new()),
        }
    };
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Waiting(Box::pin(pending)) }
}
