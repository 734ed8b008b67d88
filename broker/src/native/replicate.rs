//! Replication to a follower: its stream on this connection, its positions, and the pushes to it.

use std::{sync::Arc, time::Instant};

use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    message::Api,
    messages::{AwaitedPositionsRequest, ReplicateRequest, ReplicateResponse},
};
use tidemark_replication::ReplicaId;
use tokio::sync::{mpsc, oneshot};

use super::{
    NativeHandler, invalid_header,
    reply::{Replier, encode_push},
};
use crate::{
    connection::{Pending, Reply, Started},
    replicas::{ReplicaPushes, Session, push::Push},
};

/// A follower's stream. It ends with its connection.
pub(super) struct Stream {
    correlation: u32,
    session: Arc<Session>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.session.close();
    }
}

pub(super) fn begin(handler: &mut NativeHandler, frame: &Frame, received_at: Instant) -> Started {
    let replier = Replier::new(&handler.broker, Api::Replicate, frame.correlation, received_at);
    let request: ReplicateRequest = match frame.message() {
        Ok(request) => request,
        Err(error) => return replier.refuse(&invalid_header(&error)),
    };
    if let Err(failure) = check(handler, &request) {
        return replier.refuse(&failure);
    }
    let correlation = frame.correlation;
    let response = replier.reply::<ReplicateRequest>(&Ok(ReplicateResponse {}), Vec::new());
    let broker = &handler.broker;
    let ended = broker.tasks.shutdown().child();
    let follower = ReplicaId { broker_id: request.broker_id, broker_epoch: request.broker_epoch };
    // Only nodes of the first release do not introduce themselves.
    let session = broker.sessions.begin(follower, handler.is_introduced, ended);
    handler.stream = Some(Stream { correlation, session: Arc::clone(&session) });
    let pushes = NativePushes { correlation, pushes: handler.pushes.clone() };
    let (answered, has_answered) = oneshot::channel();
    let (sessions, node) = (Arc::clone(&broker.sessions), Arc::clone(&broker.node));
    handler.broker.tasks.spawn("follower", async move {
        // The first push must follow the reply.
        if has_answered.await.is_ok() {
            session.run(sessions, node, pushes).await;
        }
    });
    let response = response.when_placed(move || {
        answered.send(()).ok();
    });
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Ready(response) }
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

/// Positions get no reply and take effect in order.
pub(super) async fn positions(handler: &mut NativeHandler, frame: Frame) -> Started {
    let request: AwaitedPositionsRequest = match frame.message() {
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
