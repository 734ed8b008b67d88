//! `metadata`, whole or by pages.

use std::time::Instant;

use tidemark_protocol::{
    frame::Frame,
    message::Api,
    messages::{MetadataRequest, Operation, PagedMetadataRequest},
};

use super::{NativeHandler, invalid_header, reply::Replier};
use crate::{
    access::CLUSTER,
    connection::{Pending, Started},
    service::pages::paged_metadata,
};

pub(super) fn begin(handler: &NativeHandler, frame: &Frame, received_at: Instant) -> Started {
    let broker = &handler.broker;
    let replier = Replier::new(broker, Api::Metadata, frame.correlation, received_at);
    // Earlier releases ignored whatever stands where the cursor is now.
    let unpaged =
        |_| frame.message::<MetadataRequest>().map(|it| PagedMetadataRequest::new(it, None));
    let request = match frame.message::<PagedMetadataRequest>().or_else(unpaged) {
        Ok(request) => request,
        Err(error) => return replier.refuse(&invalid_header(&error)),
    };
    if broker.is_unauthenticated() {
        broker.audit_denial(Operation::Describe, CLUSTER);
        return replier.refuse(&broker.caller().refusal(Operation::Describe, CLUSTER));
    }
    let response = Ok(paged_metadata(broker, request));
    let reply = replier.reply::<PagedMetadataRequest>(&response, Vec::new());
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Ready(reply) }
}
