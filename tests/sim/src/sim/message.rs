//! The messages on simulated connections, and their classification for faults and oracles.

use bytes::{Bytes, BytesMut};
use tidemark_protocol::{
    api::Api,
    frame::{Frame, FrameDecoder, FrameKind},
};

/// The bytes of one write to a connection.
pub type Message = Bytes;

/// The native protocol's frames in a message. A preface or a Kafka message has none.
pub fn all_frames(message: &Message) -> impl Iterator<Item = Frame> + use<> {
    let (mut decoder, mut bytes) = (FrameDecoder::new(message.len()), BytesMut::from(&message[..]));
    std::iter::from_fn(move || decoder.decode(&mut bytes).ok()?)
}

/// The frames of this kind and API in a message.
pub fn frames(message: &Message, kind: FrameKind, api: Api) -> Vec<Frame> {
    all_frames(message).filter(|frame| frame.kind == kind && frame.api == api.number()).collect()
}

/// The frame in which a leader pushes records to a follower, if the message has one.
pub fn push(message: &Message) -> Option<Frame> {
    frames(message, FrameKind::Push, Api::Replicate).pop()
}
