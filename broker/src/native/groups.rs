//! Heartbeats of group members.

use std::time::Instant;

use tidemark_protocol::{frame::Frame, message::Api, messages::GroupHeartbeatRequest};

use super::{NativeHandler, invalid_header, reply::Replier};
use crate::{
    connection::{Pending, Started},
    service::groups::heartbeat,
};

pub(super) fn begin_heartbeat(
    handler: &NativeHandler,
    frame: &Frame,
    received_at: Instant,
) -> Started {
    let replier =
        Replier::new(&handler.broker, Api::GroupHeartbeat, frame.correlation, received_at);
    let request: GroupHeartbeatRequest = match frame.message() {
        Ok(request) => request,
        Err(error) => return replier.refuse(&invalid_header(&error)),
    };
    let broker = handler.broker.clone();
    let pending = async move {
        let answer = heartbeat::heartbeat(broker, request).await;
        replier.reply::<GroupHeartbeatRequest>(&answer, Vec::new())
    };
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Waiting(Box::pin(pending)) }
}
