//! `describe_damage`.

use tidemark_protocol::{frame::Frame, messages::DescribeDamageRequest};

use super::{NativeHandler, invalid_header, reply::encode_added};
use crate::{
    connection::{Pending, Started},
    service::cluster::describe_damage::describe_damage,
};

pub(super) fn describe(handler: &NativeHandler, frame: &Frame) -> Started {
    let request = frame.message::<DescribeDamageRequest>().map_err(|error| invalid_header(&error));
    let outcome = request.and_then(|_| describe_damage(&handler.broker));
    let reply = encode_added::<DescribeDamageRequest>(&handler.broker, frame.correlation, &outcome);
    Started::Reply { held_bytes: 0, pending: Pending::Ready(reply) }
}
