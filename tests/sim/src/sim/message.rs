//! The messages on simulated connections, and their classification for faults and oracles.

use bytes::{Bytes, BytesMut};
use tidemark_protocol::{
    frame::{Frame, FrameDecoder, FrameKind},
    message::Api,
};

/// What one end of a connection has written at once.
pub type Message = Bytes;

/// The frames of Tidemark's protocol in a message. A preface has none, nor has Kafka's protocol.
pub fn all_frames(message: &Message) -> impl Iterator<Item = Frame> + use<> {
    let (mut decoder, mut bytes) = (FrameDecoder::new(message.len()), BytesMut::from(&message[..]));
    std::iter::from_fn(move || decoder.decode(&mut bytes).ok()?)
}

/// The frames of this kind and API in a message.
pub fn frames(message: &Message, kind: FrameKind, api: Api) -> Vec<Frame> {
    all_frames(message).filter(|frame| frame.kind == kind && frame.api == api.number()).collect()
}

/// The frame in which a leader pushes to a follower, if that is what the message is.
pub fn push(message: &Message) -> Option<Frame> {
    frames(message, FrameKind::Push, Api::Replicate).pop()
}
