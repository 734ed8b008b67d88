//! `raise_level`.

use tidemark_protocol::{frame::Frame, messages::RaiseLevelRequest};

use super::{NativeHandler, invalid_header, reply::encode_added};
use crate::{
    connection::{Pending, Started},
    service::cluster::raise_level::raise_level,
};

pub(super) fn raise(handler: &NativeHandler, frame: &Frame) -> Started {
    let request = frame.message::<RaiseLevelRequest>().map_err(|error| invalid_header(&error));
    let (broker, correlation) = (handler.broker.clone(), frame.correlation);
    let pending = async move {
        let outcome = async { raise_level(&broker, request?).await }.await;
        encode_added::<RaiseLevelRequest>(&broker, correlation, &outcome)
    };
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Waiting(Box::pin(pending)) }
}
