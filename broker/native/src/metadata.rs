//! `metadata`: lists brokers and topics, in one response or in pages.

use tidemark_connection::Started;
use tidemark_protocol::{
    frame::Frame,
    messages::{MetadataRequest, Operation, PagedMetadataRequest},
};
use tidemark_security::access::CLUSTER;
use tidemark_service::pages::paged_metadata;

use crate::{
    NativeHandler,
    reply::{Replier, decode, ready},
};

pub(super) fn begin(handler: &NativeHandler, frame: &Frame, replier: Replier) -> Started {
    let broker = &handler.broker;
    // Earlier releases ignored any field in the position of the cursor, so a request whose cursor
    // cannot be decoded counts as one without a cursor.
    let unpaged =
        |_| decode::<MetadataRequest>(frame).map(|it| PagedMetadataRequest::new(it, None));
    let request = match decode(frame).or_else(unpaged) {
        Ok(request) => request,
        Err(failure) => return replier.refuse(&failure),
    };
    if broker.is_unauthenticated() {
        broker.audit_denial(Operation::Describe, CLUSTER);
        return replier.refuse(&broker.caller().refusal(Operation::Describe, CLUSTER));
    }
    let response = Ok(paged_metadata(broker, request));
    let reply = replier.reply::<PagedMetadataRequest>(&response, Vec::new());
    ready(frame, reply)
}
