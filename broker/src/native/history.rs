//! `describe_history`: this broker's samples, for the console of another.

use tidemark_protocol::{
    frame::{Frame, FrameKind, encode_head},
    message::AddedApi,
};

use super::{NativeHandler, invalid_header};
use crate::{
    connection::{Pending, Reply, Started},
    service::cluster::describe_history::describe_history,
};

pub(super) fn begin(handler: &NativeHandler, frame: &Frame) -> Started {
    let broker = &handler.broker;
    let outcome = broker.require_rules(&broker.caller().identity).and_then(|()| {
        describe_history(broker, &frame.message().map_err(|error| invalid_header(&error))?)
    });
    let error = outcome.as_ref().err().map(|failure| failure.code);
    broker.metrics.requests().added(AddedApi::DescribeHistory, error);
    let head = encode_head(FrameKind::Response, frame.api, frame.correlation, &outcome, 0);
    let reply = Reply::new(head.expect("an hour of samples is far below every limit"), Vec::new());
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Ready(reply) }
}
