//! `topic_defaults`.

use tidemark_protocol::frame::Frame;

use super::{NativeHandler, mirror::answer};
use crate::{connection::Started, service::cluster::topic_defaults::topic_defaults};

pub(super) fn begin(handler: &NativeHandler, frame: &Frame) -> Started {
    answer(handler, frame, async |broker, request| {
        broker.require_rules(&broker.caller().identity)?;
        broker.require_metadata()?;
        Box::pin(topic_defaults(broker, request)).await
    })
}
