//! What travels over connections, and how faults recognize it.

use bytes::BytesMut;
pub use tidemark_broker::simulation::{
    Correlation, Fetched, Message, Request, Response, TopicView,
};
use tidemark_protocol::{
    frame::{Frame, FrameDecoder, FrameKind},
    limits::FRAME_BYTES_MAX,
    message::Api,
};

/// The frames of this kind and API in a message between nodes.
pub fn frames(message: &Message, kind: FrameKind, api: Api) -> Vec<Frame> {
    let Message::Frames(bytes) = message else { return Vec::new() };
    let (mut decoder, mut bytes) = (FrameDecoder::new(FRAME_BYTES_MAX), BytesMut::from(&bytes[..]));
    let all = std::iter::from_fn(|| decoder.decode(&mut bytes).ok()?);
    all.filter(|frame| frame.kind == kind && frame.api == api.number()).collect()
}

/// The frame in which a leader pushes to a follower, if that is what the message is.
pub fn push(message: &Message) -> Option<Frame> {
    frames(message, FrameKind::Push, Api::Replicate).pop()
}
