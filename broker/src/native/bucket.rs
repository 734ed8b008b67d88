//! `describe_bucket` and `restore`.

use tidemark_protocol::{
    frame::Frame,
    messages::{DescribeBucketRequest, RestoreRequest},
};

use super::{NativeHandler, invalid_header, reply::encode_added};
use crate::{
    connection::{Begun, Pending},
    service::bucket,
};

pub(super) fn describe(handler: &NativeHandler, frame: &Frame) -> Begun {
    let request = frame.message().map_err(|error| invalid_header(&error));
    let outcome = request.and_then(|request| bucket::describe_bucket(&handler.broker, request));
    let reply = encode_added::<DescribeBucketRequest>(&handler.broker, frame.correlation, &outcome);
    Begun::Reply { held_bytes: 0, pending: Pending::Ready(reply) }
}

pub(super) fn restore(handler: &NativeHandler, frame: &Frame) -> Begun {
    let request = frame.message::<RestoreRequest>().map_err(|error| invalid_header(&error));
    let (broker, correlation) = (handler.broker.clone(), frame.correlation);
    let pending = async move {
        let outcome = async { bucket::restore(&broker, request?).await }.await;
        encode_added::<RestoreRequest>(&broker, correlation, &outcome)
    };
    Begun::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Waiting(Box::pin(pending)) }
}
