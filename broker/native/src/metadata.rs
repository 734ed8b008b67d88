//! `metadata`: lists brokers and topics, in one response or in pages.

use serde::Deserialize;
use tidemark_connection::Started;
use tidemark_protocol::{
    Failure, TopicId,
    frame::Frame,
    messages::{MetadataRequest, Operation},
};
use tidemark_security::access::CLUSTER;
use tidemark_service::pages::paged_metadata;

use crate::{
    NativeHandler,
    reply::{Replier, decode, ready},
};

pub(super) fn begin(handler: &NativeHandler, frame: &Frame, replier: Replier) -> Started {
    let broker = &handler.broker;
    let request = match decode_request(frame) {
        Ok(request) => request,
        Err(failure) => return replier.refuse(&failure),
    };
    if broker.is_unauthenticated() {
        broker.audit_denial(Operation::Describe, CLUSTER);
        return replier.refuse(&broker.caller().refusal(Operation::Describe, CLUSTER));
    }
    let response = Ok(paged_metadata(broker, &request));
    let reply = replier.reply::<MetadataRequest>(&response, Vec::new());
    ready(frame, reply)
}

/// A third field that is not a cursor is skipped like an unknown one, as `MetadataRequest::from` promises.
pub(super) fn decode_request(frame: &Frame) -> Result<MetadataRequest, Failure> {
    #[derive(Deserialize)]
    struct Selection {
        topics: Option<Vec<String>>,
        topic_ids: Vec<TopicId>,
    }
    decode(frame).or_else(|failure| {
        let Selection { topics, topic_ids } = frame.message().map_err(|_| failure)?;
        Ok(MetadataRequest { topics, topic_ids, ..MetadataRequest::default() })
    })
}
