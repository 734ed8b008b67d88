//! The requests between nodes that carry a payload, get no response or change the state of the
//! connection.

use std::sync::Arc;

use tidemark_cluster::snapshot_chunks;
use tidemark_connection::Started;
use tidemark_node::repair::read_replica;
use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    messages::{FetchMetadataRequest, HeartbeatRequest, QuorumMessageRequest, ReadReplicaRequest},
};
use tidemark_service::cluster::internode;

use crate::{
    NativeHandler,
    reply::{Replier, decode, waiting},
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

/// Passes a broker's heartbeat to the controller, which from then on fences that broker as soon as
/// this connection closes.
pub(super) fn heartbeat(handler: &mut NativeHandler, frame: &Frame, replier: Replier) -> Started {
    handler.has_heartbeats = true;
    let (connection, level) = (handler.connection, handler.peer_level);
    replier.respond(frame, |broker, request: HeartbeatRequest| async move {
        internode::heartbeat(&broker, level, connection, request).await
    })
}

pub(super) fn fetch_metadata(
    handler: &mut NativeHandler,
    frame: &Frame,
    replier: Replier,
) -> Started {
    let request = match decode::<FetchMetadataRequest>(frame) {
        Ok(request) => request,
        Err(failure) => return replier.refuse(&failure),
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
        let chunk = fetched.map(|(response, whole)| {
            snapshot_chunks::chunk(response, whole, request.snapshot_position)
        });
        let outcome = chunk.map(|(response, bytes)| (response, vec![bytes.into()]));
        replier.reply_with_payload::<FetchMetadataRequest>(outcome)
    };
    waiting(frame, pending)
}

/// Reads a range of a local replica, with which another node repairs its own.
pub(super) fn read_replica(handler: &NativeHandler, frame: &Frame, replier: Replier) -> Started {
    let (broker, request) = (handler.broker.clone(), decode(frame));
    // The payload holds its own lease of the memory budget, so only the request's frame is counted.
    waiting(frame, async move {
        let read = async { read_replica::read_replica(&broker, request?).await }.await;
        let outcome = read.map(|(response, bytes)| (response, vec![bytes.into()]));
        replier.reply_with_payload::<ReadReplicaRequest>(outcome)
    })
}
