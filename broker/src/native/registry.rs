//! The requests about the schema registry.

use tidemark_protocol::{
    ErrorCode, Failure,
    frame::Frame,
    messages::{RegistryRequest, RegistryStoreRequest},
};

use super::{NativeHandler, mirror::answer};
use crate::{
    connection::{ProtocolHandler as _, Started},
    service::registry::serve,
};

pub(super) fn begin(handler: &NativeHandler, frame: &Frame) -> Started {
    answer(handler, frame, |broker, request: RegistryRequest| async move {
        serve(&broker, request).await
    })
}

pub(super) fn begin_store(handler: &NativeHandler, frame: &Frame) -> Started {
    let is_node = handler.is_node();
    answer(handler, frame, move |broker, request: RegistryStoreRequest| async move {
        if !is_node {
            return Err(Failure::new(
                ErrorCode::NotAuthorized,
                "only nodes may send registry_store",
            ));
        }
        broker.registry.store_here(request.call).await
    })
}
