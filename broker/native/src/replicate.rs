//! Replication to a follower: its stream on this connection, its positions, and the pushes to it.

use std::sync::Arc;

use tidemark_connection::{Reply, Started};
use tidemark_node::replicas::{ReplicaPushes, STREAMS_MAX, Session, push::Push};
use tidemark_protocol::{
    ErrorCode, Failure,
    api::Api,
    frame::Frame,
    messages::{ReplicaPositionsRequest, ReplicateRequest, ReplicateResponse},
};
use tidemark_replication::ReplicaId;
use tokio::sync::{mpsc, oneshot};

use crate::{
    NativeHandler,
    reply::{Replier, decode, encode_push, ready},
};

/// The replication stream to a follower, which ends when its connection closes.
pub(super) struct Stream {
    correlation: u32,
    session: Arc<Session>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.session.close();
    }
}

pub(super) fn begin(handler: &mut NativeHandler, frame: &Frame, replier: Replier) -> Started {
    let request: ReplicateRequest = match decode(frame) {
        Ok(request) => request,
        Err(failure) => return replier.refuse(&failure),
    };
    if let Err(failure) = check(handler, &request) {
        return replier.refuse(&failure);
    }
    let correlation = frame.correlation;
    let broker = &handler.broker;
    let ended = broker.tasks.shutdown().child();
    let follower = ReplicaId { broker_id: request.broker_id, broker_epoch: request.broker_epoch };
    let session = Arc::new(Session::new(follower, request.index, ended));
    if let Err(failure) = broker.sessions.begin(&session) {
        return replier.refuse(&failure);
    }
    let response = Ok(ReplicateResponse { streams_max: STREAMS_MAX });
    let response = replier.reply::<ReplicateRequest>(&response, Vec::new());
    handler.stream = Some(Stream { correlation, session: Arc::clone(&session) });
    let pushes = NativePushes { correlation, pushes: handler.pushes.clone() };
    let (response_queued, is_response_queued) = oneshot::channel();
    let (sessions, node) = (Arc::clone(&broker.sessions), Arc::clone(&broker.node));
    handler.broker.tasks.spawn("follower", async move {
        // The first push must follow the response.
        if is_response_queued.await.is_ok() {
            Box::pin(session.run(sessions, node, pushes)).await;
        }
    });
    let response = response.when_placed(move || {
        response_queued.send(()).ok();
    });
    ready(frame, response)
}

fn check(handler: &NativeHandler, request: &ReplicateRequest) -> Result<(), Failure> {
    let broker = &handler.broker;
    if request.cluster_id != broker.cluster_id {
        let message = format!("this broker belongs to cluster {}", broker.cluster_id);
        return Err(Failure::new(ErrorCode::WrongCluster, message));
    }
    if request.leader_id != broker.id {
        let message = format!("this is broker {}, not {}", broker.id, request.leader_id);
        return Err(Failure::new(ErrorCode::UnknownBroker, message));
    }
    Ok(())
}

/// Applies a follower's log positions. They take effect in the order of arrival and get no response.
pub(super) async fn positions(handler: &mut NativeHandler, frame: Frame) -> Started {
    let request: ReplicaPositionsRequest = match frame.message() {
        Ok(request) => request,
        Err(error) => {
            tracing::warn!(%error, "positions of a follower cannot be decoded");
            handler.stream = None;
            return Started::Silent;
        }
    };
    if let Some(stream) = &handler.stream
        && stream.correlation == request.stream
    {
        handler.broker.sessions.route(&stream.session, &request.positions);
        stream.session.positions(&handler.broker, request).await;
    }
    Started::Silent
}

struct NativePushes {
    correlation: u32,
    pushes: mpsc::Sender<Reply>,
}

impl ReplicaPushes for NativePushes {
    async fn push(&self, push: Push) -> bool {
        let push = encode_push(Api::Replicate, self.correlation, &push.header, push.payload);
        self.pushes.send(push).await.is_ok()
    }
}
