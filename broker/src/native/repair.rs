//! The request with which other nodes repair their replicas.

use tidemark_protocol::{ErrorCode, Failure, frame::Frame, messages::ReadReplicaRequest};

use super::{NativeHandler, invalid_header, reply::encode_added_with};
use crate::{
    connection::{Pending, ProtocolHandler as _, Started},
    service::cluster::read_replica::read_replica,
};

pub(super) fn begin(handler: &NativeHandler, frame: &Frame) -> Started {
    let (broker, correlation) = (handler.broker.clone(), frame.correlation);
    let request = if handler.is_node() {
        frame.message::<ReadReplicaRequest>().map_err(|error| invalid_header(&error))
    } else {
        Err(Failure::new(ErrorCode::NotAuthorized, "only nodes may send read_replica"))
    };
    let pending = async move {
        let read = async {
            // Without its ACLs, a starting broker cannot tell whether a node needs a certificate.
            broker.require_rules(&broker.caller().identity)?;
            read_replica(&broker, request?).await
        };
        let (outcome, payload) = match read.await {
            Ok((response, bytes)) => (Ok(response), vec![bytes.into()]),
            Err(failure) => (Err(failure), Vec::new()),
        };
        encode_added_with::<ReadReplicaRequest>(&broker, correlation, &outcome, payload)
    };
    // The payload has a lease of its own.
    Started::Reply { held_bytes: frame.wire_bytes(), pending: Pending::Waiting(Box::pin(pending)) }
}
